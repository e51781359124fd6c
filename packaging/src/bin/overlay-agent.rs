//! The binary `overlay-agent`: the daemon on each host that is the control plane of VXLAN overlay networks.

use std::process::ExitCode;

/// Replaces musl's allocator, which would map and unmap memory for nearly every message.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    overlay_agent::program::main()
}
