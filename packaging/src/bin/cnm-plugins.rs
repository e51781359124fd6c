//! All plugins in one executable.

use std::process::ExitCode;

/// The plugins' heap. 512 KiB are enough for every call except a GC of a very large network.
#[global_allocator]
static ALLOCATOR: multicall::Arena<{ 512 * 1024 }> = multicall::Arena::empty();

fn main() -> ExitCode {
    multicall::run()
}
