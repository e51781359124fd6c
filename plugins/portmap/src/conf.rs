//! Parses the configuration of `portmap`, and chooses whether nftables or iptables publishes the ports.

use std::ops::RangeInclusive;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Command, Error, GIVE_WAY, Request, STRICT_PORTS};
use model::configuration::is_deleting;
use model::keys::portmap as keys;
use model::{Backend, Context, Hairpin, LinkName, SetMark};

use crate::mappings::{self, Mapping, OnUnusablePort, is_nerdctl};

/// The longest name of an iptables chain, in bytes.
const MAX_CHAIN_NAME: usize = 28;

/// The maximum number of ports that a container can publish on all hosts of an overlay (`ingress`). There is a limit
/// because every port adds nftables set elements on every host.
const MAX_INGRESS_PORTS: usize = 20_000;

/// The range from which nerdctl picks host ports automatically.
const NERDCTL_PORTS: RangeInclusive<u16> = 49_153..=60_999;

/// The plugin `portmap`, with its parsed and validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Portmap {
    /// The firewall backend that publishes the ports. `None` if no rules have to be created.
    pub(crate) backend: Option<Backend>,
    /// Whether the ports are published in iptables as well as in nftables, for the ports in [`NERDCTL_PORTS`].
    pub(crate) copies_to_iptables: bool,
    /// Which packets to the published ports are masqueraded. The configuration keys `snat` and `masqAll` select this.
    pub(crate) masquerade: Hairpin,
    /// How the iptables rules mark the packets to masquerade (`markMasqBit`, `externalSetMarkChain`).
    pub(crate) mark: SetMark,
    /// Additional firewall matches that a packet must satisfy to reach a published port. Index 0 has the key
    /// `conditionsV4`, and index 1 has `conditionsV6`.
    pub(crate) conditions: [Vec<String>; 2],
    pub(crate) mappings: Vec<Mapping>,
    /// Whether the ports are published on all hosts of the overlay (routing mesh).
    pub(crate) ingress: bool,
    /// Whether ADD accepts a host port that another container already uses ([`model::Publication::may_wait`]).
    pub(crate) may_wait: bool,
    /// See [`model::Publication::has_forwarder`].
    pub(crate) has_forwarder: bool,
    /// See [`model::Publication::gives_way`].
    pub(crate) gives_way: bool,
    pub(crate) on_unusable_port: OnUnusablePort,
}

impl Portmap {
    pub(crate) fn of_request(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        if is_deleting(request.command) {
            // DEL and GC find the rules by the container id, so skip parsing: an invalid key must not prevent the
            // cleanup.
            return Ok(Self::for_removal(&conf));
        }

        let mut parsed = Self {
            backend: None,
            copies_to_iptables: false,
            masquerade: match (keys::SNAT.read(&conf)?, keys::MASQ_ALL.read(&conf)?) {
                (false, _) => Hairpin::Off,
                (_, false) => Hairpin::SameNetwork,
                (_, true) => Hairpin::All,
            },
            mark: parse_mark(&conf)?,
            conditions: [keys::CONDITIONS_V4.read_strings(&conf)?, keys::CONDITIONS_V6.read_strings(&conf)?],
            mappings: mappings::parse(request)?,
            ingress: keys::INGRESS.read(&conf)?,
            may_wait: !refuses_used_ports(request)?,
            has_forwarder: mappings::has_forwarder(request)?,
            gives_way: request.conf().flag(GIVE_WAY)?,
            on_unusable_port: OnUnusablePort::of_request(request)?,
        };
        if parsed.ingress {
            check_ingress(&conf)?;
            check_ingress_limit(request, &parsed.mappings)?;
        }

        let mut requested = parsed.requested_backend(&conf)?;
        // The routing mesh (`ingress`) works only with nftables.
        if requested.is_none() && parsed.ingress {
            requested = Some(Backend::Nftables);
        }
        // STATUS gets no ports, but must check the backend that ADD would use.
        if !parsed.mappings.is_empty() || request.command == Command::Status {
            parsed.backend = match requested {
                Some(backend) => Some(backend),
                None => Some(default_backend(context)?),
            };
        }
        // If the user names no host port, nerdctl picks a free one from `NERDCTL_PORTS`. Before 2.1.6, it looks for
        // used ports only in iptables rules. So publish ports of that range in iptables, too, or nerdctl could pick
        // them again.
        parsed.copies_to_iptables = requested.is_none()
            && parsed.backend == Some(Backend::Nftables)
            && is_nerdctl(request)
            && parsed.mappings.iter().any(|mapping| NERDCTL_PORTS.contains(&mapping.port.port))
            && (context.can_use)(Backend::Iptables);
        Ok(parsed)
    }

