//! The configurations that a plugin is tested with.

/// A configuration, and which addresses the container gets.
#[derive(Debug)]
pub struct Case {
    /// Name of the case, for messages.
    pub name: &'static str,
    /// JSON members of the configuration, except `cniVersion`, `name`, `type` and `ipam`.
    pub keys: &'static str,
    /// The container gets an IPv4 address of 10.1.0.0/24.
    pub v4: bool,
    /// The container gets an IPv6 address of fd00:1::/64.
    pub v6: bool,
    /// Only for chained plugins: the container was attached by a plugin other than cnm's `bridge`, so the name of the
    /// veth's host end cannot be computed from the attachment.
    pub foreign_veth: bool,
}

/// The container gets an IPv4 address.
pub const V4: Case = Case { name: "", keys: "", v4: true, v6: false, foreign_veth: false };
/// The container gets an IPv6 address.
pub const V6: Case = Case { v4: false, v6: true, ..V4 };
/// The container gets an IPv4 and an IPv6 address.
pub const DUAL: Case = Case { v6: true, ..V4 };
/// The configuration has no IPAM plugin, so the container gets no address.
pub const L2: Case = Case { v4: false, ..V4 };
/// The container gets an IPv4 and an IPv6 address, and was attached by a plugin other than cnm's `bridge`.
pub const FOREIGN_VETH: Case = Case { foreign_veth: true, ..DUAL };
