//! The JSON formats of the values in the daemon's requests and lease files.

use std::net::IpAddr;

use ipnet::IpNet;
use model::Route;
use serde::{Deserialize, Serialize};

/// A route in a lease file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SavedRoute(#[serde(with = "RouteKeys")] pub(crate) Route);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Route")]
struct RouteKeys {
    dst: IpNet,
    #[serde(rename = "gw", skip_serializing_if = "Option::is_none")]
    gateway: Option<IpAddr>,
    #[serde(rename = "src", skip_serializing_if = "Option::is_none")]
    source: Option<IpAddr>,
    link: u32,
    priority: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scope: Option<u8>,
    mtu: u32,
    advmss: u32,
    onlink: bool,
}

/// Serializes a MAC address for `#[serde(with)]`, as a string like `02:00:00:00:00:07`.
pub(crate) mod mac_string {
    use model::Mac;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(mac: &Mac, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(mac)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mac, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// Serializes DHCP options for `#[serde(with)]`, as a JSON object that maps each option number to a hex string.
pub(crate) mod hex_options {
    use std::collections::BTreeMap;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::message::Options;

    pub(crate) fn serialize<S: Serializer>(options: &Options, serializer: S) -> Result<S::Ok, S::Error> {
        let hex = |value: &[u8]| value.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        serializer.collect_map(options.iter().map(|(number, value)| (number, hex(value))))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Options, D::Error> {
        let mut options = Options::new();
        // Read the option numbers as strings. JSON keys are always strings, and serde does not convert them to numbers
        // inside an internally tagged enum such as `DaemonRequest`.
        for (number, hex) in BTreeMap::<String, String>::deserialize(deserializer)? {
            let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
            let (Ok(number), Some(bytes)) = (number.parse(), bytes.collect()) else {
                return Err(D::Error::custom(format!(
                    "invalid DHCP option {number:?}: the key must be a number from 0 to 255, and the value must be \
                     pairs of hexadecimal digits"
                )));
            };
            options.insert(number, bytes);
        }
        Ok(options)
    }
}
