//! Types that describe the contents of cnm's nftables tables. Each firewall feature, such as masquerading, declares its
//! sets and chains with them. The module `ruleset` creates, compares and deletes these objects in the kernel.
//!
//! - A [`Base`] has a feature's sets, maps and base chains.
//! - A verdict map of the `Base` sends packets to a [`SharedChain`]: the key is the bridge or subnet, and the verdict
//!   is a jump to the chain.
//! - Each network that needs a shared chain adds an element to [`CHAIN_OWNERS`]. The element refers to the chain, and
//!   the kernel refuses to delete the chain while such an element exists.
//! - If a set element belongs to a single endpoint, its comment begins with the endpoint's [`OwnerTag`].
//!
//! Deleting is slow: closing the netlink socket afterwards takes 10 to 20 ms, because the kernel waits for an RCU grace
//! period. So rules belong to networks rather than endpoints wherever possible, and most DELs delete nothing.

use ipnet::IpNet;
use model::{AttachmentId, KernelNames, OwnerTag};
use nf_tables::definition::{Chain, INET, map};
use nf_tables::wire::{DataType, Element, Key, Rule, Set, Step, Table, Value, Verdict};

/// The version of the layout: the chains, sets and rules in cnm's tables. Each table stores it as the name of an empty
/// chain, because a table's comment cannot be changed.
///
/// Any change of a chain, a set or a rule needs a new number. Otherwise hosts with running containers keep the old
/// rules.
pub(crate) const VERSION: &str = "layout-5";
/// The comment on the tables `inet cnm` and `bridge cnm`.
pub(super) const TABLE_COMMENT: &str = "container networks; made by cnm";

/// Returns the steps that create one of cnm's tables with the empty chain [`VERSION`].
pub(super) fn create_versioned_table(table: Table) -> impl Iterator<Item = Step> {
    [Step::AddTable(table, TABLE_COMMENT), Step::EnsureChain(table, VERSION.into())].into_iter()
}

/// The map that lists the owners of each shared chain: the networks and endpoints that need the chain. No rule uses
/// this map.
///
/// A key consists of two 8-byte hashes: one of the owner, and one of the chain's name. Each hash fills two of the key's
/// four 32-bit fields.
pub(crate) static CHAIN_OWNERS: Set = map("chain_users", &[DataType::Mark; 4]);

/// The sets and chains that a firewall feature, such as masquerading, needs only once per host. The chains look packets
/// up in the sets, and all networks that use the feature share them.
///
/// The ADD of the first endpoint that needs the feature creates all these objects in one transaction. Except for
/// allow-lists, they are never deleted, because deleting a chain that is attached to a hook delays the next transaction
/// by about 10 ms.
#[derive(Debug)]
pub(crate) struct Base {
    pub(crate) table: Table,
    pub(crate) sets: &'static [&'static Set],
    /// The names of chains that are created empty. Their rules are added separately, for example by the administrator.
    pub(crate) empty_chains: &'static [&'static str],
    /// Returns the chains in creation order: the target of a jump comes first.
    pub(crate) chains: fn() -> Vec<Chain>,
}

impl Base {
    /// Returns the steps that create the table, the sets and the `empty_chains`, unless they exist.
    pub(crate) fn create_objects(&self) -> impl Iterator<Item = Step> {
        let sets = self.sets.iter().copied().map(Step::AddSet);
        let empty_chains = self.empty_chains.iter().map(|name| Step::EnsureChain(self.table, (*name).into()));
        create_versioned_table(self.table).chain(sets).chain(empty_chains)
    }
}

