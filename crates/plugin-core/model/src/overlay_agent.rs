//! The paths, names and versions that the plugins and the daemon `overlay-agent` must agree on.

/// The format version of the nftables sets that `overlay-agent` writes, such as the set of hosts that may send VXLAN
/// packets.
///
/// The agent reports it as `firewallLayout`, which the plugin and the command of 0.9.0 require.
///
/// Do not confuse this number with the layout version of cnm's nftables tables, which is in `nftables/definition.rs` of
/// the crate `netfilter`.
pub const FIREWALL_LAYOUT: u32 = 2;

/// Path of the Unix socket at which `overlay-agent` accepts requests.
pub const OVERLAY_AGENT_SOCKET: &str = "/run/overlay-agent.sock";

/// The name of the WireGuard device that `overlay-agent` creates. It carries the VXLAN packets of encrypted overlays.
pub const ENCRYPTED_UNDERLAY: &str = "cnmwg";

/// The state directory of `overlay-agent`. The file `VNI.json` holds this host's host subnets in the overlay with that
/// VNI.
pub const OVERLAY_AGENT_DIRECTORY: &str = "/var/lib/cni/overlay-agent";

/// The directory in which `overlay-agent` saves a state file if it cannot write the file to
/// [`OVERLAY_AGENT_DIRECTORY`]. If the same file exists in both directories, the copy in this fallback directory is the
/// newer one.
pub const OVERLAY_AGENT_FALLBACK: &str = "/run/overlay-agent.state";

/// The file that `overlay-agent` writes while this host has not applied another host's change of an allow-list.
pub const PENDING_LISTS_FILE: &str = "/run/overlay-agent.lists";

/// The file with the number of connections that the watcher has repaired since the boot, for the agent's metrics.
pub const REPAIR_COUNT_FILE: &str = "/run/cnm-repair.count";
