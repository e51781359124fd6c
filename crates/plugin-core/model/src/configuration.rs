//! Parses the configuration keys and `CNI_ARGS` that several plugins have in common, such as `mtu` and `mac`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use cni_protocol::json::Node;
use cni_protocol::{Command, Error, Request, validate_ifname};

use crate::keys::types::{Number, Text};
use crate::keys::{Key, bridge, host_local, macvlan};
use crate::{Backend, Context, Mac, Route};

/// The MTUs that an Ethernet link can have (`ETH_MIN_MTU`, `ETH_MAX_MTU`), in bytes.
const VALID_MTUS: RangeInclusive<u32> = 68..=65535;

/// The longest interface name in bytes (`IFNAMSIZ`, without the NUL).
pub const MAX_LINK_NAME: usize = 15;

/// The key that names the creator of a network. A plugin does not see the keys beside a network's `name`, so it gets
/// this key in its `args`.
pub const CREATED_BY: &str = "createdBy";
/// The value of [`CREATED_BY`] in the networks of `cnm network create` and of cnm's drivers.
pub const CNM: &str = "cnm";

/// A place in a request where the container's MAC address can be specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MacSource {
    /// The configuration's key of this name.
    Conf(&'static str),
    /// `MAC` in `CNI_ARGS`.
    Arguments,
    /// `args.cni.mac`.
    ArgsCni,
    /// `runtimeConfig.mac` (capability `mac`).
    RuntimeConfig,
}

/// Returns whether the command must work even if the configuration has become invalid.
#[must_use]
pub const fn is_deleting(command: Command) -> bool {
    matches!(command, Command::Del | Command::Gc | Command::Version)
}

/// Turns a parse error into the default, such as `None`, during DEL and GC ([`is_deleting`]), so that an invalid key
/// does not block the cleanup.
pub fn ignore_error_on_delete<T: Default>(command: Command, value: Result<T, Error>) -> Result<T, Error> {
    if is_deleting(command) { Ok(value.unwrap_or_default()) } else { value }
}

/// Returns whether cnm has created the network. Such a network need not have the reference plugins' defaults.
#[must_use]
pub fn is_own_network(conf: &Node<'_>) -> bool {
    matches!(conf.object("args"), Ok(Some(args)) if matches!(args.text(CREATED_BY), Ok(Some(CNM))))
}

/// Parses the key `slaac`, and applies its default.
///
/// # Errors
/// If the value is not a boolean.
pub fn has_slaac(request: &Request) -> Result<bool, Error> {
    let conf = request.conf();
    Ok(ignore_error_on_delete(request.command, macvlan::SLAAC.get(&conf))?.unwrap_or_else(|| !is_own_network(&conf)))
}

/// Parses the key `mtu`, in bytes. Returns `None` if the key is absent or 0: then the kernel chooses the MTU.
///
/// # Errors
/// `Code::Decoding` if the value is not an integer, `Code::InvalidConfig` if no link can have this MTU.
pub fn mtu(conf: &Node<'_>, key: &Key<Number>) -> Result<Option<u32>, Error> {
    let Some(value) = key.get(conf)?.filter(|value| *value != 0) else { return Ok(None) };
    match u32::try_from(value) {
        Ok(mtu) if VALID_MTUS.contains(&mtu) => Ok(Some(mtu)),
        _ => {
            let what = format!("expected 0 or {} to {} bytes", VALID_MTUS.start(), VALID_MTUS.end());
            Err(conf.invalid_value(key.name, what))
        }
    }
}

/// Returns the firewall backend for masquerading: the key `ipMasqBackend`, or else the host's default backend. `None`
/// unless masquerading is `wanted`.
///
/// # Errors
/// `Code::InvalidConfig` for an unknown backend, also if masquerading is not `wanted`.
pub fn masquerade_backend(conf: &Node<'_>, context: &Context<'_>, wanted: bool) -> Result<Option<Backend>, Error> {
    let key = bridge::IP_MASQ_BACKEND;
    let Some(name) = key.get(conf)? else { return Ok(wanted.then(context.preferred_backend)) };
    let unknown = |_| conf.key_error(key.name, format!("unknown ipmasq backend {name:?} (nftables or iptables)"));
    let backend = name.parse().map_err(unknown)?;
    Ok(wanted.then_some(backend))
}

/// The longest alternative name of a link in bytes (`ALTIFNAMSIZ`, without the NUL).
pub const MAX_ALTERNATIVE_NAME: usize = 127;

/// Parses the value of the configuration key `key` as an interface name, or as an alternative name (`altname`) of more
/// than 15 bytes. Returns `None` if the value is absent or empty.
///
/// # Errors
/// `Code::Decoding` if the value is not a string, `Code::InvalidConfig` if no link can have this name.
pub fn any_link_name<'a>(conf: &Node<'a>, key: &Key<Text>) -> Result<Option<&'a str>, Error> {
    let Some(name) = key.get(conf)? else { return Ok(None) };
    let is_alternative_name =
        (MAX_LINK_NAME + 1..=MAX_ALTERNATIVE_NAME).contains(&name.len()) && !name.contains(['/', ':', ' ']);
    if is_alternative_name || validate_ifname(name).is_ok() {
        return Ok(Some(name));
    }
    let what = "expected an interface name of at most 15 bytes, with no white space, '/', ':' or '%'";
    Err(conf.invalid_value(key.name, what))
}

