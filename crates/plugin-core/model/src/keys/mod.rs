//! The configuration keys of cnm's plugins. Each key is declared once, in its plugin's file in `plugins`.
//!
//! Code reads a key through its declaration: `bridge::ICC.read(&conf)`. The plugins' `--keys` and `--help`, the options
//! of `cnm network create`, the warnings of `cnm status` and the manual's tables are derived from the declarations.

mod declaration;
pub mod help;
pub mod misspelling;
mod plugins;
pub mod protecting;
mod read;

pub use declaration::{Declaration, DefaultValue, Drivers, Key, Safety, Scope, ValueType, types};
pub use plugins::*;
