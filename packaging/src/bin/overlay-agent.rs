//! The binary `overlay-agent`.

use std::process::ExitCode;

/// Replaces musl's allocator, which would map and unmap memory for nearly every message.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    overlay_agent::program::main()
}
