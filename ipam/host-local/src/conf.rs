//! Parses and validates the configuration of the IPAM plugin `host-local`.

use std::path::PathBuf;

use cni_protocol::json::Node;
use cni_protocol::{Command, Error, KEEP_NEXT_ADDRESS, Request, Route, Version};
use model::keys::{bridge, host_local as keys};
use model::plugin_kind::PluginKind;

use crate::OCCUPIED;
use crate::address::Address;
use crate::allocate::NextSearch;
use crate::known_machines::{self, FindKnownMachine};
use crate::range::{RangeConf, RangeSet, overlapping};
use crate::store::{FindLanUser, Paths};
use crate::used_addresses::ContainerLinks;

/// The settings that ADD, CHECK and STATUS need.
#[derive(Debug, Clone)]
pub(crate) struct Conf {
    pub(crate) sets: Vec<RangeSet>,
    /// The routes, which are copied to the result.
    pub(crate) routes: Vec<Route>,
    /// A file like /etc/resolv.conf. Its name servers are copied to the result.
    pub(crate) resolv_conf: Option<PathBuf>,
    /// The static addresses that the runtime or the user requests, without duplicates.
    pub(crate) requested: Vec<Address>,
    /// Whether a static address affects the choice of the next dynamic address ([`KEEP_NEXT_ADDRESS`]).
    pub(crate) next_search: NextSearch,
    /// Checks whether the host or its router uses an address, so that no container gets it. The check is active only if
    /// the containers are connected directly to the host's LAN.
    pub(crate) find_lan_user: FindLanUser,
    /// Checks whether the host knows an address as another machine's. The check is active only on the host's LAN, and
    /// only with stable addresses, which mark the networks that cnm has created.
    pub(crate) find_known_machine: FindKnownMachine,
    /// Whether ADD avoids the addresses of [other networks](crate::other_networks), in the same cases.
    pub(crate) shares_lan: bool,
    pub(crate) container_links: ContainerLinks,
}

impl Conf {
    /// Reads `ipam`, `runtimeConfig`, `args.cni` and `CNI_ARGS`.
    ///
    /// The checks run in the same order as in the CNI project's own `host-local`. So if a configuration has several
    /// mistakes, cnm reports the same one as that plugin.
    pub(crate) fn parse(request: &Request) -> Result<Self, Error> {
        let ipam = ipam_of(request)?;
        let runtime = request.runtime_config()?;
        let mut requested: Vec<Address> = Vec::new();
        for address in request.requested_addresses()?.into_iter().map(Address::from) {
            if !requested.contains(&address) {
                requested.push(address);
            }
        }

        let mut sets = Vec::new();
        if let Some(runtime) = &runtime {
            read_sets(&runtime.list("ipRanges")?, &mut sets)?;
        }
        if let Some(subnet) = keys::SUBNET.get(&ipam)? {
            sets.push((ipam.path().to_owned(), vec![read_range(&ipam, subnet)?]));
        }
        read_sets(&keys::RANGES.read(&ipam)?, &mut sets)?;
        // A configuration with the capability `ipRanges` may have no ranges of its own, because the runtime passes them
        // in `runtimeConfig`. STATUS gets no `runtimeConfig`, so it must not fail for the missing ranges.
        let has_ranges_later = request.command == Command::Status
            && request.conf().object("capabilities")?.map_or(Ok(false), |declared| declared.flag("ipRanges"))?;
        let mut sets =
            if sets.is_empty() && has_ranges_later { Vec::new() } else { check_sets(&sets, request.version)? };
        exclude_auxiliary_addresses(&ipam, &mut sets, &requested)?;
        let is_on_lan = is_on_lan(&request.conf())?;
        let avoids_known_machines = is_on_lan && has_stable_addresses(request);
        Ok(Self {
            sets,
            routes: keys::ROUTES.read(&ipam)?.iter().map(Route::parse).collect::<Result<_, _>>()?,
            resolv_conf: keys::RESOLV_CONF.get(&ipam)?.map(PathBuf::from),
            requested,
            next_search: if request.conf().flag(KEEP_NEXT_ADDRESS)? {
                NextSearch::Unchanged
            } else {
                NextSearch::AfterRequested
            },
            find_lan_user: if is_on_lan { plugin_process::find_lan_user } else { |_| Ok(None) },
            find_known_machine: if avoids_known_machines { known_machines::find } else { |_| Ok(None) },
            shares_lan: avoids_known_machines,
            container_links: container_links(&request.conf())?,
        })
    }
}