    /// Returns the configuration for DEL and GC, which only need to know whether `ingress` is set.
    fn for_removal(conf: &Node<'_>) -> Self {
        Self {
            backend: None,
            copies_to_iptables: false,
            masquerade: Hairpin::Off,
            mark: SetMark::Bit(keys::MARK_MASQ_BIT.default() as u8),
            conditions: Default::default(),
            mappings: Vec::new(),
            ingress: keys::INGRESS.read(conf).unwrap_or_default(),
            may_wait: true,
            has_forwarder: false,
            gives_way: false,
            on_unusable_port: OnUnusablePort::Ignore,
        }
    }

    /// Returns the firewall backend that the configuration selects, or `None` if it selects none.
    ///
    /// The key `backend` selects it directly. Some other keys imply it: `externalSetMarkChain`, for example, needs
    /// iptables.
    fn requested_backend(&self, conf: &Node<'_>) -> Result<Option<Backend>, Error> {
        let parse_backend = |name: &str| {
            let what = || format!("unrecognized backend {name:?}; use nftables or iptables");
            name.parse::<Backend>().map_err(|_| conf.key_error(keys::BACKEND.name, what()))
        };
        let mut requested = keys::BACKEND.get(conf)?.map(parse_backend).transpose()?;

        let mut backend_specific_keys = Vec::new();
        if matches!(self.mark, SetMark::Chain(_)) {
            backend_specific_keys.push((keys::EXTERNAL_SET_MARK_CHAIN.name, Backend::Iptables));
        }
        for (key, conditions) in [keys::CONDITIONS_V4.name, keys::CONDITIONS_V6.name].into_iter().zip(&self.conditions)
        {
            if let Some(first) = conditions.first() {
                backend_specific_keys.push((key, condition_syntax(first)));
            }
        }

        for (key, needed) in backend_specific_keys {
            let backend = *requested.get_or_insert(needed);
            if backend != needed {
                let requested = backend.name();
                let needed = needed.name();
                let what = format!(
                    "{requested} backend was requested but configuration contains {needed}-specific options [{key}]"
                );
                return Err(Error::config(what).with_details(format!("remove {key}, or set backend to {needed}")));
            }
        }
        Ok(requested)
    }
}

/// Returns whether ADD must fail if another container already uses a requested host port.
///
/// By default, ADD succeeds: the port stays with the other container, and passes to the new container when the other
/// one is deleted. ADD fails instead in two cases:
/// - The key `cnm.dev/strict-ports` is set.
/// - The caller is nerdctl. nerdctl refuses used ports itself, but it looks for them only in the iptables rules. So it
///   can miss the ports that cnm publishes with nftables.
fn refuses_used_ports(request: &Request) -> Result<bool, Error> {
    Ok(request.conf().flag(STRICT_PORTS)? || (is_nerdctl(request) && request.command == Command::Add))
}

/// Returns the firewall backend for a configuration that requests none: iptables if it is usable and kube-proxy runs in
/// IPVS mode, else the backend that the host prefers.
fn default_backend(context: &Context<'_>) -> Result<Backend, Error> {
    // In IPVS mode, kube-proxy assigns all service addresses to `kube-ipvs0`, so they look like host addresses and
    // would match published ports. Only the iptables backend avoids that: kube-proxy's iptables rules accept service
    // traffic before the port rules see it.
    let has_ipvs = context.host.link(&LinkName::Name("kube-ipvs0".into()))?.is_some();
    let by_iptables = has_ipvs && (context.can_use)(Backend::Iptables);
    Ok(if by_iptables { Backend::Iptables } else { (context.preferred_backend)() })
}

