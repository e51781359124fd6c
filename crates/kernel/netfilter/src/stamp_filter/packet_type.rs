//! The program for the packets that a pod sends. tc sees these packets before nftables does, so it cannot wait for a
//! stamp. Instead, the program changes their packet type from `host` to `broadcast`. Linux neither forwards such a
//! packet nor passes it to TCP, unless a rule of nftables changes the type back.
//!
//! Classic BPF cannot change a packet, and many kernels lack the action `skbedit`. So this program is in eBPF.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc;

/// `struct bpf_insn` of a little-endian machine.
#[repr(C)]
struct Instruction {
    code: u8,
    /// The source register in the upper four bits, and the destination register in the lower four.
    registers: u8,
    offset: i16,
    value: i32,
}

/// The beginning of `union bpf_attr` for `BPF_PROG_LOAD`. The kernel takes 0 for the other fields.
#[repr(C)]
struct LoadRequest {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
}

// The offsets of fields in `struct __sk_buff`, to which register 1 points.
const PACKET_TYPE: i16 = 4;
const PROTOCOL: i16 = 16;

const LOAD_WORD: u8 = 0x61;
const SKIP_IF_EQUAL: u8 = 0x15;
const SKIP_UNLESS_EQUAL: u8 = 0x55;
const MOVE: u8 = 0xb7;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
const BPF_SKB_CHANGE_TYPE: i32 = 32;
const TC_ACT_UNSPEC: i32 = -1;

/// ARP is left alone, because nftables would not change it back.
static PROGRAM: [Instruction; 8] = [
    Instruction { code: LOAD_WORD, registers: 0x12, offset: PROTOCOL, value: 0 },
    Instruction { code: SKIP_IF_EQUAL, registers: 2, offset: 4, value: (libc::ETH_P_ARP as u16).to_be() as i32 },
    Instruction { code: LOAD_WORD, registers: 0x12, offset: PACKET_TYPE, value: 0 },
    Instruction { code: SKIP_UNLESS_EQUAL, registers: 2, offset: 2, value: libc::PACKET_HOST as i32 },
    Instruction { code: MOVE, registers: 2, offset: 0, value: libc::PACKET_BROADCAST as i32 },
    Instruction { code: CALL, registers: 0, offset: 0, value: BPF_SKB_CHANGE_TYPE },
    Instruction { code: MOVE, registers: 0, offset: 0, value: TC_ACT_UNSPEC },
    Instruction { code: EXIT, registers: 0, offset: 0, value: 0 },
];

/// Loads the program into the kernel. That needs `CAP_BPF` or `CAP_SYS_ADMIN` in the initial user namespace.
pub(super) fn load() -> io::Result<OwnedFd> {
    const BPF_PROG_LOAD: libc::c_int = 5;
    const BPF_PROG_TYPE_SCHED_CLS: u32 = 3;
    let request = LoadRequest {
        program_type: BPF_PROG_TYPE_SCHED_CLS,
        instruction_count: PROGRAM.len() as u32,
        instructions: PROGRAM.as_ptr().expose_provenance() as u64,
        license: c"MIT".as_ptr().expose_provenance() as u64,
    };
    // SAFETY: the kernel only reads `request`, and the static values to which it points.
    let result = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const request, size_of_val(&request)) };
    let descriptor = Errno::result(result)? as RawFd;
    // SAFETY: the kernel has just opened the descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}
