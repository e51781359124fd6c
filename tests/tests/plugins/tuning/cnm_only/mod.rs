//! Features that the reference plugin does not have.

mod bad_input;
mod collect;
mod crash;
mod newer;
mod reference;
mod restore;
mod upgrade;
mod versions;

/// The first CNI version with GC and STATUS.
const NEWEST: &str = "1.1.0";
