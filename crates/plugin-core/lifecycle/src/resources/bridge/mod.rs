//! Configures bridges and their ports, and checks that configuration: port flags, VLANs, FDB entries and neighbour
//! entries.

pub(crate) mod entries;
pub(super) mod fdb;
pub(super) mod neighbours;
pub(super) mod port;
pub(super) mod vlans;
