//! Accept rules and zones in other programs' firewalls.

pub(crate) mod firewalld;
pub(crate) mod forwarding;
pub(crate) mod other_programs;
