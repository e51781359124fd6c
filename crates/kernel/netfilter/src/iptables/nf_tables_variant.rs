//! Translates iptables rules to and from nf_tables, in the encoding that `iptables-nft` uses. Addresses and interfaces
//! become native nf_tables expressions. Other matches and targets keep their xtables structures (`nft_compat`).

use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, KernelError, Protocol};
use netlink::{Attributes, read_text};
use nf_tables::wire::attributes::*;
use nf_tables::wire::{
    self, ESTABLISHED_RELATED, Expression, FIRST_REGISTER, Hook, HookPoint, IPS_DST_NAT, NETWORK_HEADER, Nft, Operator,
    Request, Selector, Step, Table, TableFamily, Verdict, be32, data_value, expressions, rule_comment, rule_handle,
};

use crate::iptables::change::{Change, ListedRule};
use crate::iptables::extensions::Extension;
use crate::iptables::rule::{Condition, Match, Rule, Target};

/// Returns the hook of a built-in iptables chain that cnm uses, or `None` for other chains. With `iptables-nft`, a
/// built-in chain exists only after its first use.
pub(crate) fn hook(table: &str, chain: &str) -> Option<Hook> {
    match (table, chain) {
        ("raw", "PREROUTING") => Some(Hook::RAW),
        ("nat", "PREROUTING") => Some(Hook::nat(HookPoint::Prerouting, -100)),
        ("nat", "OUTPUT") => Some(Hook::nat(HookPoint::Output, -100)),
        ("nat", "POSTROUTING") => Some(Hook::nat(HookPoint::Postrouting, 100)),
        ("filter", "FORWARD") => Some(Hook::FORWARD),
        _ => None,
    }
}

/// Returns the nf_tables table in which `iptables-nft` stores an iptables table.
pub(crate) const fn nft_table(family: Family, name: &'static str) -> Table {
    Table { family: if family.is_v6() { TableFamily::Ipv6 } else { TableFamily::Ipv4 }, name }
}

/// How a rule's matches are written to nf_tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As xtables structures, as `iptables-nft` does. nft(8) cannot save and load them unchanged.
    Xtables,
    /// As nft(8) does, for comments, marks, TTLs and conntrack states. iptables can read all but the states.
    Native,
}

impl Encoding {
    /// Returns the encoding that the host's own rules in the table `filter` suggest. If they match conntrack natively,
    /// nft(8) has written them, and iptables cannot read the table anyway.
    pub(crate) fn of_filter_table(nft: &mut Nft, family: Family) -> Result<Self, KernelError> {
        for chain in ["FORWARD", "INPUT"] {
            let find_conntrack =
                |rule: Attributes<'_>| expressions(rule).any(|(name, _)| name == b"ct\0").then_some(());
            if !nft.list_rules(nft_table(family, "filter"), Some(chain), find_conntrack)?.is_empty() {
                return Ok(Self::Native);
            }
        }
        Ok(Self::Xtables)
    }
}