/// Removes the addresses in `ipam.auxiliaryAddresses`, which other machines use, from the range sets. Fails if one of
/// them is also in `requested`.
fn exclude_auxiliary_addresses(ipam: &Node<'_>, sets: &mut [RangeSet], requested: &[Address]) -> Result<(), Error> {
    let Some(addresses) = keys::AUXILIARY_ADDRESSES.get(ipam)? else { return Ok(()) };
    for (name, entry) in addresses.entries()? {
        let address = Address::from(entry.as_ip()?);
        if requested.contains(&address) {
            let msg = format!("requested IP address {address} is not available: it is the auxiliary address {name:?}");
            return Err(Error::new(OCCUPIED, msg)
                .with_details("request another address, or remove this address from ipam.auxiliaryAddresses"));
        }
        for set in &mut *sets {
            *set = set
                .without(address)
                .ok_or_else(|| entry.invalid("no address is left for containers if this one is excluded"))?;
        }
    }
    Ok(())
}

/// Whether the containers are connected directly to the host's LAN.
///
/// If so, the host and its router may have addresses in the containers' subnet, and no container may get these
/// addresses. In other networks, the host has only the gateway address.
fn is_on_lan(conf: &Node<'_>) -> Result<bool, Error> {
    Ok(match conf.text("type")?.map(PluginKind::from_similar_name) {
        Some(PluginKind::Macvlan | PluginKind::Ipvlan | PluginKind::Vlan | PluginKind::HostDevice) => true,
        Some(PluginKind::Bridge) => !bridge::IS_GATEWAY.read(conf)? && !bridge::IS_DEFAULT_GATEWAY.read(conf)?,
        _ => false,
    })
}

fn container_links(conf: &Node<'_>) -> Result<ContainerLinks, Error> {
    Ok(match conf.text("type")?.map(PluginKind::from_similar_name) {
        Some(PluginKind::Bridge | PluginKind::Ptp | PluginKind::Overlay) => ContainerLinks::OnHost,
        _ => ContainerLinks::Anywhere,
    })
}

/// Returns the paths of the files in which the network's address reservations are stored.
///
/// Does not parse the address ranges, so that DEL and GC work even if the ranges are invalid. The reference plugin
/// fails in that case.
pub(crate) fn paths(request: &Request) -> Result<Paths, Error> {
    let data_dir = keys::DATA_DIR.read(&ipam_of(request)?)?;
    // The crate `cni-protocol` validates the network's name, too, but a direct call of `HostLocal` bypasses that check.
    Paths::new(data_dir.as_ref(), &request.network)
        .ok_or_else(|| Error::config("invalid characters found in network name").with_details(&request.network))
}

/// Whether `ipam.args.stableAddresses` is true, which gives a restarted container its earlier address back. A malformed
/// `ipam.args` is no error, because other programs may put their own data there.
pub(crate) fn has_stable_addresses(request: &Request) -> bool {
    let Ok(ipam) = ipam_of(request) else { return false };
    let Ok(Some(args)) = ipam.object("args") else { return false };
    keys::STABLE_ADDRESSES.read(&args).unwrap_or_default()
}

fn ipam_of(request: &Request) -> Result<Node<'_>, Error> {
    request.ipam()?.ok_or_else(|| {
        Error::config("IPAM config missing 'ipam' key")
            .with_details("host-local reads its settings from the object \"ipam\"; add that object to the network")
    })
}

