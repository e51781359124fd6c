//! Encodes and decodes iptables matches and targets (*extensions*) as the kernel's C structures
//! (`linux/netfilter/xt_*.h`). `iptables-nft` embeds these structures in nf_tables rules.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use model::{Family, Protocol};
use netlink::read_ip;
use nf_tables::wire::octets;

use crate::iptables::rule::{Match, Target};

/// The offsets of fields, in bytes from the start of their C structure.
mod offset {
    /// `dpts` of `struct xt_tcp` and `struct xt_udp`.
    pub(super) const DESTINATION_PORTS: usize = 4;
    /// `match_flags` of `struct xt_conntrack_mtinfo3`.
    pub(super) const MATCH_FLAGS: usize = 146;
    /// `state_mask` of `struct xt_conntrack_mtinfo3`.
    pub(super) const STATE_MASK: usize = 150;
    /// `dst_min` of `struct xt_iprange_mtinfo`.
    pub(super) const DST_MIN: usize = 32;
    /// `dst_max` of `struct xt_iprange_mtinfo`.
    pub(super) const DST_MAX: usize = 48;
    /// `min_addr` of `struct nf_nat_range` and `struct nf_nat_range2`.
    pub(super) const MIN_ADDR: usize = 4;
    /// `max_addr` of `struct nf_nat_range` and `struct nf_nat_range2`.
    pub(super) const MAX_ADDR: usize = 20;
    /// `min_proto` of `struct nf_nat_range2`: the first port.
    pub(super) const MIN_PROTO: usize = 36;
    /// `max_proto` of `struct nf_nat_range2`: the last port.
    pub(super) const MAX_PROTO: usize = 38;
    /// `range[0].min_ip` of `struct nf_nat_ipv4_multi_range_compat`.
    pub(super) const MIN_IP: usize = 8;
    /// `range[0].max_ip` of `struct nf_nat_ipv4_multi_range_compat`.
    pub(super) const MAX_IP: usize = 12;
}

/// An iptables match or target in the form that the kernel takes: a name, such as `conntrack`, and a C structure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Extension {
    pub(crate) name: &'static str,
    /// The version of the C structure in `data`. cnm uses one fixed version of each structure, because iptables has not
    /// changed these versions for at least ten years.
    pub(crate) revision: u8,
    pub(crate) data: Vec<u8>,
}

impl Extension {
    /// Returns a structure of `length` bytes that has `values` at their offsets, and zeros elsewhere.
    fn new(name: &'static str, revision: u8, length: usize, values: &[(usize, &[u8])]) -> Self {
        let mut data = vec![0; length];
        for (offset, value) in values {
            data[*offset..offset + value.len()].copy_from_slice(value);
        }
        Self { name, revision, data }
    }

    /// Whether this extension equals an iptables match or target that was read from the kernel. `data` is the C
    /// structure from the kernel, and may lack the padding bytes at its end.
    fn equals(&self, name: &[u8], revision: u32, data: &[u8]) -> bool {
        // xtables pads each structure to a multiple of this many bytes.
        const ALIGNMENT: usize = 8;
        let length = self.data.len().min(data.len());
        self.name.as_bytes() == name
            && u32::from(self.revision) == revision
            && self.data.len() - length < ALIGNMENT
            && self.data[..length] == data[..length]
    }
}

fn u16_at(data: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(data.get(offset..offset + 2)?.try_into().ok()?))
}

fn u32_at(data: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(data.get(offset..offset + 4)?.try_into().ok()?))
}

fn address_at(data: &[u8], offset: usize, family: Family) -> Option<IpAddr> {
    let length = if family.is_v6() { 16 } else { 4 };
    read_ip(data.get(offset..offset + length)?)
}

