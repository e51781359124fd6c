//! The warnings of a plugin, which go to stderr.

use std::fmt::Display;
use std::io::{self, Write};

/// Prints a line to stderr. Unlike `eprintln!`, it does not panic if the runtime has been killed: the plugin must
/// still finish its change, or roll it back.
pub fn print_to_stderr(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}
