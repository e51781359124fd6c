//! The JSON format of the file in which `dhcp daemon` saves a lease, to keep renewing it after a restart.

use std::net::{IpAddr, Ipv4Addr};

use cni_protocol::AttachmentId;
use ipnet::IpNet;
use model::{Mac, Route};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use crate::binding::Binding;
use crate::client::Server;
use crate::clock::now;
use crate::hex_options;
use crate::lease::{FormerConfig, Lease, LinkIdentity, State};
use crate::message::Options;

/// The serialized form of a [`Lease`], which describes the other fields.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LeaseFile {
    network: String,
    container: String,
    ifname: String,
    netns: String,
    inode: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    private_mount: bool,
    link: u32,
    mac: String,
    priority: u32,
    #[serde(with = "hex_options")]
    sent: Options,
    state: State,
    address: Ipv4Addr,
    /// The DHCP options that the server has sent.
    #[serde(with = "hex_options")]
    received: Options,
    /// The address of the DHCP server.
    server: Ipv4Addr,
    server_mac: String,
    /// The start of the lease in seconds since the boot, because the wall clock can jump.
    since_boot: i64,
    changed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former: Option<SavedFormer>,
}

/// The serialized form of a [`FormerConfig`].
#[derive(Serialize, Deserialize)]
struct SavedFormer {
    address: Ipv4Addr,
    #[serde(with = "hex_options")]
    received: Options,
    #[serde(skip_serializing_if = "Option::is_none")]
    routes: Option<Vec<SavedRoute>>,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct SavedRoute(#[serde(with = "RouteKeys")] Route);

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

impl Lease {
    pub(crate) fn to_json(&self) -> serde_json::Result<String> {
        let lease = self.clone();
        serde_json::to_string(&LeaseFile {
            network: lease.attachment.network,
            container: lease.attachment.container,
            ifname: lease.attachment.ifname,
            netns: lease.netns,
            inode: lease.inode,
            private_mount: lease.has_private_mount,
            link: lease.link.index,
            mac: lease.link.mac.to_string(),
            priority: lease.priority,
            sent: lease.sent,
            state: lease.state,
            address: lease.binding.address,
            received: lease.binding.options,
            server: lease.server.ip,
            server_mac: lease.server.mac.to_string(),
            since_boot: lease.since,
            changed: lease.has_changed,
            former: lease.former.map(|FormerConfig { binding, routes }| SavedFormer {
                address: binding.address,
                received: binding.options,
                routes: routes.map(|routes| routes.into_iter().map(SavedRoute).collect()),
            }),
        })
    }

    pub(crate) fn parse(content: &[u8]) -> serde_json::Result<Self> {
        let file: LeaseFile = serde_json::from_str(&String::from_utf8_lossy(content))?;
        let parse_mac = |mac: &str| mac.parse::<Mac>().map_err(serde_json::Error::custom);

        Ok(Self {
            attachment: AttachmentId::new(file.network, file.container, file.ifname),
            netns: file.netns,
            inode: file.inode,
            has_private_mount: file.private_mount,
            link: LinkIdentity { index: file.link, mac: parse_mac(&file.mac)? },
            priority: file.priority,
            sent: file.sent,
            state: file.state,
            binding: Binding { address: file.address, options: file.received },
            server: Server { ip: file.server, mac: parse_mac(&file.server_mac)? },
            // A lease cannot have started in the future, so limit its start to the current time. Both values are
            // seconds since the boot.
            since: file.since_boot.min(now()),
            has_changed: file.changed,
            former: file.former.map(|SavedFormer { address, received, routes }| FormerConfig {
                binding: Binding { address, options: received },
                routes: routes.map(|routes| routes.into_iter().map(|route| route.0).collect()),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: &str = include_str!("../tests/golden/bound.json");
    const ENDED: &str = include_str!("../tests/golden/ended.json");

    /// Returns the file's content with the value of `key` replaced by `number`.
    fn with_number(file: &str, key: &str, number: i64) -> String {
        let key = format!("\"{key}\":");
        let (before, after) = file.split_once(&key).unwrap();
        format!("{before}{key}{number}{}", after.trim_start_matches(|digit: char| digit.is_ascii_digit()))
    }

    #[test]
    fn files_are_written_as_they_were_read() {
        for file in [BOUND, ENDED] {
            let file = with_number(file, "sinceBoot", 1);
            let written = Lease::parse(file.as_bytes()).unwrap().to_json().unwrap();
            assert_eq!(written, file);
        }
    }

    #[test]
    fn a_lease_is_read_from_its_file() {
        let released = Lease::parse(BOUND.as_bytes()).unwrap();
        let route = Route {
            link: 2,
            table: Some(100),
            scope: Some(0),
            source: "192.168.7.20".parse().ok(),
            ..Route::new("10.0.0.0/8".parse().unwrap(), "192.168.7.1".parse().ok())
        };
        for routes in [None, Some(Vec::new()), Some(vec![route])] {
            let former = Some(FormerConfig { binding: released.binding.clone(), routes });
            let link = LinkIdentity { index: 2, mac: Mac([2, 0, 0, 0, 0, 7]) };
            let lease = Lease { link, state: State::Ended, since: 1, has_changed: true, former, ..released.clone() };
            let file = lease.to_json().unwrap();
            assert_eq!(Lease::parse(file.as_bytes()).unwrap(), lease);
        }
        assert!(Lease::parse(b"{}").is_err() && Lease::parse(b"").is_err());
    }
}