/// Encodes the iptables match `--dport PORT` for TCP, UDP or SCTP. Returns `None` for any other protocol.
fn destination_port(protocol: u8, port: u16) -> Option<Extension> {
    let port_range = [port.to_ne_bytes(), port.to_ne_bytes()].concat();
    let all_ports = [0u16.to_ne_bytes(), u16::MAX.to_ne_bytes()].concat();
    Some(match Protocol::of_number(protocol)? {
        // The TCP and UDP structures begin with the range of source ports, followed by the range of destination ports.
        Protocol::Tcp => Extension::new("tcp", 0, 16, &[(0, &all_ports), (offset::DESTINATION_PORTS, &port_range)]),
        Protocol::Udp => Extension::new("udp", 0, 16, &[(0, &all_ports), (offset::DESTINATION_PORTS, &port_range)]),
        Protocol::Sctp => {
            // `struct xt_sctp_info` gets these values:
            // - Offset 0: the range of destination ports.
            // - Offsets 268 to 277: the chunk types of the four `flag_info` entries. These entries are unused here, and
            //   iptables sets the chunk type of an unused entry to 0xff.
            // - Offset 284: the flag `XT_SCTP_DEST_PORTS` (2), which enables the port range.
            let flags = 2u32.to_ne_bytes();
            let none = [0xff];
            let values: [(usize, &[u8]); 6] =
                [(0, &port_range), (268, &none), (271, &none), (274, &none), (277, &none), (284, &flags)];
            Extension::new("sctp", 0, 296, &values)
        }
    })
}

/// Returns a `conntrack` match for the connection states in the bit mask `states`.
fn connection_state(states: u16) -> Extension {
    const XT_CONNTRACK_STATE: u16 = 1;
    let flags = XT_CONNTRACK_STATE.to_ne_bytes();
    Extension::new("conntrack", 3, 168, &[(offset::MATCH_FLAGS, &flags), (offset::STATE_MASK, &states.to_ne_bytes())])
}

/// The bit mask for `--ctstate RELATED,ESTABLISHED` in a `conntrack` match.
const ESTABLISHED: u16 = 1 << 1 | 1 << 2;
/// The bit mask for `--ctstate DNAT` in a `conntrack` match (`XT_CONNTRACK_STATE_DNAT`).
const DNAT: u16 = 1 << 7;

impl Match {
    /// Encodes the match as the kernel's C structure. `protocol` is the IP protocol number of the match's rule.
    ///
    /// Returns `None` for [`Match::Other`], and for a port match that iptables cannot express.
    pub(super) fn to_kernel(&self, protocol: Option<u8>) -> Option<Extension> {
        Some(match self {
            Self::Comment(text) => {
                // The structure is a NUL-terminated string in 256 bytes, so cut the text after 255 bytes.
                Extension::new("comment", 0, 256, &[(0, text.as_bytes().get(..255).unwrap_or(text.as_bytes()))])
            }
            Self::DestinationPort(port) => destination_port(protocol?, *port)?,
            Self::DestinationPorts(ports) => {
                // A `multiport` match holds at most 15 ports (`XT_MULTI_PORTS`).
                let count = u8::try_from(ports.len()).ok().filter(|count| (1..=15).contains(count))?;
                let ports: Vec<u8> = ports.iter().flat_map(|port| port.to_ne_bytes()).collect();
                // The fields are the mode (1 is `XT_MULTIPORT_DESTINATION`), the number of ports, and the ports.
                Extension::new("multiport", 1, 48, &[(0, &[1, count]), (2, &ports)])
            }
            Self::Mark(value, mask) => {
                Extension::new("mark", 1, 16, &[(0, &value.to_ne_bytes()), (4, &mask.to_ne_bytes())])
            }
            // The third field of `struct xt_mark_mtinfo1` inverts the match.
            Self::OtherMark(value) => {
                Extension::new("mark", 1, 16, &[(0, &value.to_ne_bytes()), (4, &[0xff; 4]), (8, &[1])])
            }
            // `struct ipt_ttl_info` and `struct ip6t_hl_info` have the mode (1 is "not equal") and the TTL.
            Self::NotMaxTtl(family) => {
                Extension::new(if family.is_v6() { "hl" } else { "ttl" }, 0, 8, &[(0, &[1, 255])])
            }
            // `--dst-type LOCAL`: the field `dest` of `struct xt_addrtype_info_v1` is `1 << RTN_LOCAL`.
            Self::LocalDestination => Extension::new("addrtype", 1, 8, &[(2, &4u16.to_ne_bytes())]),
            Self::DestinationRange(first, last) => {
                // `struct xt_iprange_mtinfo` has the source range (unused here), the first and last destination
                // address, and the flags (2 is `IPRANGE_DST`).
                Extension::new(
                    "iprange",
                    1,
                    72,
                    &[(offset::DST_MIN, &first.octets()), (offset::DST_MAX, &last.octets()), (64, &[2])],
                )
            }
            Self::Established => connection_state(ESTABLISHED),
            Self::Redirected => connection_state(DNAT),
            Self::Other(_) => return None,
        })
    }