/// Parses a list of range sets, and appends each to `sets` with its JSON path for error messages.
fn read_sets(list: &[Node<'_>], sets: &mut Vec<(String, Vec<RangeConf>)>) -> Result<(), Error> {
    for set in list {
        let ranges = set.as_list()?;
        let ranges = ranges.iter().map(|range| read_range(range, range.required_cidr(keys::SUBNET.name)?));
        sets.push((set.path().to_owned(), ranges.collect::<Result<_, _>>()?));
    }
    Ok(())
}

fn read_range(range: &Node<'_>, subnet: ipnet::IpNet) -> Result<RangeConf, Error> {
    Ok(RangeConf {
        subnet,
        start: keys::RANGE_START.get(range)?,
        end: keys::RANGE_END.get(range)?,
        gateway: keys::GATEWAY.get(range)?,
    })
}

/// Validates and builds the range sets. Each item of `confs` is a set's JSON path, for error messages, and its ranges.
fn check_sets(confs: &[(String, Vec<RangeConf>)], version: Version) -> Result<Vec<RangeSet>, Error> {
    if confs.is_empty() {
        return Err(Error::config("ipam: no IP ranges specified").with_details("set ipam.subnet or ipam.ranges"));
    }
    let mut sets = Vec::with_capacity(confs.len());
    for (index, (path, ranges)) in confs.iter().enumerate() {
        let set = RangeSet::new(ranges);
        sets.push(set.map_err(|why| Error::config(format!("{path}: invalid range set {index}: {why}")))?);
    }
    let v4 = sets.iter().filter(|set| set.is_v4()).count();
    if version < Version::V0_3_0 && (v4 > 1 || sets.len() - v4 > 1) {
        return Err(Error::config(format!("CNI version {version} does not support more than 1 address per family"))
            .with_details("set cniVersion to 0.3.0 or newer"));
    }
    if let Some((one, other)) = overlapping(&sets) {
        let path = &confs[other].0;
        return Err(Error::config(format!("{path}: range set {one} overlaps with {other}")));
    }
    Ok(sets)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::request;

    #[test]
    fn each_declared_key_is_read() {
        for key in model::keys::read_by("host-local").iter().map(|key| key.name) {
            // No key accepts this list. If a key occurs twice, the last value counts.
            let conf = format!(r#"{{"ipam":{{"subnet":"10.7.0.0/24","{key}":[7]}}}}"#);
            let request = request(cni_protocol::Command::Add, "a", &conf);
            let error = Conf::parse(&request).err().or_else(|| paths(&request).err()).expect("refused");
            assert!(error.msg.starts_with(&format!("ipam.{key}")), "{key}: {error}");
        }
    }

    /// A value that may be invalid where it is used.
    fn value() -> impl Strategy<Value = String> {
        let leaf = prop::sample::select(vec![
            "null",
            "true",
            "1",
            "-1",
            "1500.5",
            "\"\"",
            "\"x\"",
            "\"10.7.0.0/24\"",
            "\"10.7.0.9\"",
            "\"fd00::/64\"",
            "\"::\"",
            "\"255.255.255.255/0\"",
            "\"0.0.0.0/0\"",
            "\"::/0\"",
            "\"10.7.0.0/30\"",
            "\"\\u0000\"",
            "{}",
            "[]",
        ]);
        leaf.prop_map(String::from).prop_recursive(4, 24, 4, |inner| {
            let key =
                prop::sample::select(vec!["subnet", "rangeStart", "RANGEEND", "gateway", "dst", "gw", "mtu", "ips"]);
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(|list| format!("[{}]", list.join(","))),
                prop::collection::vec((key, inner), 0..4).prop_map(|members| {
                    let members: Vec<String> =
                        members.iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
                    format!("{{{}}}", members.join(","))
                }),
            ]
        })
    }

    proptest! {
        #[test]
        fn any_configuration_is_accepted_or_is_an_error(values in prop::collection::vec((0..12_usize, value()), 1..6), args in ".{0,12}") {
            const KEYS: [&str; 12] = [
                "ranges", "subnet", "rangeStart", "rangeEnd", "gateway", "routes", "dataDir", "resolvConf", "type",
                "ipam", "runtimeConfig", "args",
            ];
            let ipam: Vec<String> =
                values.iter().filter(|(key, _)| *key < 9).map(|(key, value)| format!("\"{}\":{value}", KEYS[*key])).collect();
            let rest: String =
                values.iter().filter(|(key, _)| *key > 9).map(|(key, value)| format!(",\"{}\":{value}", KEYS[*key])).collect();
            let mut request = request(cni_protocol::Command::Add, "a", &format!("{{\"ipam\":{{{}}}{rest}}}", ipam.join(",")));
            request.args = args;
            let _paths = paths(&request);
            match Conf::parse(&request) {
                Ok(conf) => prop_assert!(!conf.sets.is_empty()),
                Err(error) => prop_assert!(!error.msg.is_empty()),
            }
        }
    }
}
