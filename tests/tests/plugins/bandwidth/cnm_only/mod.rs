//! Features that the reference plugin does not have.

mod bad_input;

mod collect;
mod crash;
mod detach;
mod reference;
mod several;
mod status;
mod upgrade;
mod versions;
mod vm;

/// The first CNI version with GC and STATUS.
const NEWEST: &str = "1.1.0";
