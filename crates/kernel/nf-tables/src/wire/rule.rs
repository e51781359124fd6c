//! A builder for nftables rules. Its methods are chained in the order in which nft(8) writes the parts of a rule. It
//! produces the same expressions as nft(8), so `nft list` shows cnm's rules as a person would write them.
//!
//! Most methods are documented with the nft(8) syntax that they append.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, Protocol};
use netlink::Batch;

use crate::wire::attributes::*;
use crate::wire::expression::{Expression, FIRST_REGISTER, Operator, REPLY, SetOperation, nfproto, register};
use crate::wire::object::{Verdict, comment_data};
use crate::wire::selector::{NETWORK_HEADER, Selector};
use crate::wire::set::{Key, Set, Value, octets};

// The flags of a TCP header.
const SYN: u8 = 2;
const RST: u8 = 4;

/// An nftables rule to send to the kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    expressions: Vec<Expression>,
    /// The rule's comment, which `nft list` shows. It says why the rule exists, in at most 128 bytes. Empty if the rule
    /// has no comment.
    pub comment: String,
    /// The transport protocol (`-p` in iptables).
    protocol: Option<u8>,
}

impl Rule {
    pub fn then(mut self, expressions: impl IntoIterator<Item = Expression>) -> Self {
        self.expressions.extend(expressions);
        self
    }

    /// Declares the rule's transport protocol (`NFTA_RULE_COMPAT`), like `-p` in iptables. The kernel needs this
    /// declaration if the rule uses an iptables match or target.
    pub fn declare_protocol(self, number: u8) -> Self {
        Self { protocol: Some(number), ..self }
    }

    pub fn comment(self, comment: &str) -> Self {
        Self { comment: comment.to_owned(), ..self }
    }

    /// Compares the packet property `selector` with `bytes`. Depending on `operator`, the rule matches if they are
    /// equal or if they differ.
    pub fn compare(self, selector: Selector, operator: Operator, bytes: Vec<u8>) -> Self {
        self.then([Expression::Load(selector, FIRST_REGISTER), Expression::Compare { operator, bytes }])
    }

    /// Matches if the packet property `selector` equals `bytes`, as in `meta l4proto 6`.
    pub fn is(self, selector: Selector, bytes: impl Into<Vec<u8>>) -> Self {
        self.compare(selector, Operator::Equal, bytes.into())
    }

    /// Like [`Rule::compare`], but compares only the bits that are set in `mask`, as in `tcp flags & rst == rst`.
    pub fn compare_masked(self, selector: Selector, mask: Vec<u8>, operator: Operator, bytes: Vec<u8>) -> Self {
        let load = Expression::Load(selector, FIRST_REGISTER);
        self.then([load, Expression::Mask(mask), Expression::Compare { operator, bytes }])
    }

    /// `<selector> & <mask> != 0`, which nft(8) writes as `ct state established,related`, for example.
    fn has_any_bit(self, selector: Selector, mask: Vec<u8>) -> Self {
        let zero = vec![0; mask.len()];
        self.compare_masked(selector, mask, Operator::NotEqual, zero)
    }

    /// `<selector> & <mask> == <mask>`.
    pub fn has_all_bits(self, selector: Selector, mask: Vec<u8>) -> Self {
        self.compare_masked(selector, mask.clone(), Operator::Equal, mask)
    }

    /// `meta nfproto ipv4` or `ipv6`.
    pub fn family(self, family: Family) -> Self {
        self.is(Selector::NFPROTO, [nfproto(family)])
    }

    /// `meta l4proto <number>`.
    pub fn l4proto(self, number: u8) -> Self {
        self.is(Selector::L4PROTO, [number])
    }

    /// `meta l4proto icmp` or `ipv6-icmp`.
    pub fn icmp(self, family: Family) -> Self {
        const IPPROTO_ICMP: u8 = 1;
        const IPPROTO_ICMPV6: u8 = 58;
        self.l4proto(if family.is_v6() { IPPROTO_ICMPV6 } else { IPPROTO_ICMP })
    }

    /// Matches if the packet property `selector` differs from `bytes`, as in `meta l4proto != 6`.
    pub fn differs(self, selector: Selector, bytes: impl Into<Vec<u8>>) -> Self {
        self.compare(selector, Operator::NotEqual, bytes.into())
    }

