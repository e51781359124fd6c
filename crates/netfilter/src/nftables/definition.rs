//! The types with which a firewall feature describes its part of our tables. There is a module for each feature;
//! `ruleset` creates, compares and deletes what they describe.
//!
//! - A [`Base`] has the sets of a feature and the chains that the kernel calls. They look packets up in the sets.
//! - A [`SharedChain`] has the rules for one bridge or subnet, and elements by which packets find it. Each network that
//!   uses the chain has an element in [`USERS`] that jumps to it. The kernel refuses to delete a chain with users.
//! - Other elements belong to one endpoint. Their comment begins with its [`OwnerTag`].
//!
//! Rules belong to networks wherever possible. After a transaction that deletes something, closing the socket takes 10
//! to 20 ms (the kernel waits for RCU), so a DEL should not need one.
//!
//! A change of a name, a set or a rule needs a new [`VERSION`].

use ipnet::IpNet;
use model::{Family, Owner, OwnerTag};

use crate::wire::{
    Answer, DataType, Element, Hook, Key, Rule, Selector, Set, Step, Table, TableFamily, Value, Verdict,
};

/// Our table for IP packets.
pub(crate) const INET: Table = Table { family: TableFamily::Inet, name: "cnm" };
/// Our table for bridged frames.
pub(crate) const BRIDGE: Table = Table { family: TableFamily::Bridge, name: "cnm" };
/// The version: the name of an empty chain in each table, because the kernel never changes the comment of a table.
///
/// A change of a chain, a set or a rule needs a new number. Otherwise hosts with running containers keep the old rules.
/// If it changes what `overlay-agent` writes, [`model::FIREWALL_LAYOUT`] needs it, too.
pub(crate) const VERSION: &str = "layout-4";
/// The versions whose programs can use these tables, which also have their chains. Such a program that is still running
/// would replace the tables otherwise.
pub(super) const COMPATIBLE_VERSIONS: [&str; 2] = ["layout-2", "layout-3"];
/// The comment of both tables.
pub(super) const COMMENT: &str = "container networks; made by cnm 0.4.0 or newer";

/// The steps that create one of our tables and the chains with its versions.
pub(super) fn create_version(table: Table) -> impl Iterator<Item = Step> {
    let chains =
        COMPATIBLE_VERSIONS.into_iter().chain([VERSION]).map(move |name| Step::EnsureChain(table, name.into()));
    std::iter::once(Step::AddTable(table, COMMENT)).chain(chains)
}

/// A set of table `inet cnm`.
pub(crate) const fn set(name: &'static str, key: &'static [DataType]) -> Set {
    Set { table: INET, name, key, value: Value::None, intervals: false, anonymous: 0 }
}

/// A map of table `inet cnm` from a key to a chain.
pub(crate) const fn map(name: &'static str, key: &'static [DataType]) -> Set {
    Set { value: Value::Verdict, ..set(name, key) }
}

/// The rules that look up the interface by which a packet leaves: in a map for IPv4, and in one for IPv6.
pub(super) fn look_up_output(v4: &'static Set, v6: &'static Set, comment: &str) -> Vec<Rule> {
    let rule = |(family, set)| Rule::default().family(family).lookup(&[Selector::OIFNAME], set).comment(comment);
    [(Family::V4, v4), (Family::V6, v6)].map(rule).to_vec()
}

/// The networks that use a shared chain. No packet is looked up here. The key is a hash of the user and one of the
/// chain's name.
pub(crate) static USERS: Set = map("chain_users", &[DataType::Mark; 4]);

/// A chain as it should be.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) table: Table,
    pub(crate) name: String,
    /// The hook of a base chain.
    pub(crate) hook: Option<Hook>,
    pub(crate) rules: Vec<Rule>,
}

impl Chain {
    /// A base chain of table `inet cnm`.
    pub(crate) fn with_hook(name: &str, hook: Hook, rules: Vec<Rule>) -> Self {
        Self { table: INET, name: name.to_owned(), hook: Some(hook), rules }
    }

    /// The steps that create the chain.
    pub(crate) fn create(&self) -> impl Iterator<Item = Step> {
        let add = Step::AddChain(self.table, self.name.clone(), self.hook);
        std::iter::once(add).chain(self.add_rules())
    }

    /// The steps that add the rules to the empty chain.
    pub(crate) fn add_rules(&self) -> impl Iterator<Item = Step> {
        self.rules.iter().map(|rule| Step::AddRule(self.table, self.name.clone(), rule.clone()))
    }
}

/// Whether the kernel has all rules of chains to which nothing else jumps. `answers` are those about the chains.
pub(crate) fn have_all_rules(chains: &[Chain], answers: &[Answer]) -> bool {
    // The kernel counts the rules of a chain together with those that jump to it.
    let uses = |chain: &Chain| {
        let rules = chains.iter().flat_map(|other| &other.rules);
        chain.rules.len() + rules.filter(|rule| rule.target() == Some(&chain.name)).count()
    };
    let counted = answers.iter().map(|answer| answer.chain().map(|state| state.uses as usize));
    counted.eq(chains.iter().map(|chain| Some(uses(chain))))
}

/// The sets of a feature, and the chains that look packets up in them.
///
/// The first endpoint that needs them creates them in one transaction. They are never deleted: deleting a base chain
/// costs the next transaction about 10 ms.
#[derive(Debug)]
pub(crate) struct Base {
    pub(crate) table: Table,
    pub(crate) sets: &'static [&'static Set],
    /// Chains whose rules are not described here: the administrator's, and text for nft(8). They are created if they
    /// are missing, and never changed.
    pub(crate) open_chains: &'static [&'static str],
    /// In the order of creation: a chain comes before those that jump to it.
    pub(crate) chains: fn() -> Vec<Chain>,
}

