//! The settings for new networks, in `/etc/cni/cnm.toml`.

use std::collections::BTreeMap;

use cni_protocol::Error;
use serde::Deserialize;
use serde_json::Value;
use system::text;

use crate::create::pool::{Pool, Pools};
use crate::new_network::{Driver, parse_driver};
use crate::privileges::is_missing_for_user;
use crate::store::podman::DRIVERS;
use model::keys::misspelling::most_similar;

/// The file with the address pools and default options for new networks.
pub(crate) const FILE: &str = "/etc/cni/cnm.toml";
const EXAMPLE: &str = "expected: default-address-pools = [{ base = \"10.80.0.0/14\", size = 24 }], \
    or a default option for a driver, like default-network-opts.bridge.mtu = \"1400\"";

/// The content of `/etc/cni/cnm.toml`. The keys are named as in Docker's `daemon.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct CreateSettings {
    default_address_pools: Option<Vec<Pool>>,
    default_network_opts: BTreeMap<String, BTreeMap<String, Value>>,
}

impl CreateSettings {
    /// Reads and validates `/etc/cni/cnm.toml`. Returns empty settings if the file is missing, or if a rootless user
    /// has no permission to read it.
    pub fn read() -> Result<Self, Error> {
        match text::read(FILE) {
            Ok(text) => Self::parse(&text).map_err(|error| error.context(FILE)),
            Err(error) if is_missing_for_user(&error) => Ok(Self::default()),
            Err(error) => Err(Error::io("read", FILE, error)),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let settings: Self = text::parse_typed(text, |text| toml::from_str(text))
            .map_err(|error| Error::config(error.to_string()).with_details(EXAMPLE))?;
        for pool in settings.default_address_pools.iter().flatten() {
            pool.check().map_err(|error| error.with_details(EXAMPLE))?;
        }
        Ok(settings)
    }

    /// Returns the configured address pools, or the built-in pools if the file lacks `default-address-pools`.
    pub(crate) fn pools(self) -> Pools {
        self.default_address_pools.map(Pools).unwrap_or_default()
    }

    /// Returns the options of `default-network-opts` for a network driver.
    ///
    /// # Errors
    /// If the file has options for any unknown driver. Without this error, the options under a misspelt driver name
    /// would be ignored silently.
    pub fn network_options(&self, driver: &str) -> Result<BTreeMap<String, String>, Error> {
        self.default_network_opts.keys().try_for_each(|name| check_driver(name))?;
        let options = self.default_network_opts.get(driver).into_iter().flatten();
        Ok(options.flat_map(|(name, value)| flatten(name, value)).collect())
    }
}

/// Checks that a key of `default-network-opts` names a network driver. The error suggests the right name.
fn check_driver(name: &str) -> Result<(), Error> {
    let Err(expected) = parse_driver(name) else { return Ok(()) };
    // The user may have written a driver's podman name, such as `cnm-bridge`.
    let advice = match DRIVERS.iter().find(|(podman_name, _)| *podman_name == name) {
        Some((_, driver)) => {
            format!("write `{}` instead; its options also apply to podman's driver {name}", driver.name())
        }
        None => most_similar(name, &Driver::ALL.map(Driver::name))
            .map_or(expected, |other| format!("did you mean {other}?")),
    };
    Err(Error::config(format!("{FILE}: default-network-opts: there is no driver {name}")).with_details(advice))
}

/// Converts a TOML value to pairs of option name and value.
///
/// TOML parses an unquoted name like `com.docker.network.driver.mtu` as nested tables, so their keys are joined with
/// dots again. Numbers and booleans are converted to strings.
fn flatten(name: &str, value: &Value) -> Vec<(String, String)> {
    match value {
        Value::Object(table) => {
            table.iter().flat_map(|(key, value)| flatten(&format!("{name}.{key}"), value)).collect()
        }
        Value::String(text) => vec![(name.to_owned(), text.clone())],
        other => vec![(name.to_owned(), other.to_string())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_options_are_strings_numbers_or_booleans() {
        let settings = CreateSettings::parse(
            "[default-network-opts.bridge]\n\"com.docker.network.driver.mtu\" = 1400\nicc = false\nisolate = \"strict\"\n",
        );
        let options = settings.unwrap().network_options("bridge").unwrap();
        let options: Vec<String> = options.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(options, ["com.docker.network.driver.mtu=1400", "icc=false", "isolate=strict"]);
        assert!(CreateSettings::parse("").unwrap().network_options("bridge").unwrap().is_empty());
    }

    #[test]
    fn invalid_settings_are_errors_with_an_example() {
        for (text, error) in [
            ("default-address-pools = [{ base = \"10.1.0.0/16\", size = 12 }]", "size = 12 is not between"),
            ("default-address-pools = [{ base = \"10.1.0.0/16\", size = 31 }]", "size = 31 is not between"),
            ("default-address-pools = [{ base = \"x\", size = 24 }]", "TOML parse error"),
            ("pools = []", "TOML parse error"),
        ] {
            let found = CreateSettings::parse(text).unwrap_err();
            assert!(
                found.msg.starts_with(error) && found.details.contains("expected: default-address-pools"),
                "{found}"
            );
        }
    }
}