    /// Matches a source or destination port, for example `udp dport <port>`.
    pub fn port(self, protocol: Protocol, selector: Selector, port: u16) -> Self {
        self.l4proto(protocol.number()).is(selector, port.to_be_bytes())
    }

    /// Changes a field of a header. `checksum` is the offset of that header's checksum.
    pub fn set(self, field: Selector, bytes: impl Into<Vec<u8>>, checksum: Option<u32>) -> Self {
        self.then([Expression::Immediate(bytes.into()), Expression::SetPayload { field, checksum }])
    }

    /// Rewrites a source or destination port, for example `udp dport set <port>`.
    pub fn set_port(self, protocol: Protocol, field: Selector, port: u16) -> Self {
        const UDP_CHECKSUM_OFFSET: u32 = 6;
        const TCP_CHECKSUM_OFFSET: u32 = 16;
        let checksum = if protocol == Protocol::Udp { UDP_CHECKSUM_OFFSET } else { TCP_CHECKSUM_OFFSET };
        self.set(field, port.to_be_bytes(), Some(checksum))
    }

    /// Rewrites a source or destination address, for example `ip daddr set <address>`.
    pub fn set_address(self, field: Selector, address: IpAddr) -> Self {
        self.set(field, octets(address), address.is_ipv4().then_some(IPV4_CHECKSUM_OFFSET))
    }

    /// `ip ttl set 255` or `ip6 hoplimit set 255`.
    pub fn maximize_ttl(self, family: Family) -> Self {
        if family.is_v6() {
            return self.set(Selector::ttl(family), [u8::MAX], None);
        }
        // The checksum is updated by 16-bit words, so rewrite the TTL together with the protocol.
        let field = Selector::Payload { base: NETWORK_HEADER, offset: 8, length: 2 };
        let write = Expression::SetPayload { field, checksum: Some(IPV4_CHECKSUM_OFFSET) };
        self.then([Expression::Load(field, FIRST_REGISTER), Expression::SetBits(vec![u8::MAX, 0]), write])
    }

    /// `iifname != "<device>"`.
    pub fn not_iifname(self, device: &str) -> Self {
        self.differs(Selector::IIFNAME, Key::default().ifname(device).into_bytes())
    }

    /// `iifname "<device>"`.
    pub fn iifname(self, device: &str) -> Self {
        self.is(Selector::IIFNAME, Key::default().ifname(device).into_bytes())
    }

    /// `oifname "<device>"`.
    pub fn oifname(self, device: &str) -> Self {
        self.is(Selector::OIFNAME, Key::default().ifname(device).into_bytes())
    }

    /// `ip saddr <net>` or `ip6 saddr <net>` in a table of the family inet.
    pub fn saddr(self, net: IpNet) -> Self {
        let family = Family::of(net.addr());
        self.family(family).address(Selector::saddr(family), net, Operator::Equal)
    }

    /// `ip daddr <net>` or `ip6 daddr <net>` in a table of the family inet.
    pub fn daddr(self, net: IpNet) -> Self {
        let family = Family::of(net.addr());
        self.family(family).address(Selector::daddr(family), net, Operator::Equal)
    }

    /// Matches if the packet's address (`selector`) is inside `net`. With [`Operator::NotEqual`], matches if the
    /// address is outside `net`. If `net` has the prefix length 0, no condition is added, whatever the operator.
    pub fn address(self, selector: Selector, net: IpNet, operator: Operator) -> Self {
        let address = octets(net.network());
        let length = usize::from(net.prefix_len());
        match selector {
            _ if length == 0 => self,
            // If the prefix length is a multiple of 8, nft(8) loads only the bytes of the prefix and needs no mask.
            // A /24 is faster with the mask, because the kernel loads only 1, 2 or 4 bytes inline.
            Selector::Payload { base, offset, .. } if length.is_multiple_of(8) && length != 24 => {
                let prefix = Selector::Payload { base, offset, length: (length / 8) as u32 };
                self.compare(prefix, operator, address[..length / 8].to_vec())
            }
            selector => self.compare_masked(selector, octets(net.netmask()), operator, address),
        }
    }