/// Translates an iptables rule to nf_tables. Returns `None` if cnm cannot encode one of its options.
pub(crate) fn to_nft(rule: &Rule, family: Family, encoding: Encoding) -> Option<wire::Rule> {
    let mut nft_rule = wire::Rule::default();
    for (device, selector) in [(&rule.in_interface, Selector::IIFNAME), (&rule.out_interface, Selector::OIFNAME)] {
        if let Some(condition) = device {
            // Compare the terminating NUL, too. Otherwise the rule would match every interface name with this prefix.
            nft_rule = nft_rule.compare(selector, operator(condition), [condition.value.as_bytes(), &[0]].concat());
        }
    }
    if let Some(number) = rule.protocol {
        // Set the protocol twice. `l4proto` matches the packet's protocol. `declare_protocol` sets the rule's attribute
        // `NFTA_RULE_COMPAT`, in which xtables matches such as `-m tcp` look for the value of `-p`.
        nft_rule = nft_rule.l4proto(number).declare_protocol(number);
    }

    for (net, selector) in [(&rule.source, Selector::saddr(family)), (&rule.destination, Selector::daddr(family))] {
        if let Some(condition @ Condition { is_negated, value }) = net {
            // Two conditions cannot be translated:
            // - A subnet of the wrong IP family.
            // - A negated /0, as in `! -s 0.0.0.0/0`. In iptables, it matches no packet. The translated rule would
            //   match every packet, because `wire::Rule::address` adds no comparison for a /0.
            if Family::of(value.addr()) != family || (*is_negated && value.prefix_len() == 0) {
                return None;
            }
            nft_rule = nft_rule.address(selector, *value, operator(condition));
        }
    }

    for rule_match in &rule.matches {
        nft_rule = match (encoding, rule_match) {
            (Encoding::Native, Match::Comment(text)) => nft_rule.comment(text),
            (Encoding::Native, Match::OtherMark(mark)) => nft_rule.differs(Selector::MARK, mark.to_ne_bytes()),
            (Encoding::Native, Match::NotMaxTtl(_)) => nft_rule.differs(Selector::ttl(family), [u8::MAX]),
            (Encoding::Native, Match::Established) => nft_rule.established(),
            (Encoding::Native, Match::Redirected) => nft_rule.redirected(),
            _ => {
                let Extension { name, revision, data } = rule_match.to_kernel(rule.protocol)?;
                nft_rule.then([Expression::Xtables { is_target: false, name, revision: revision.into(), data }])
            }
        };
    }
    // `iptables-nft` gives every rule a counter.
    nft_rule = nft_rule.then([Expression::Counter]);
    Some(match &rule.target {
        None => nft_rule,
        Some(Target::Accept) => nft_rule.verdict(Verdict::Accept),
        Some(Target::Drop) => nft_rule.verdict(Verdict::Drop),
        Some(Target::Return) => nft_rule.verdict(Verdict::Return),
        Some(Target::Jump(chain)) => nft_rule.verdict(Verdict::Jump(chain.clone())),
        Some(Target::Goto(chain)) => nft_rule.verdict(Verdict::Goto(chain.clone())),
        Some(target) => {
            let Extension { name, revision, data } = target.to_kernel(family)?;
            nft_rule.then([Expression::Xtables { is_target: true, name, revision: revision.into(), data }])
        }
    })
}

const fn operator<T>(condition: &Condition<T>) -> Operator {
    if condition.is_negated { Operator::NotEqual } else { Operator::Equal }
}

/// Translates changes to the steps of a transaction. Fails if cnm cannot encode an option of a rule.
pub(crate) fn steps(
    nft: &mut Nft,
    family: Family,
    changes: &[Change],
    encoding: Encoding,
) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for change in changes {
        let table = nft_table(family, change.table());
        // Create a missing built-in chain before its first rule.
        if let Change::Append(name, chain, _) | Change::Insert(name, chain, _) = change
            && let Some(hook) = hook(name, chain)
        {
            let create = Step::AddChain(table, chain.clone(), Some(hook));
            if !steps.contains(&create) && !nft.ask(&[Request::Chain(table, chain)])?.replies[0].exists() {
                steps.extend([Step::AddTable(table, ""), create]);
            }
        }

        let translate = |rule| {
            let message = "it has an unknown option; this is a bug in cnm, please report it";
            let error = || KernelError::other("translate an iptables rule to nftables", message);
            to_nft(rule, family, encoding).ok_or_else(error)
        };
        match change {
            Change::CreateChain(_, chain) => {
                steps.extend([Step::AddTable(table, ""), Step::AddChain(table, chain.clone(), None)]);
            }
            Change::Flush(_, chain) => steps.push(Step::FlushChain(table, chain.clone())),
            Change::DeleteChain(_, chain) => steps.push(Step::DeleteChain(table, chain.clone())),
            Change::Append(_, chain, rule) => steps.push(Step::AddRule(table, chain.clone(), translate(rule)?)),
            Change::Insert(_, chain, rule) => steps.push(Step::InsertRule(table, chain.clone(), translate(rule)?)),
            Change::InsertAfter { previous, rule, .. } => {
                steps.push(Step::AddRuleAfter(table, previous.chain.clone(), previous.handle, translate(rule)?));
            }
            Change::Delete(_, listed) => steps.push(Step::DeleteRule(table, listed.chain.clone(), listed.handle)),
        }
    }
    Ok(steps)
}

