//! Checks the files below the current directory, and fails if it has found a problem.
//!
//! It is an example, because `cargo install --git` needs a workspace in which only one package has binaries.

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let problems = source_check::check(Path::new(".")).unwrap_or_else(|error| vec![error.to_string()]);
    for problem in &problems {
        eprintln!("{problem}");
    }
    if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