    /// Decodes an iptables match that was read from the kernel.
    ///
    /// Only the fields that cnm uses are decoded. To detect any further options, the result is encoded again and
    /// compared with `data`. If the bytes differ, or the match is unknown, the function returns [`Match::Other`]. A
    /// `comment` match is decoded without this check.
    pub(super) fn from_kernel(name: &[u8], revision: u32, data: &[u8], protocol: Option<u8>) -> Self {
        let parse = || {
            Some(match name {
                b"comment" => {
                    let text = data.split(|byte| *byte == 0).next().unwrap_or_default();
                    return Some(Self::Comment(String::from_utf8_lossy(text).into_owned()));
                }
                b"tcp" | b"udp" => Self::DestinationPort(u16_at(data, offset::DESTINATION_PORTS)?),
                b"sctp" => Self::DestinationPort(u16_at(data, 0)?),
                b"multiport" => {
                    let ports = (0..usize::from(*data.get(1)?)).map(|index| u16_at(data, 2 + 2 * index));
                    Self::DestinationPorts(ports.collect::<Option<_>>()?)
                }
                b"mark" if data.get(8) == Some(&1) => Self::OtherMark(u32_at(data, 0)?),
                b"mark" => Self::Mark(u32_at(data, 0)?, u32_at(data, 4)?),
                b"ttl" => Self::NotMaxTtl(Family::V4),
                b"hl" => Self::NotMaxTtl(Family::V6),
                b"addrtype" => Self::LocalDestination,
                b"iprange" => {
                    let address = |at: usize| Some(Ipv4Addr::from(<[u8; 4]>::try_from(data.get(at..at + 4)?).ok()?));
                    Self::DestinationRange(address(offset::DST_MIN)?, address(offset::DST_MAX)?)
                }
                b"conntrack" if u16_at(data, offset::STATE_MASK)? == DNAT => Self::Redirected,
                b"conntrack" => Self::Established,
                _ => return None,
            })
        };
        let is_same = |decoded: &Self| {
            decoded.to_kernel(protocol).is_some_and(|extension| extension.equals(name, revision, data))
        };
        let parsed = parse().filter(|decoded| matches!(decoded, Self::Comment(_)) || is_same(decoded));
        parsed.unwrap_or_else(|| Self::Other(String::from_utf8_lossy(name).into_owned()))
    }
}

impl Target {
    /// Encodes the target as the kernel's C structure.
    ///
    /// Returns `None` for [`Target::Other`]. Also returns `None` for verdicts such as `ACCEPT` or a jump, because
    /// nf_tables expresses them itself, without an iptables extension.
    pub(super) fn to_kernel(&self, family: Family) -> Option<Extension> {
        Some(match self {
            // `MASQUERADE` takes a range of addresses and ports, which is all zeros here. For IPv4, the range is
            // preceded by the number of ranges, which is 1.
            Self::Masquerade if family.is_v6() => Extension::new("MASQUERADE", 0, 40, &[]),
            Self::Masquerade => Extension::new("MASQUERADE", 0, 24, &[(0, &1u32.to_ne_bytes())]),
            // For IPv4, `SNAT` takes the number of address ranges (1), the flags (1 is `NF_NAT_RANGE_MAP_IPS`), and the
            // range's first and last address. The IPv6 structure below has the same fields, except for the number of
            // ranges.
            Self::Snat(source) => {
                let one = 1u32.to_ne_bytes();
                let address = &octets(*source)[..];
                if source.is_ipv6() {
                    let values = [(0, &one[..]), (offset::MIN_ADDR, address), (offset::MAX_ADDR, address)];
                    Extension::new("SNAT", 1, 40, &values)
                } else {
                    let values = [(0, &one[..]), (4, &one), (offset::MIN_IP, address), (offset::MAX_IP, address)];
                    Extension::new("SNAT", 0, 24, &values)
                }
            }
            Self::Dnat(destination) => {
                let address = octets(destination.ip());
                let port = destination.port().to_be_bytes();
                // The fields of `struct nf_nat_range2` are the flags (`NF_NAT_RANGE_MAP_IPS` and
                // `NF_NAT_RANGE_PROTO_SPECIFIED`), the first and last address, and the first and last port.
                let flags = 3u32.to_ne_bytes();
                let values: [(usize, &[u8]); 5] = [
                    (0, &flags),
                    (offset::MIN_ADDR, &address),
                    (offset::MAX_ADDR, &address),
                    (offset::MIN_PROTO, &port),
                    (offset::MAX_PROTO, &port),
                ];
                Extension::new("DNAT", 2, 48, &values)
            }
            Self::SetMark(value, mask) => {
                Extension::new("MARK", 2, 8, &[(0, &value.to_ne_bytes()), (4, &mask.to_ne_bytes())])
            }
            _ => return None,
        })
    }