/// Lists the rules for which `keep` returns true, in one chain or in the whole table. If `jump_targets` is not empty,
/// lists only jumps to these chains.
pub(crate) fn list_rules(
    nft: &mut Nft,
    table: Table,
    chain: Option<&str>,
    jump_targets: &[&str],
    keep: &dyn Fn(&Rule) -> bool,
) -> Result<Vec<ListedRule>, KernelError> {
    // nf_tables encodes a jump as an `immediate` expression at the end of the rule.
    let is_wanted_jump = |(name, data): (&[u8], Attributes<'_>)| {
        let verdict = (name == b"immediate\0").then(|| wire::verdict(data)).flatten();
        verdict.is_some_and(|verdict| verdict.chain().is_some_and(|chain| jump_targets.contains(&chain)))
    };
    let family = if table.family == TableFamily::Ipv6 { Family::V6 } else { Family::V4 };
    nft.list_rules(table, chain, |attributes| {
        // Skip unwanted rules before parsing them, because a chain may have thousands of rules.
        if !jump_targets.is_empty() && !expressions(attributes).last().is_some_and(is_wanted_jump) {
            return None;
        }

        let mut parser = Parser { family, loaded: None, mask: None, rule: Rule::default() };
        expressions(attributes).for_each(|(name, data)| parser.add(name, data));
        let comment = rule_comment(attributes);
        if !comment.is_empty() {
            parser.rule.matches.push(Match::Comment(comment));
        }
        let chain = attributes.find(NFTA_RULE_CHAIN).map(read_text)?;
        let handle = rule_handle(attributes)?;
        keep(&parser.rule).then_some(ListedRule { chain, handle, rule: parser.rule })
    })
}

/// Parses a rule expression by expression. nf_tables encodes a match as a load into a register, an optional mask, and a
/// comparison. The parser remembers the load and the mask until the comparison follows. A method returns `None` for an
/// expression that cnm does not understand, which then becomes `Match::Other`.
#[derive(Debug)]
struct Parser<'a> {
    family: Family,
    /// The packet field or metadata that the rule has last loaded into the first nf_tables register.
    loaded: Option<Selector>,
    /// The mask that a `bitwise` expression has applied to the loaded value, if any.
    mask: Option<&'a [u8]>,
    rule: Rule,
}

impl<'a> Parser<'a> {
    /// Parses the rule's next expression. `name` is the expression's type with a terminating NUL, such as `cmp\0`.
    fn add(&mut self, name: &[u8], data: Attributes<'a>) {
        let parsed = match name {
            b"meta\0" => {
                self.load(data.find(NFTA_META_DREG), data.find(NFTA_META_KEY).map(|key| Selector::Meta(be32(key))))
            }
            b"ct\0" => self.load(data.find(NFTA_CT_DREG), data.find(NFTA_CT_KEY).map(|key| Selector::Ct(be32(key)))),
            b"payload\0" => {
                let number = |kind| data.find(kind).map(be32);
                let payload = || {
                    let base = number(NFTA_PAYLOAD_BASE)?;
                    let offset = number(NFTA_PAYLOAD_OFFSET)?;
                    Some(Selector::Payload { base, offset, length: number(NFTA_PAYLOAD_LEN)? })
                };
                self.load(data.find(NFTA_PAYLOAD_DREG), payload())
            }
            b"bitwise\0" => self.set_mask(data),
            b"cmp\0" => self.compare(data),
            b"counter\0" => Some(()),
            b"immediate\0" => self.set_verdict(data),
            b"match\0" => parse_extension(data).map(|(name, revision, data)| {
                self.rule.matches.push(Match::from_kernel(name, revision, data, self.rule.protocol));
            }),
            b"target\0" => parse_extension(data).map(|(name, revision, data)| {
                self.rule.target = Some(Target::from_kernel(name, revision, data, self.family));
            }),
            _ => None,
        };
        if parsed.is_none() {
            self.rule.matches.push(Match::Other(read_text(name)));
        }
    }

    /// Remembers the field that an expression loads. Returns `None` unless the field goes into the first register.
    fn load(&mut self, register: Option<&[u8]>, selector: Option<Selector>) -> Option<()> {
        self.loaded = selector;
        self.mask = None;
        (selector.is_some() && register.map(be32) == Some(FIRST_REGISTER)).then_some(())
    }

    /// Reads the mask of a `bitwise` expression. Returns `None` if the expression also flips bits.
    fn set_mask(&mut self, data: Attributes<'a>) -> Option<()> {
        self.mask = Some(data_value(data, NFTA_BITWISE_MASK)?);
        data_value(data, NFTA_BITWISE_XOR)?.iter().all(|byte| *byte == 0).then_some(())
    }