impl Base {
    /// The steps that create what is missing of everything but [`Base::chains`].
    pub(crate) fn create_objects(&self) -> impl Iterator<Item = Step> {
        let sets = self.sets.iter().copied().map(Step::AddSet);
        let open_chains = self.open_chains.iter().map(|name| Step::EnsureChain(self.table, (*name).into()));
        create_version(self.table).chain(sets).chain(open_chains)
    }
}

/// What is the same for all shared chains of one kind.
#[derive(Debug)]
pub(crate) struct ChainKind {
    /// The names of the chains are `<prefix>-<interface>`, with a subnet `<prefix>-<interface>-<subnet>`. Behind that,
    /// `//` is before each argument.
    pub(crate) prefix: &'static str,
    pub(crate) scope: Scope,
    pub(crate) base: &'static Base,
    pub(crate) rules: fn(&SharedChain) -> Vec<Rule>,
    /// The elements by which packets find the chain. They are created and deleted with it.
    pub(crate) elements: fn(&SharedChain) -> Vec<Element>,
    /// What the chain does, for errors. `{device}` stands for the interface.
    pub(crate) purpose: &'static str,
    /// Why it is impossible if such an element jumps to another chain. `{other}` stands for that chain, and
    /// `{networks}` for those that use it.
    pub(crate) conflict: &'static str,
}

/// What a shared chain is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Interface,
    /// A subnet behind an interface.
    Subnet,
    /// A subnet behind an interface or, without a name, behind any.
    AnySubnet,
}

/// A chain of table `inet cnm` that networks share. All about it follows from its name, so DEL needs no configuration.
#[derive(Debug, Clone)]
pub(crate) struct SharedChain {
    pub(crate) kind: &'static ChainKind,
    /// The name of the interface, or empty.
    pub(crate) device: String,
    pub(crate) subnet: Option<IpNet>,
    /// What else the rules contain, for example the address of [`masquerade::TO_ADDRESS`](super::masquerade).
    pub(crate) arguments: Vec<String>,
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

    /// The name. It has only characters that nft(8) reads without quotes: `:` of an IPv6 address becomes `_`, and other
    /// characters of an interface name `/` and two hexadecimal digits.
    pub(crate) fn name(&self) -> String {
        let mut name = format!("{}-{}", self.kind.prefix, escape(&self.device));
        if let Some(subnet) = self.subnet {
            name = format!("{name}-{}", subnet.to_string().replace(':', "_"));
        }
        self.arguments.iter().fold(name, |name, argument| format!("{name}{ARGUMENT}{}", escape(argument)))
    }

    /// Parses the name of a chain of one of these kinds. `None` for other chains.
    pub(crate) fn parse(name: &str, kinds: &[&'static ChainKind]) -> Option<Self> {
        let kind =
            kinds.iter().find(|kind| name.strip_prefix(kind.prefix).is_some_and(|rest| rest.starts_with('-')))?;
        let mut parts = name[kind.prefix.len() + 1..].split(ARGUMENT);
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

    /// The elements by which packets find the chain.
    pub(crate) fn elements(&self) -> Vec<Element> {
        (self.kind.elements)(self)
    }

    /// An element for the interface. In a map it jumps to the chain.
    pub(crate) fn device_element(&self, set: &'static Set) -> Element {
        let verdict = (set.value == Value::Verdict).then(|| Verdict::Jump(self.name()));
        Element { verdict, ..Element::new(set, Key::default().ifname(&self.device)) }
    }

    /// The element of [`USERS`] for a network.
    pub(crate) fn network_user(&self, network: &str) -> Element {
        self.user(marks(&OwnerTag::network_hash(network)), OwnerTag::shared_comment(network))
    }

    /// The element of [`USERS`] for one endpoint. Only endpoints of other drivers have some, because these drivers do
    /// not tell when the last endpoint of a network is deleted.
    pub(crate) fn endpoint_user(&self, owner: &Owner) -> Element {
        self.user(marks(&OwnerTag::short_hash(&owner.tag().to_string())), owner.comment())
    }

    /// The element of [`USERS`] for a user with these 8 bytes of a hash.
    pub(crate) fn user(&self, hash: Key, comment: String) -> Element {
        let name = self.name();
        let key = hash.bytes(&marks(&OwnerTag::short_hash(&name)).done());
        Element { verdict: Some(Verdict::Goto(name)), comment, has_writer_mark: true, ..Element::new(&USERS, key) }
    }
}

/// Hexadecimal digits as marks, because nft(8) shows marks in hexadecimal.
pub(crate) fn marks(digits: &str) -> Key {
    let words = (0..).step_by(8).map_while(|at| u32::from_str_radix(digits.get(at..at + 8)?, 16).ok());
    words.fold(Key::default(), |key, mark| key.bytes(&mark.to_ne_bytes()))
}

/// What is before each argument in the name of a chain. [`escape`] never writes it.
const ARGUMENT: &str = "//";

fn escape(device: &str) -> String {
    let escape = |byte: u8| match byte {
        b'-' | b'_' | b'.' => char::from(byte).to_string(),
        byte if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        byte => format!("/{byte:02x}"),
    };
    device.bytes().map(escape).collect()
}

fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('/');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).ok()
}