/// Checks that a container publishes at most [`MAX_INGRESS_PORTS`] ports on all hosts of its overlay (`ingress`). The
/// limit does not apply to CHECK, which publishes no ports.
fn check_ingress_limit(request: &Request, mappings: &[Mapping]) -> Result<(), Error> {
    // A port with a specific `hostIP` is published only on this host, so it does not count.
    let count = mappings.iter().filter(|mapping| mapping.port.address().is_none()).count();
    if count <= MAX_INGRESS_PORTS || request.command == Command::Check {
        return Ok(());
    }
    let what = format!(
        "{count} ports are requested, but a container can publish at most {MAX_INGRESS_PORTS} through ingress \
         (on all hosts)"
    );
    Err(Error::config(format!("runtimeConfig.portMappings: {what}"))
        .with_details("publish fewer ports, or set hostIP to publish them only on the container's host"))
}

/// Refuses the keys that cannot be combined with `ingress`.
///
/// - `conditionsV4` and `conditionsV6` restrict which packets reach a port. The other hosts do not get this
///   configuration, so they could not apply the restrictions.
/// - `masqAll`, `markMasqBit` and `externalSetMarkChain` control masquerading, but `ingress` always keeps the client's
///   source address.
fn check_ingress(conf: &Node<'_>) -> Result<(), Error> {
    const CONFLICTING_KEYS: [&str; 5] = [
        keys::MASQ_ALL.name,
        keys::CONDITIONS_V4.name,
        keys::CONDITIONS_V6.name,
        keys::EXTERNAL_SET_MARK_CHAIN.name,
        keys::MARK_MASQ_BIT.name,
    ];
    let is_set = |key: &str| matches!(conf.get(key), Ok(Some(node)) if *node.value() != Json::Bool(false));
    if let Some(key) = CONFLICTING_KEYS.iter().find(|key| is_set(key)) {
        return Err(conf
            .key_error(keys::INGRESS.name, format!("cannot be used together with {key}"))
            .with_details("remove one of the two keys: ingress does not support conditions or masquerading options"));
    }
    if keys::BACKEND.get(conf)? == Some(Backend::Iptables.name()) {
        return Err(conf
            .key_error(keys::INGRESS.name, "cannot be used together with the backend iptables")
            .with_details("remove the key backend, or set it to nftables"));
    }
    Ok(())
}

/// Returns whether `conditionsV4` or `conditionsV6` is written in the syntax of iptables or of nftables. `first` is the
/// list's first word. In iptables syntax, that word begins with `-` or `!`, as in `["-s", "10.0.0.0/8"]`.
fn condition_syntax(first: &str) -> Backend {
    if first.starts_with(['-', '!']) { Backend::Iptables } else { Backend::Nftables }
}

fn is_chain_name(name: &str) -> bool {
    name.len() <= MAX_CHAIN_NAME && !name.contains(|c: char| c.is_whitespace() || c == '"')
}

fn parse_mark(conf: &Node<'_>) -> Result<SetMark, Error> {
    let bit = keys::MARK_MASQ_BIT.get(conf)?;
    let chain = keys::EXTERNAL_SET_MARK_CHAIN.get(conf)?;
    match (bit, chain) {
        (Some(_), Some(_)) => Err(Error::config("Cannot specify externalSetMarkChain and markMasqBit")
            .with_details("remove markMasqBit: the external chain sets the mark")),
        (None, Some(chain)) if !is_chain_name(chain) => {
            let what = format!("expected the name of a chain, at most {MAX_CHAIN_NAME} bytes without white space");
            Err(conf.invalid_value(keys::EXTERNAL_SET_MARK_CHAIN.name, what))
        }
        (None, Some(chain)) => Ok(SetMark::Chain(chain.to_owned())),
        (bit, None) => match u8::try_from(bit.unwrap_or(keys::MARK_MASQ_BIT.default().into())) {
            Ok(bit) if bit < 32 => Ok(SetMark::Bit(bit)),
            _ => Err(conf
                .invalid_value(keys::MARK_MASQ_BIT.name, "MasqMarkBit must be between 0 and 31")
                .with_details("markMasqBit selects one of the 32 bits of the packet mark")),
        },
    }
}