    /// Combines a `cmp` expression with the preceding load and mask into an iptables match, and adds it to the rule.
    fn compare(&mut self, data: Attributes<'a>) -> Option<()> {
        let is_negated = match be32(data.find(NFTA_CMP_OP)?) {
            NFT_CMP_EQ => false,
            NFT_CMP_NEQ => true,
            _ => return None,
        };
        let bytes = data_value(data, NFTA_CMP_DATA)?;
        let mask = self.mask.take();
        let loaded = self.loaded.take()?;
        let family = self.family;
        let rule = &mut self.rule;
        // Ignore the length: a rule may load only the prefix of an address.
        let start_of = |selector| match selector {
            Selector::Payload { base, offset, .. } => Some((base, offset)),
            _ => None,
        };

        // Older versions of iptables encode `-p` as a load of the IP header's protocol field, not as `meta l4proto`.
        // The field is at offset 6 in the IPv6 header, and at offset 9 in the IPv4 header.
        let protocol_field =
            Selector::Payload { base: NETWORK_HEADER, offset: if family.is_v6() { 6 } else { 9 }, length: 1 };
        if loaded == Selector::MARK && !is_negated {
            let number = |bytes: &[u8]| Some(u32::from_ne_bytes(bytes.try_into().ok()?));
            rule.matches.push(Match::Mark(number(bytes)?, mask.map_or(Some(u32::MAX), number)?));
        } else if loaded == Selector::MARK && mask.is_none() {
            rule.matches.push(Match::OtherMark(u32::from_ne_bytes(bytes.try_into().ok()?)));
        } else if let Selector::Ct(_) = loaded {
            // Saving and restoring the ruleset with nft(8) turns iptables' `-m conntrack` into a native `ct state` or
            // `ct status` match. Such a match is encoded as `value & mask != 0`, so reject any other comparison.
            if !is_negated || bytes != [0; 4] {
                return None;
            }
            let bits = u32::from_ne_bytes(mask?.try_into().ok()?);
            rule.matches.push(match (loaded, bits) {
                (Selector::CT_STATE, ESTABLISHED_RELATED) => Match::Established,
                (Selector::CT_STATUS, IPS_DST_NAT) => Match::Redirected,
                _ => return None,
            });
        } else if start_of(loaded) == start_of(Selector::saddr(family)) {
            rule.source = Some(Condition { is_negated, value: parse_subnet(family, bytes, mask)? });
        } else if start_of(loaded) == start_of(Selector::daddr(family)) {
            rule.destination = Some(Condition { is_negated, value: parse_subnet(family, bytes, mask)? });
        } else if mask.is_some() {
            return None;
        } else if loaded == Selector::IIFNAME {
            rule.in_interface = Some(parse_interface(is_negated, bytes)?);
        } else if loaded == Selector::OIFNAME {
            rule.out_interface = Some(parse_interface(is_negated, bytes)?);
        } else if loaded == Selector::ttl(family) && is_negated && bytes == [u8::MAX] {
            rule.matches.push(Match::NotMaxTtl(family));
        } else if (loaded == Selector::L4PROTO || loaded == protocol_field) && !is_negated {
            rule.protocol = bytes.first().copied();
        } else if loaded == Selector::DPORT && !is_negated && rule.protocol.and_then(Protocol::of_number).is_some() {
            rule.matches.push(Match::DestinationPort(u16::from_be_bytes(bytes.try_into().ok()?)));
        } else {
            return None;
        }
        Some(())
    }

    fn set_verdict(&mut self, data: Attributes<'_>) -> Option<()> {
        self.rule.target = Some(match wire::verdict(data)? {
            Verdict::Accept => Target::Accept,
            Verdict::Drop => Target::Drop,
            Verdict::Return => Target::Return,
            Verdict::Jump(chain) => Target::Jump(chain),
            Verdict::Goto(chain) => Target::Goto(chain),
        });
        Some(())
    }
}

/// Returns the name, revision and data of a match or target.
fn parse_extension(data: Attributes<'_>) -> Option<(&[u8], u32, &[u8])> {
    // The attributes of a match (`NFTA_MATCH_*`) have the same numbers as the attributes of a target.
    let name = data.find(NFTA_TARGET_NAME)?.strip_suffix(&[0])?;
    Some((name, be32(data.find(NFTA_TARGET_REV)?), data.find(NFTA_TARGET_INFO)?))
}

/// Parses an interface name. Returns `None` for a wildcard like `cni+`, which has no terminating NUL.
fn parse_interface(is_negated: bool, bytes: &[u8]) -> Option<Condition<String>> {
    bytes.contains(&0).then(|| Condition { is_negated, value: read_text(bytes) })
}

