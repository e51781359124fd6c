//! Parses the configuration of the plugin `tuning`. Most keys can also be given in the object `args.cni`, which
//! overrides the top-level keys.

use cni_protocol::json::{Json, Node};
use cni_protocol::{Command, Error, Request, print_to_stderr};
use ipnet::IpNet;
use model::Attributes;
use model::configuration::{MacSource, is_deleting, mtu, wanted_mac};
use model::keys::tuning as keys;

use crate::allowed_sysctls::AllowedSysctls;
use crate::sysctl;

/// Where a MAC address can be requested. Later sources override earlier ones.
const MAC_SOURCES: &[MacSource] =
    &[MacSource::Conf(keys::MAC.name), MacSource::Arguments, MacSource::RuntimeConfig, MacSource::ArgsCni];

/// The plugin `tuning`, with its parsed and validated configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tuner {
    /// Paths below `/proc/sys`, and their values.
    pub(crate) sysctls: Vec<(String, String)>,
    pub(crate) attributes: Attributes,
    /// `unreachable`: subnets that the container must not reach. It gets an `unreachable` route to each.
    pub(crate) unreachable: Vec<IpNet>,
    /// `dataDir`: the directory in which the link's original settings are saved.
    pub(crate) directory: String,
}

pub(crate) fn parse(request: &Request) -> Result<Tuner, Error> {
    let conf = request.conf();
    let directory = keys::DATA_DIR.read(&conf)?.to_owned();
    if is_deleting(request.command) {
        // DEL and GC need only the directory in which ADD has saved the interface's original settings. An invalid
        // configuration must not prevent the cleanup.
        return Ok(Tuner { directory, ..Tuner::default() });
    }

    // `plugin-process` enforces this key before ADD. Here, the other commands refuse an invalid value, too.
    conf.strings(keys::CNM_PLUGINS.name)?;
    let args = request.args_cni()?;
    let sources: Vec<&Node<'_>> = std::iter::once(&conf).chain(&args).collect();
    let entries = select_allowed(request, sysctl_entries(&sources)?)?;
    let sysctls = parse_sysctls(&entries, &request.ifname)?;
    let unreachable = keys::UNREACHABLE.read(&conf)?.iter().map(Node::as_cidr).collect::<Result<_, _>>()?;
    Ok(Tuner { sysctls, attributes: parse_attributes(request, &sources)?, unreachable, directory })
}

/// Returns the `entries` that the administrator allows.
///
/// # Errors
/// For ADD and STATUS, if a sysctl is not allowed. REPAIR only omits that sysctl, so that it still restores the others.
fn select_allowed<'a>(request: &Request, entries: Vec<SysctlEntry<'a>>) -> Result<Vec<SysctlEntry<'a>>, Error> {
    // CHECK only reads the sysctls, and a repair of the host leaves them alone.
    let sets_sysctls = if request.is_repair { !request.is_host_only() } else { request.command != Command::Check };
    if entries.is_empty() || !sets_sysctls {
        return Ok(entries);
    }
    let Some(allowed_sysctls) = AllowedSysctls::read()? else { return Ok(entries) };

    let mut allowed = Vec::new();
    for entry in entries {
        match allowed_sysctls.check(entry.key) {
            Ok(()) => allowed.push(entry),
            Err(error) if request.is_repair => {
                print_to_stderr(format!("warning: a repair does not set this sysctl: {}", error.msg))
            }
            Err(error) => return Err(error),
        }
    }
    Ok(allowed)
}

/// An entry of the object `sysctl`.
struct SysctlEntry<'a> {
    /// Index of the source: 0 is the configuration, 1 is `args.cni`.
    source: usize,
    key: &'a str,
    value: Node<'a>,
}

/// A [`SysctlEntry`] whose key has been converted to a path below `/proc/sys`.
struct ParsedSysctl {
    source: usize,
    path: String,
    value: String,
}

/// Collects the `sysctl` entries from `sources`: the configuration and `args.cni`. Later entries override earlier ones.
fn sysctl_entries<'a>(sources: &[&Node<'a>]) -> Result<Vec<SysctlEntry<'a>>, Error> {
    let mut all = Vec::new();
    for (source, node) in sources.iter().enumerate() {
        let Some(map) = keys::SYSCTL.get(node)? else { continue };
        let entries = map.entries()?;
        // Refuse a key that is given twice. `entries` keeps only the last value of such a key, so search the JSON
        // object itself.
        let Json::Object(members) = map.value() else { continue };
        for (position, (key, _)) in members.iter().enumerate() {
            if members[..position].iter().any(|(earlier, _)| earlier == key) {
                return Err(map.key_error(key, "duplicated sysctl keys are not allowed"));
            }
        }
        all.extend(entries.into_iter().map(|(key, value)| SysctlEntry { source, key, value }));
    }
    Ok(all)
}

/// Returns the paths and values of the sysctls.
///
/// Within one source, it is an error to spell one sysctl in two ways (`net.core.somaxconn`, `net/core/somaxconn`),
/// because it is unclear which value is meant.
fn parse_sysctls(entries: &[SysctlEntry<'_>], ifname: &str) -> Result<Vec<(String, String)>, Error> {
    let mut sysctls: Vec<ParsedSysctl> = Vec::with_capacity(entries.len());
    for SysctlEntry { source, key, value } in entries {
        let path = sysctl::path(key, ifname).ok_or_else(|| {
            Error::config(format!("{}: invalid net sysctl key: {key:?}", value.path()))
                .with_details("only net.* sysctls can be set, e.g. net.ipv4.conf.IFNAME.rp_filter")
        })?;
        let text = value.as_str()?.to_owned();
        match sysctls.iter_mut().find(|sysctl| sysctl.path == path) {
            Some(earlier) if earlier.source == *source => {
                let what = format!("{}: duplicated sysctl keys are not allowed", value.path());
                return Err(Error::config(what).with_details(format!("another key also sets {path}")));
            }
            Some(earlier) => *earlier = ParsedSysctl { source: *source, path, value: text },
            None => sysctls.push(ParsedSysctl { source: *source, path, value: text }),
        }
    }
    Ok(sysctls.into_iter().map(|sysctl| (sysctl.path, sysctl.value)).collect())
}

/// Parses the interface attributes, such as the MTU, from `sources`: the top-level configuration, and then `args.cni`.
/// A later source overrides an earlier one.
fn parse_attributes(request: &Request, sources: &[&Node<'_>]) -> Result<Attributes, Error> {
    let mut attributes = Attributes { mac: wanted_mac(request, MAC_SOURCES)?, ..Attributes::default() };
    for node in sources {
        // Test whether the key is present, because `mtu()` returns `None` for both a missing key and `"mtu": 0`. The
        // value 0 means "leave the MTU unchanged", and in `args.cni` it must override a top-level MTU.
        if keys::MTU.node(node)?.is_some() {
            attributes.mtu = mtu(node, &keys::MTU)?;
        }
        attributes.promisc = keys::PROMISC.get(node)?.or(attributes.promisc);
        attributes.allmulti = keys::ALLMULTI.get(node)?.or(attributes.allmulti);
        attributes.txqlen = keys::TX_QLEN.get_in(node, 0..=u32::MAX)?.or(attributes.txqlen);
    }
    Ok(attributes)
}