    /// Compares the last 32 bits of the prefix `net` that are not all zero, as in `@nh,96,32 & 0xffffff00 ==
    /// 0xa010200`.
    ///
    /// The kernel does that inline, several times as fast as the `meta nfproto` that must precede [`Self::address`] in
    /// a table of the family inet. So a rule that begins like this is cheap for the packets of other subnets.
    pub fn address_word(self, address: Selector, net: IpNet) -> Self {
        let Selector::Payload { base, offset, .. } = address else { return self };
        let bytes = octets(net.network());
        let Some(index) = bytes.chunks(4).rposition(|word| word != [0; 4]) else { return self };

        let range = 4 * index..4 * index + 4;
        let word = Selector::Payload { base, offset: offset + range.start as u32, length: 4 };
        match &octets(net.netmask())[range.clone()] {
            [.., u8::MAX] => self.is(word, &bytes[range]),
            mask => self.compare_masked(word, mask.to_vec(), Operator::Equal, bytes[range].to_vec()),
        }
    }

    /// Matches if the concatenation of the packet properties `selectors` is in `set`, as in
    /// `ip daddr . tcp dport @<set>`. If `set` is a verdict map, applies the verdict of the matching element
    /// (`vmap @<map>`).
    pub fn lookup(self, selectors: &[Selector], set: &'static Set) -> Self {
        self.load_key(selectors, set).then([Expression::Lookup(set)])
    }

    /// `<key> != @<set> add @<set> { <key> }`: matches the first packet with a given key. Further packets with that key
    /// do not match until the key expires from the set.
    pub fn once_per_key(self, selectors: &[Selector], set: &'static Set) -> Self {
        self.not_in(selectors, set).change_set(SetOperation::Add, selectors, set)
    }

    /// Changes a dynamic set, as in `update @<set> { ip daddr . tcp dport }`.
    pub fn change_set(self, operation: SetOperation, selectors: &[Selector], set: &'static Set) -> Self {
        self.load_key(selectors, set).then([Expression::ChangeSet(operation, set)])
    }

    /// Matches if the concatenation of the packet properties `selectors` is not in `set`, as in
    /// `ip daddr . tcp dport != @<set>`.
    pub fn not_in(self, selectors: &[Selector], set: &'static Set) -> Self {
        self.load_key(selectors, set).then([Expression::NotIn(set)])
    }

    /// Appends the expressions that build the key for a look-up in `set`. They load the packet's `selectors` into
    /// consecutive registers, beginning with the first register.
    pub fn load_key(mut self, selectors: &[Selector], set: &Set) -> Self {
        let mut offset = 0;
        for (selector, part) in selectors.iter().zip(set.key) {
            self.expressions.push(Expression::Load(*selector, register(offset)));
            offset += part.length();
        }
        self
    }

    /// `ct state established,related`.
    pub fn established(self) -> Self {
        self.has_any_bit(Selector::CT_STATE, ESTABLISHED_RELATED.to_ne_bytes().to_vec())
    }

    /// `ct state invalid,new,untracked`.
    pub fn not_established(self) -> Self {
        const INVALID_NEW_UNTRACKED: u32 = 1 | 8 | 64;
        self.has_any_bit(Selector::CT_STATE, INVALID_NEW_UNTRACKED.to_ne_bytes().to_vec())
    }

    /// `ct state new`.
    pub fn new_connection(self) -> Self {
        const NEW: u32 = 8;
        self.has_any_bit(Selector::CT_STATE, NEW.to_ne_bytes().to_vec())
    }

    /// `ct state related`.
    pub fn related(self) -> Self {
        const RELATED: u32 = 4;
        self.has_any_bit(Selector::CT_STATE, RELATED.to_ne_bytes().to_vec())
    }

    /// `ct direction reply`.
    pub fn reply(self) -> Self {
        self.is(Selector::CT_DIRECTION, [REPLY])
    }

    /// `ct direction original`.
    pub fn original(self) -> Self {
        self.differs(Selector::CT_DIRECTION, [REPLY])
    }

