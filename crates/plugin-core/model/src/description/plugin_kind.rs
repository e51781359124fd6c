//! The CNI plugins that cnm recognises by the key `type` of a plugin's configuration.
//!
//! A network's *main plugin*, such as `bridge`, is the plugin that connects the container. From the kind of the main
//! plugin, cnm knows whether to expect a link in each of the network's containers.

use strum::EnumString;

/// The plugins of the Kubernetes pod network: each standard name, with the name by which that network calls the plugin.
/// Other packages install files with the standard names into the same directory, and would replace cnm's plugins.
pub const POD_PLUGIN_NAMES: [(&str, &str); 4] =
    [("ptp", "cnm-ptp"), ("host-local", "cnm-host-local"), ("portmap", "cnm-portmap"), ("bandwidth", "cnm-bandwidth")];

/// The second name of the plugin `tuning`. No other project has it, so a network that calls it needs cnm.
pub const CNM_TUNING: &str = "cnm-tuning";

/// Returns the standard name for one of the [`POD_PLUGIN_NAMES`], like `ptp` for `cnm-ptp`. Other names stay the same.
#[must_use]
pub fn standard_name(name: &str) -> &str {
    POD_PLUGIN_NAMES.iter().find(|(_, own)| *own == name).map_or(name, |(standard, _)| standard)
}

/// Identifies a CNI plugin, including an IPAM plugin, by its name in the configuration key `type`.
///
/// Only the name counts. For example, `Bridge` stands for both cnm's `bridge` and the CNI project's `bridge`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum PluginKind {
    /// The plugin `bandwidth`.
    Bandwidth,
    /// The plugin `bridge`.
    Bridge,
    /// The plugin `dhcp`.
    Dhcp,
    /// The plugin `dnsname`.
    Dnsname,
    /// The plugin `dummy`.
    Dummy,
    /// The plugin `firewall`.
    Firewall,
    /// The plugin `host`.
    Host,
    /// The plugin `host-device`.
    HostDevice,
    /// The plugin `host-local`.
    HostLocal,
    /// The plugin `ipvlan`.
    Ipvlan,
    /// The plugin `loopback`.
    Loopback,
    /// The plugin `macvlan`.
    Macvlan,
    /// Multus, which connects a pod by calling the plugins of other networks, its delegates.
    #[strum(serialize = "multus", serialize = "multus-shim")]
    Multus,
    /// The plugin `none`.
    #[strum(serialize = "none")]
    Null,
    /// The plugin `portmap`.
    Portmap,
    /// The plugin `ptp`.
    Ptp,
    /// The plugin `static`.
    Static,
    /// The plugin `tap`.
    Tap,
    /// The plugin `tuning`.
    Tuning,
    /// The plugin `vlan`.
    Vlan,
    /// The plugin `vxlan-overlay`.
    #[strum(serialize = "vxlan-overlay")]
    Overlay,
    /// cnm's `host-local` under its second name, `host-local-ipam`.
    HostLocalIpam,
    /// Another project's plugin that connects several hosts, such as flannel or Calico.
    #[strum(disabled)]
    ForeignMultiHost,
    /// Any other plugin.
    Other,
}

impl PluginKind {
    /// Returns the kind of the plugin `name`, as written in the configuration key `type`. The name is case-sensitive,
    /// because it is the file name of the plugin's executable.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        // BuildKit ships the plugins under names with this prefix.
        match name.strip_prefix("buildkit-cni-").unwrap_or_else(|| standard_name(name)) {
            CNM_TUNING => Self::Tuning,
            "antrea"
            | "calico"
            | "cilium-cni"
            | "flannel"
            | "kube-ovn"
            | "overlay"
            | "ovn-k8s-cni-overlay"
            | "romana"
            | "weave-net" => Self::ForeignMultiHost,
            name => name.parse().unwrap_or(Self::Other),
        }
    }

    /// Like [`Self::from_name`], but also recognises a renamed plugin, like `my-macvlan`. Use it only where it does no
    /// harm to take another project's plugin for one of these.
    #[must_use]
    pub fn from_similar_name(name: &str) -> Self {
        let words = Vec::from_iter(name.split(['-', '_', '.']));
        let longest_first = (1..=words.len()).rev().flat_map(|length| words.windows(length));
        let mut kinds = longest_first.map(|words| Self::from_name(&words.join("-")));
        kinds.find(|kind| *kind != Self::Other).unwrap_or(Self::Other)
    }

    /// Whether this plugin always gives a container a network interface, as `bridge` and `macvlan` do.
    #[must_use]
    pub const fn always_creates_link(self) -> bool {
        matches!(
            self,
            Self::Bridge
                | Self::Dummy
                | Self::HostDevice
                | Self::Ipvlan
                | Self::Macvlan
                | Self::Overlay
                | Self::Ptp
                | Self::Tap
                | Self::Vlan
        )
    }

    /// Whether this plugin can be a network's main plugin, but creates no network interface for a container.
    #[must_use]
    pub const fn never_creates_link(self) -> bool {
        matches!(self, Self::Host | Self::Loopback | Self::Null)
    }
}