/// A kind of [`SharedChain`], for example the chains that masquerade a subnet. The kind defines how these chains are
/// named, which rules they contain, and which set elements direct packets to them.
#[derive(Debug)]
pub(crate) struct ChainKind {
    /// The first part of each chain's name, such as `ipmasq` in `ipmasq-cni0-10.1.2.0/24`. It is followed by the
    /// interface, the subnet (if any), and `//<argument>` for each of [`SharedChain::arguments`].
    pub(crate) prefix: &'static str,
    pub(crate) scope: Scope,
    /// The sets and chains that must exist once per host, so that packets reach the chains of this kind.
    pub(crate) base: &'static Base,
    pub(crate) rules: fn(&SharedChain) -> Vec<Rule>,
    /// Returns the set elements that direct packets to the chain. They are created and deleted with the chain.
    pub(crate) elements: fn(&SharedChain) -> Vec<Element>,
    /// Describes in error messages what the chain does. `{device}` stands for the interface's name.
    pub(crate) purpose: &'static str,
    /// The error message for a conflict: one of the chain's map elements cannot be added, because the map already sends
    /// that key to another chain. `{other}` stands for the other chain, and `{networks}` for the networks that use it.
    pub(crate) conflict: &'static str,
}

/// Which packets a `SharedChain` handles: an interface's or a subnet's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The chain handles the packets of one interface.
    Interface,
    /// The chain handles the packets of one subnet on one interface.
    Subnet,
    /// The chain handles the packets of one subnet. Naming an interface is optional: if the name is empty, the chain
    /// applies to all interfaces.
    AnySubnet,
}

/// A chain in `inet cnm` for one interface or subnet, which several networks can share.
///
/// The chain's name, such as `ipmasq-cni0-10.1.2.0/24`, encodes all fields of this struct. From the name alone, cnm can
/// therefore work out the chain's rules, and the set elements that direct packets to the chain. This lets DEL clean up
/// without the network's configuration.
#[derive(Debug, Clone)]
pub(crate) struct SharedChain {
    pub(crate) kind: &'static ChainKind,
    /// The name of the interface whose packets the chain handles. Empty if the chain is not tied to an interface.
    pub(crate) device: String,
    pub(crate) subnet: Option<IpNet>,
    /// Further values that the rules depend on, for example the source address for SNAT. Each is appended to the
    /// chain's name as `//<argument>`.
    pub(crate) arguments: Vec<String>,
}

impl PartialEq for SharedChain {
    fn eq(&self, other: &Self) -> bool {
        (self.kind.prefix, &self.device, self.subnet, &self.arguments)
            == (other.kind.prefix, &other.device, other.subnet, &other.arguments)
    }
}

impl SharedChain {
    pub(crate) fn of_device(kind: &'static ChainKind, device: &str) -> Self {
        Self { kind, device: device.to_owned(), subnet: None, arguments: Vec::new() }
    }

    pub(crate) fn of_subnet(kind: &'static ChainKind, device: &str, subnet: IpNet) -> Self {
        Self { subnet: Some(subnet.trunc()), ..Self::of_device(kind, device) }
    }

    pub(crate) fn with_arguments(self, arguments: impl IntoIterator<Item = String>) -> Self {
        Self { arguments: arguments.into_iter().collect(), ..self }
    }

    /// Returns the chain's name, which uses only characters that nft(8) reads without quotes. `:` in an IPv6 subnet
    /// becomes `_`. A special character in an interface name becomes `/` and two hexadecimal digits.
    pub(crate) fn name(&self) -> String {
        let mut name = format!("{}-{}", self.kind.prefix, escape(&self.device));
        if let Some(subnet) = self.subnet {
            name = format!("{name}-{}", subnet.to_string().replace(':', "_"));
        }
        self.arguments.iter().fold(name, |name, argument| format!("{name}{ARGUMENT_SEPARATOR}{}", escape(argument)))
    }