    /// Matches the first segments of a TCP connection that conntrack has picked up after its handshake:
    /// `tcp flags & (syn | rst) == 0 ct status & assured == 0`.
    pub fn without_handshake(self) -> Self {
        const IPS_ASSURED: u32 = 1 << 2;
        self.l4proto(Protocol::Tcp.number())
            .compare_masked(Selector::TCP_FLAGS, vec![SYN | RST], Operator::Equal, vec![0])
            .compare_masked(Selector::CT_STATUS, IPS_ASSURED.to_ne_bytes().to_vec(), Operator::Equal, vec![0; 4])
    }

    /// `ct state invalid`.
    pub fn invalid(self) -> Self {
        const INVALID: u32 = 1;
        self.has_any_bit(Selector::CT_STATE, INVALID.to_ne_bytes().to_vec())
    }

    /// `ct status snat,dnat`.
    pub fn translated(self) -> Self {
        const IPS_SRC_NAT: u32 = 1 << 4;
        self.has_any_bit(Selector::CT_STATUS, (IPS_SRC_NAT | IPS_DST_NAT).to_ne_bytes().to_vec())
    }

    /// `ct status dnat`: the connection was redirected.
    pub fn redirected(self) -> Self {
        self.has_any_bit(Selector::CT_STATUS, IPS_DST_NAT.to_ne_bytes().to_vec())
    }

    /// `ct status ! dnat`.
    pub fn not_redirected(self) -> Self {
        self.compare_masked(Selector::CT_STATUS, IPS_DST_NAT.to_ne_bytes().to_vec(), Operator::Equal, vec![0; 4])
    }

    /// Matches a server's response to a SYN, and its later resets: `tcp flags & (syn | rst) != 0 ct direction reply`.
    pub fn syn_or_reset_of_server(self) -> Self {
        let segment = self.l4proto(Protocol::Tcp.number()).has_any_bit(Selector::TCP_FLAGS, vec![SYN | RST]);
        segment.reply()
    }

    /// `tcp flags & syn == syn`.
    pub fn syn(self) -> Self {
        self.l4proto(Protocol::Tcp.number()).has_all_bits(Selector::TCP_FLAGS, vec![SYN])
    }

    /// Matches the TCP reset that a server sends to refuse a connection:
    /// `tcp flags & rst == rst ct direction reply ct status dying`.
    ///
    /// The status `dying` distinguishes a refusal from other resets. If the server's first reply is a reset, conntrack
    /// deletes the connection at once, which sets that status. After a reset in an established connection, conntrack
    /// keeps the connection for a while, so the rule does not match.
    pub fn refusal(self) -> Self {
        const IPS_DYING: u32 = 1 << 9;
        let reset = self.l4proto(Protocol::Tcp.number()).has_all_bits(Selector::TCP_FLAGS, vec![RST]);
        reset.reply().has_any_bit(Selector::CT_STATUS, IPS_DYING.to_ne_bytes().to_vec())
    }

    /// `ct label <bit>`.
    pub fn has_label(self, bit: u8) -> Self {
        self.has_any_bit(Selector::CT_LABEL, label(bit))
    }

    /// `ct label set <bit>`.
    pub fn set_label(self, bit: u8) -> Self {
        self.then([Expression::Immediate(label(bit)), Expression::SetLabels])
    }

    /// `fib daddr type local`: the destination is an address of the host.
    pub fn daddr_local(self) -> Self {
        self.address_type(DADDR, Operator::Equal)
    }

    /// `fib saddr type local`.
    pub fn saddr_local(self) -> Self {
        self.address_type(SADDR, Operator::Equal)
    }

    /// `fib saddr type != local`.
    pub fn saddr_not_local(self) -> Self {
        self.address_type(SADDR, Operator::NotEqual)
    }

    /// `fib saddr type local` or `fib daddr type local`, depending on `flags`. [`Operator::NotEqual`] negates the
    /// match.
    fn address_type(self, flags: u32, operator: Operator) -> Self {
        const ADDRTYPE: u32 = 3;
        const RTN_LOCAL: u32 = 2;
        self.fib(ADDRTYPE, flags, operator, RTN_LOCAL)
    }

