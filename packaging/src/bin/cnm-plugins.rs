//! The binary `cnm-plugins`: all CNI plugins in one file. It runs the plugin under whose name it is executed, for
//! example `bridge`.

use std::process::ExitCode;

/// The plugins' heap. 512 KiB are enough for every call except a GC of a very large network, which takes the rest from
/// dlmalloc.
#[global_allocator]
static ALLOCATOR: multicall::Arena<{ 512 * 1024 }> = multicall::Arena::empty();

// Makes cargo link again when the linker script has changed.
const _: &[u8] = include_bytes!("../../hot-functions.ld");

fn main() -> ExitCode {
    multicall::run()
}
