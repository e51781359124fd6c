//! `host-local` as a separate binary, for the tests in `tests/`. Installations use `plugins/multicall` instead.

use std::process::ExitCode;

fn main() -> ExitCode {
    plugin_process::serve(&host_local::HostLocal)
}