    /// `fib saddr . iif oif exists`: the route to the source leads through the interface by which the packet came.
    pub fn by_reverse_path(self) -> Self {
        self.route_by_incoming_interface(SADDR, Route::Exists)
    }

    /// `fib saddr . iif oif missing`: no route to the source leads through the interface by which the packet came.
    pub fn not_by_reverse_path(self) -> Self {
        self.route_by_incoming_interface(SADDR, Route::Missing)
    }

    /// `fib daddr . iif oif exists`: the route to the destination leads through the interface by which the packet came.
    pub fn by_incoming_interface(self) -> Self {
        self.route_by_incoming_interface(DADDR, Route::Exists)
    }

    fn route_by_incoming_interface(self, address: u32, route: Route) -> Self {
        const NFT_FIB_RESULT_OIF: u32 = 1;
        const NFTA_FIB_F_IIF: u32 = 8;
        const NFTA_FIB_F_PRESENT: u32 = 32;
        self.fib(NFT_FIB_RESULT_OIF, address | NFTA_FIB_F_IIF | NFTA_FIB_F_PRESENT, Operator::Equal, route as u32)
    }

    /// Appends a `fib` expression, which looks up a route. `result` selects the route's property that is compared with
    /// `expected`.
    fn fib(self, result: u32, flags: u32, operator: Operator, expected: u32) -> Self {
        let bytes = expected.to_ne_bytes().to_vec();
        self.then([Expression::Fib { result, flags }, Expression::Compare { operator, bytes }])
    }

    pub fn verdict(self, verdict: Verdict) -> Self {
        self.then([Expression::Verdict(verdict)])
    }

    /// Whether the rule ends with a look-up in a verdict map.
    pub fn has_verdict_map(&self) -> bool {
        matches!(self.expressions.last(), Some(Expression::Lookup(set)) if set.value == Value::Verdict)
    }

    /// Returns the chain to which the rule jumps.
    pub fn target(&self) -> Option<&str> {
        self.last_verdict()?.chain()
    }

    /// Returns the verdict at the end of the rule.
    pub fn last_verdict(&self) -> Option<&Verdict> {
        if let Some(Expression::Verdict(verdict)) = self.expressions.last() { Some(verdict) } else { None }
    }

    /// Writes the attributes of `NFT_MSG_NEWRULE` that follow the table and the chain.
    pub(super) fn write(&self, batch: &mut Batch) {
        batch.nest(NFTA_RULE_EXPRESSIONS, |list| {
            for expression in &self.expressions {
                list.nest(NFTA_LIST_ELEM, |item| {
                    item.text(NFTA_EXPR_NAME, expression.name());
                    item.nest(NFTA_EXPR_DATA, |data| expression.write(data));
                });
            }
        });
        if let Some(number) = self.protocol {
            batch.nest(NFTA_RULE_COMPAT, |compat| {
                compat.be32(NFTA_RULE_COMPAT_PROTO, number.into());
                compat.be32(NFTA_RULE_COMPAT_FLAGS, 0);
            });
        }
        if !self.comment.is_empty() {
            batch.attribute(NFTA_RULE_USERDATA, &comment_data(&self.comment));
        }
    }
}

/// The result of a route look-up with `NFTA_FIB_F_PRESENT`.
enum Route {
    Missing = 0,
    Exists = 1,
}

/// The bit of `ct status` that is set if DNAT has changed the connection's destination.
pub const IPS_DST_NAT: u32 = 1 << 5;
/// The bits of `ct state established,related`.
pub const ESTABLISHED_RELATED: u32 = 2 | 4;

/// The offset of the checksum in the IPv4 header.
const IPV4_CHECKSUM_OFFSET: u32 = 10;

/// `NFTA_FIB_F_SADDR`: makes a `fib` expression look up the packet's source address.
const SADDR: u32 = 1;
/// `NFTA_FIB_F_DADDR`: makes a `fib` expression look up the packet's destination address.
const DADDR: u32 = 2;

/// Returns the 128-bit mask of conntrack labels with only `bit` set, as two words in host byte order.
pub fn label(bit: u8) -> Vec<u8> {
    let mut words = [0u64; 2];
    words[usize::from(bit) / 64] = 1 << (bit % 64);
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

#[cfg(test)]
mod tests;
