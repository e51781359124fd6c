//! The program `cnm-resolver`.

use std::process::ExitCode;

fn main() -> ExitCode {
    cnm_resolver::main()
}