    /// Decodes an iptables target that was read from the kernel.
    ///
    /// As in [`Match::from_kernel`], further options or an unknown target give [`Target::Other`].
    pub(super) fn from_kernel(name: &[u8], revision: u32, data: &[u8], family: Family) -> Self {
        let parse = || {
            Some(match name {
                b"MASQUERADE" => Self::Masquerade,
                b"SNAT" if family.is_v6() => Self::Snat(address_at(data, offset::MIN_ADDR, family)?),
                b"SNAT" => Self::Snat(address_at(data, offset::MIN_IP, family)?),
                b"DNAT" => {
                    let port = u16::from_be_bytes(data.get(offset::MIN_PROTO..offset::MAX_PROTO)?.try_into().ok()?);
                    Self::Dnat(SocketAddr::new(address_at(data, offset::MIN_ADDR, family)?, port))
                }
                b"MARK" => Self::SetMark(u32_at(data, 0)?, u32_at(data, 4)?),
                _ => return None,
            })
        };
        let parsed = parse().filter(|decoded| {
            decoded.to_kernel(family).is_some_and(|extension| extension.equals(name, revision, data))
        });
        parsed.unwrap_or_else(|| Self::Other(String::from_utf8_lossy(name).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iptables::rule::Rule;
    use crate::iptables::rule::tests::RULES;

    fn parse_match(extension: &Extension, data: &[u8], protocol: Option<u8>) -> Match {
        Match::from_kernel(extension.name.as_bytes(), extension.revision.into(), data, protocol)
    }

    #[test]
    fn matches_are_parsed_back() {
        for text in RULES {
            let Rule { matches, protocol, .. } = Rule::parse(text);
            for one in matches {
                let extension = one.to_kernel(protocol).unwrap();
                assert_eq!(parse_match(&extension, &extension.data, protocol), one, "{text}");
                if !matches!(one, Match::Comment(_)) {
                    let mut other = extension.data.clone();
                    other[1] ^= 0x10;
                    assert_ne!(parse_match(&extension, &other, protocol), one, "{text}");
                    let unknown = Match::Other(extension.name.into());
                    assert_eq!(parse_match(&extension, &[], protocol), unknown, "{text}");
                    let too_short = &extension.data[..extension.data.len() - 8];
                    assert_eq!(parse_match(&extension, too_short, protocol), unknown, "{text}");
                    assert_eq!(
                        parse_match(&Extension { revision: 9, ..extension.clone() }, &extension.data, protocol),
                        unknown
                    );
                }
            }
        }
        assert_eq!(Match::DestinationPorts(vec![1; 16]).to_kernel(Some(6)), None);
        assert_eq!(Match::DestinationPort(1).to_kernel(Some(1)), None);
    }

    #[test]
    fn targets_are_parsed_back() {
        for text in RULES {
            let family = if text.contains("::") { Family::V6 } else { Family::V4 };
            let target = Rule::parse(text).target;
            let Some((extension, target)) = target.and_then(|target| Some((target.to_kernel(family)?, target))) else {
                continue;
            };
            let parse =
                |data: &[u8]| Target::from_kernel(extension.name.as_bytes(), extension.revision.into(), data, family);
            assert_eq!(parse(&extension.data), target, "{text}");
            let mut other = extension.data.clone();
            other[0] ^= 0x80;
            assert_ne!(parse(&other), target, "{text}");
            assert_eq!(parse(&[]), Target::Other(extension.name.into()), "{text}");
        }
    }
}
