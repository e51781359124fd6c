//! The program `cnm-resolver`.

use std::process::ExitCode;

/// The allocator of musl would map and unmap memory for nearly every query.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    cnm_resolver::main()
}