    /// Parses a chain name that [`Self::name`] has produced. Returns `None` if the name is malformed, or if the chain's
    /// kind is not in `kinds`.
    pub(crate) fn parse(name: &str, kinds: &[&'static ChainKind]) -> Option<Self> {
        let kind =
            kinds.iter().find(|kind| name.strip_prefix(kind.prefix).is_some_and(|rest| rest.starts_with('-')))?;
        let mut parts = name[kind.prefix.len() + 1..].split(ARGUMENT_SEPARATOR);
        let rest = parts.next()?;
        let arguments = parts.map(unescape).collect::<Option<_>>()?;

        let (device, subnet) = match kind.scope {
            Scope::Interface => (rest, None),
            Scope::Subnet | Scope::AnySubnet => {
                let (device, subnet) = rest.rsplit_once('-')?;
                (device, Some(subnet.replace('_', ":").parse().ok()?))
            }
        };
        let device = unescape(device)?;
        (!device.is_empty() || kind.scope == Scope::AnySubnet).then_some(Self { kind, device, subnet, arguments })
    }

    pub(crate) fn chain(&self) -> Chain {
        Chain { table: INET, name: self.name(), hook: None, rules: (self.kind.rules)(self) }
    }

    pub(crate) fn elements(&self) -> Vec<Element> {
        (self.kind.elements)(self)
    }

    /// Returns an element for `set`, with the interface name `self.device` as its key. If `set` is a verdict map, the
    /// element jumps to this chain.
    pub(crate) fn device_element(&self, set: &'static Set) -> Element {
        let verdict = (set.value == Value::Verdict).then(|| Verdict::Jump(self.name()));
        Element { verdict, ..Element::new(set, Key::default().ifname(&self.device)) }
    }

    /// Returns the element of [`CHAIN_OWNERS`] that says that a network needs the chain.
    pub(crate) fn network_owner_element(&self, network: &str) -> Element {
        self.owner_element(hash_to_key(&OwnerTag::network_hash(network)), OwnerTag::shared_comment(network))
    }

    /// Returns the element of [`CHAIN_OWNERS`] that keeps this chain from being deleted while one endpoint needs it.
    ///
    /// Each endpoint needs its own element if another project's plugin creates the containers' interfaces. cnm's own
    /// plugins, such as `bridge`, use one element for the whole network ([`Self::network_owner_element`]), and delete
    /// it when the last container leaves. Another project's plugin would never delete that element.
    pub(crate) fn endpoint_owner_element(&self, attachment: &AttachmentId) -> Element {
        self.owner_element(hash_to_key(&OwnerTag::short_hash(&attachment.tag().to_string())), attachment.comment())
    }

    /// Returns the element of [`CHAIN_OWNERS`] for the network or endpoint with the 8-byte `hash`.
    ///
    /// The element gets a flag in its nftables user data (`has_writer_mark`). `nft list` does not print this flag, so
    /// an element that `nft -f` has restored from a saved ruleset lacks it. That is how cnm recognises a restored
    /// chain, whose rules may not match the network's current configuration.
    pub(crate) fn owner_element(&self, hash: Key, comment: String) -> Element {
        let name = self.name();
        let key = hash.bytes(&hash_to_key(&OwnerTag::short_hash(&name)).into_bytes());
        Element {
            verdict: Some(Verdict::Goto(name)),
            comment,
            has_writer_mark: true,
            ..Element::new(&CHAIN_OWNERS, key)
        }
    }
}

/// Packs a hexadecimal hash into a set key, eight digits per field. The fields have the nftables type `mark`, which
/// nft(8) prints in hexadecimal, so a listing shows the hash's digits.
pub(crate) fn hash_to_key(digits: &str) -> Key {
    let words = (0..).step_by(8).map_while(|at| u32::from_str_radix(digits.get(at..at + 8)?, 16).ok());
    words.fold(Key::default(), |key, mark| key.bytes(&mark.to_ne_bytes()))
}

/// The separator before each argument in a chain's name. [`escape`] never produces it.
const ARGUMENT_SEPARATOR: &str = "//";

/// Escapes `text`, such as an interface name, so that it can be part of a chain's name. Letters, digits, `-`, `_` and
/// `.` stay. Any other byte becomes `/` and two hexadecimal digits: `br+0` becomes `br/2b0`.
pub(crate) fn escape(text: &str) -> String {
    let escape_byte = |byte: u8| match byte {
        b'-' | b'_' | b'.' => char::from(byte).to_string(),
        byte if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        byte => format!("/{byte:02x}"),
    };
    text.bytes().map(escape_byte).collect()
}

/// Reverses [`escape`]. Returns `None` if `name` is malformed.
fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('/');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).ok()
}