/// The keys of `CNI_ARGS` that hold the container's name. podman and Kubernetes send the first key, nerdctl the second,
/// and Nomad the third.
pub const NAME_KEYS: [&str; 3] = ["K8S_POD_NAME", "NERDCTL_CNI_DHCP_HOSTNAME", "NOMAD_GROUP_NAME"];
/// How many characters of an allocation's UUID Nomad prints as the short id.
pub const NOMAD_SHORT_ID: usize = 8;

/// Returns the container's name from `CNI_ARGS` ([`NAME_KEYS`]). With nerdctl, the container's hostname serves as its
/// name. With Nomad, the name of the task group does.
///
/// # Errors
/// `Code::InvalidEnvironment` if `CNI_ARGS` is malformed, or has an unknown key without `IgnoreUnknown=1`.
pub fn container_name(request: &Request) -> Result<Option<String>, Error> {
    // The list names the keys that `CNI_ARGS` may always contain. Any other key, such as nerdctl's or Nomad's, is
    // allowed only with `IgnoreUnknown=1`, and is then returned in `arguments`, too.
    let arguments = request.cni_args(&["IP", "MAC", "K8S_POD_NAME"])?;
    let name = NAME_KEYS.into_iter().find_map(|key| arguments.get(key));
    Ok(name.filter(|name| !name.is_empty()).map(str::to_owned))
}

/// Returns whether the default route `route` may override the container's default route from another network.
///
/// The reference plugins always override it. cnm does so only in two cases:
/// - The container is a Kubernetes pod, and the route is not copied from the host by `host-device`.
/// - The user has named the route's gateway in `ipam.routes`.
///
/// To detect the second case, this function reads `ipam.routes` itself. It is not enough that `route` has a gateway,
/// because the plugin `dhcp` and the key `isDefaultGateway` also fill in gateways.
#[must_use]
pub fn may_replace_gateway(request: &Request, route: &Route) -> bool {
    // `K8S_POD_NAME` would not prove that the container is a Kubernetes pod, because podman and `cnm connect` also pass
    // it. So test `K8S_POD_UID`.
    let arguments = request.cni_args(&["IP", "MAC", "K8S_POD_UID"]).unwrap_or_default();
    let may_be_copied = crate::keys::host_device::USE_INTERFACE_NETWORK.read(&request.conf()).is_ok_and(|is_on| is_on);
    if arguments.get("K8S_POD_UID").is_some_and(|uid| !uid.is_empty()) && !may_be_copied {
        return true;
    }

    // Ignore parse errors: the IPAM plugin has already accepted `ipam.routes`, and may use another format for it.
    let entries =
        request.ipam().ok().flatten().and_then(|ipam| host_local::ROUTES.read(&ipam).ok()).unwrap_or_default();
    let mut configured = entries.iter().filter_map(|entry| cni_protocol::Route::parse(entry).ok());
    // For a route without a gateway, the user names 0.0.0.0 or ::.
    let is_gateway = |named: IpAddr| route.gateway.map_or(named.is_unspecified(), |gateway| gateway == named);
    configured.any(|entry| entry.dst.trunc() == route.dst.trunc() && entry.gw.is_some_and(is_gateway))
}

/// Returns the requested MAC address of the container. If several `sources` specify an address, the last source wins.
///
/// # Errors
/// - `Code::InvalidEnvironment` if `CNI_ARGS` is malformed, or has an unknown key without `IgnoreUnknown=1`.
/// - `Code::Decoding` if the address is not a string.
/// - `Code::InvalidConfig` if the address is malformed, multicast or all zeros.
pub fn wanted_mac(request: &Request, sources: &[MacSource]) -> Result<Option<Mac>, Error> {
    let arguments = request.cni_args(&["MAC"])?;
    let conf = request.conf();
    let cni = request.args_cni()?;
    let runtime = request.runtime_config()?;

    let mut requested = None;
    for source in sources {
        let (path, text) = match source {
            MacSource::Conf(key) => (*key, conf.text(key)?),
            MacSource::Arguments => ("CNI_ARGS: MAC", arguments.get("MAC").filter(|text| !text.is_empty())),
            MacSource::ArgsCni => ("args.cni.mac", cni.as_ref().map(|node| node.text("mac")).transpose()?.flatten()),
            MacSource::RuntimeConfig => {
                ("runtimeConfig.mac", runtime.as_ref().map(|node| node.text("mac")).transpose()?.flatten())
            }
        };
        if let Some(text) = text {
            requested = Some((path, text));
        }
    }

    let Some((path, text)) = requested else { return Ok(None) };
    match text.parse::<Mac>() {
        Ok(mac) if mac.is_assignable() => Ok(Some(mac)),
        Ok(_) => Err(Error::config(format!("{path}: an interface cannot have the MAC address {text:?}"))
            .with_details("it must be unicast (an even first byte) and not all zero")),
        Err(error) => Err(Error::config(format!("{path}: {error}, got {text:?}"))),
    }
}
