//! The filters' programs in classic BPF, which needs no privilege beyond `CAP_NET_ADMIN`.

use model::STAMP;
use nix::libc::{self, BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, sock_filter};

const LOAD_MARK: sock_filter = load(BPF_W, (libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned());
const LOAD_ETHER_TYPE: sock_filter = load(BPF_H, 12);
/// `TC_ACT_SHOT`.
const DROP: sock_filter = instruction(BPF_RET, 2, 0, 0);
/// `TC_ACT_UNSPEC`, which leaves the packet to the next filter.
const PASS: sock_filter = instruction(BPF_RET, u32::MAX, 0, 0);

const WITHOUT_OPTIONS: u32 = 0x45;
const FRAGMENT_OFFSET: u32 = 0x1fff;
const FROM_DHCP_SERVER_TO_CLIENT: u32 = 67 << 16 | 68;

/// Drops the unstamped frames that a bridge passes to the host. nftables stamps only frames without a mark, so any mark
/// counts.
pub(super) const FROM_BRIDGE: &[sock_filter] =
    &[LOAD_MARK, if_equal(0, 0, 3), LOAD_ETHER_TYPE, if_equal(libc::ETH_P_ARP.cast_unsigned(), 1, 0), DROP, PASS];

/// Drops the unstamped IP packets to containers. DHCP servers send through packet sockets, which bypass nftables.
pub(super) const TO_CONTAINERS: &[sock_filter] = &[
    LOAD_MARK,
    if_any_bit(STAMP, 12, 0),
    LOAD_ETHER_TYPE,
    if_equal(libc::ETH_P_IPV6.cast_unsigned(), 9, 0),
    if_equal(libc::ETH_P_IP.cast_unsigned(), 0, 9),
    load(BPF_B, 14), // The IP version, and the header's length.
    if_equal(WITHOUT_OPTIONS, 0, 6),
    load(BPF_H, 20),
    if_any_bit(FRAGMENT_OFFSET, 4, 0),
    load(BPF_B, 23), // The protocol.
    if_equal(libc::IPPROTO_UDP.cast_unsigned(), 0, 2),
    load(BPF_W, 34), // Both ports.
    if_equal(FROM_DHCP_SERVER_TO_CLIENT, 1, 0),
    DROP,
    PASS,
];

/// Drops the unstamped IP packets to a pod.
pub(super) const TO_POD: &[sock_filter] = &[
    LOAD_MARK,
    if_any_bit(STAMP, 4, 0),
    LOAD_ETHER_TYPE,
    if_equal(libc::ETH_P_IPV6.cast_unsigned(), 1, 0),
    if_equal(libc::ETH_P_IP.cast_unsigned(), 0, 1),
    DROP,
    PASS,
];

/// Encodes a program as an array of `struct sock_filter`.
pub(super) fn encode(program: &[sock_filter]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for sock_filter { code, jt, jf, k } in program {
        bytes.extend([&code.to_ne_bytes()[..], &[*jt, *jf], &k.to_ne_bytes()].concat());
    }
    bytes
}

/// A jump skips `if_true` or `if_false` instructions.
const fn instruction(code: u32, value: u32, if_true: u8, if_false: u8) -> sock_filter {
    sock_filter { code: code as u16, jt: if_true, jf: if_false, k: value }
}

const fn load(size: u32, offset: u32) -> sock_filter {
    instruction(BPF_LD | size | BPF_ABS, offset, 0, 0)
}

const fn if_equal(value: u32, if_true: u8, if_false: u8) -> sock_filter {
    instruction(BPF_JMP | BPF_JEQ, value, if_true, if_false)
}

const fn if_any_bit(bits: u32, if_true: u8, if_false: u8) -> sock_filter {
    instruction(BPF_JMP | BPF_JSET, bits, if_true, if_false)
}