/// Parses the subnet with which a rule compares a packet's address.
///
/// If the rule has no `mask`, it compares only the address's leading bytes, so the number of `bytes` gives the prefix
/// length. For example, `[10, 1]` means 10.1.0.0/16.
fn parse_subnet(family: Family, bytes: &[u8], mask: Option<&[u8]>) -> Option<IpNet> {
    let address = |bytes: &[u8]| {
        let mut octets = [0; 16];
        octets.get_mut(..bytes.len())?.copy_from_slice(bytes);
        let [a, b, c, d, ..] = octets;
        Some(if family.is_v6() { IpAddr::from(octets) } else { IpAddr::from([a, b, c, d]) })
    };
    match mask {
        Some(mask) => IpNet::with_netmask(address(bytes)?, address(mask)?).ok(),
        None => IpNet::new(address(bytes)?, u8::try_from(8 * bytes.len()).ok()?).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run_in_new_netns;

    #[test]
    fn only_rules_that_the_family_can_have_are_translated() {
        let can = |text: &str, family| to_nft(&Rule::parse(text), family, Encoding::Xtables).is_some();
        assert!(can("-s 10.0.0.0/8 -j ACCEPT", Family::V4) && !can("-s 10.0.0.0/8 -j ACCEPT", Family::V6));
        assert!(can("-d fd00::/8 -j ACCEPT", Family::V6) && !can("-d fd00::/8 -j ACCEPT", Family::V4));
        // The first matches every packet, the second none.
        assert!(can("-s 0.0.0.0/0 -j ACCEPT", Family::V4) && !can("! -s 0.0.0.0/0 -j ACCEPT", Family::V4));
    }

    /// If the negation were ignored, a rule for all ports except 80 would count as a rule for port 80.
    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_negated_matches_of_iptables_are_read_as_unknown() {
        const RULES: [(&str, bool); 8] = [
            ("-p tcp -m tcp --dport 80", true),
            ("-p tcp -m tcp ! --dport 80", false),
            ("-p udp", true),
            ("! -p udp", false),
            ("-m mark --mark 0x1", true),
            ("-m mark ! --mark 0x1/0x1", false),
            ("! -i cni0 ! -o cni0 ! -s 10.0.0.0/8", true),
            ("-i cni+", false),
        ];
        run_in_new_netns(|| {
            for (rule, _) in RULES {
                let rule = format!("iptables-nft -A FORWARD {rule} -j ACCEPT");
                #[expect(clippy::disallowed_methods, reason = "iptables writes the rules that the test reads")]
                let status = std::process::Command::new("sh").args(["-c", &rule]).status().unwrap();
                assert!(status.success(), "{rule}");
            }
            let table = nft_table(Family::V4, "filter");
            let listed = list_rules(&mut Nft::open(&[]).unwrap().0, table, Some("FORWARD"), &[], &|_| true).unwrap();
            for (listed, (text, is_known)) in listed.iter().zip(RULES) {
                let has_unknown = listed.rule.matches.iter().any(|one| matches!(one, Match::Other(_)));
                assert_eq!(has_unknown, !is_known, "{text}: {:?}", listed.rule);
            }
            assert_eq!(listed.len(), RULES.len());
        });
    }

    /// Old versions load the protocol from the header, and new ones compare the port without an extension.
    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_rules_of_other_versions_of_iptables_are_read() {
        run_in_new_netns(|| {
            let table = nft_table(Family::V4, "filter");
            let chain = "FORWARD".to_owned();
            let protocol = Selector::Payload { base: NETWORK_HEADER, offset: 9, length: 1 };
            let port = wire::Rule::default().is(protocol, [6]).is(Selector::DPORT, 80u16.to_be_bytes());
            let second_register = wire::Rule::default().then([Expression::Load(Selector::MARK, FIRST_REGISTER + 1)]);
            let mut nft = Nft::open(&[]).unwrap().0;
            nft.commit(&[
                Step::AddTable(table, ""),
                Step::AddChain(table, chain.clone(), None),
                Step::AddRule(table, chain.clone(), port),
                Step::AddRule(table, chain.clone(), second_register),
            ])
            .unwrap();
            let listed = list_rules(&mut nft, table, Some(&chain), &[], &|_| true).unwrap();
            assert_eq!(listed[0].rule, Rule::parse("-p tcp -m tcp --dport 80"));
            assert_eq!(listed[1].rule.matches, [Match::Other("meta".into())]);
        });
    }
}
