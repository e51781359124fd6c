//! The binary `cnm-resolver`: the DNS server for containers.

use std::process::ExitCode;

/// Replaces musl's allocator, which would map and unmap memory for nearly every query.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    cnm_resolver::main()
}
