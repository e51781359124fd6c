//! Kernel features that some machines do not have.
//!
//! Tests that need them are in modules named `vm`. `make test-vm` runs these modules in a virtual machine
//! whose kernel has all features.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::Namespace;

/// An optional feature of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// VLAN filtering of bridges.
    VlanFiltering,
    /// VLAN interfaces (802.1Q).
    VlanDevices,
    /// ipvlan devices.
    Ipvlan,
    /// dummy devices.
    Dummy,
    /// VRF devices.
    Vrf,
    /// The queueing discipline netem, which adds delay and loss.
    Netem,
    /// IPsec ESP.
    Esp,
    /// WireGuard devices.
    WireGuard,
    /// Flowtables of nftables.
    Flowtable,
}

impl Feature {
    /// All features.
    pub const ALL: [Self; 9] = [
        Self::VlanFiltering,
        Self::VlanDevices,
        Self::Ipvlan,
        Self::Dummy,
        Self::Vrf,
        Self::Netem,
        Self::Esp,
        Self::WireGuard,
        Self::Flowtable,
    ];

    /// Returns the feature's option in the kernel's configuration.
    #[must_use]
    pub fn option(self) -> &'static str {
        match self {
            Self::VlanFiltering => "CONFIG_BRIDGE_VLAN_FILTERING",
            Self::VlanDevices => "CONFIG_VLAN_8021Q",
            Self::Ipvlan => "CONFIG_IPVLAN",
            Self::Dummy => "CONFIG_DUMMY",
            Self::Vrf => "CONFIG_NET_VRF",
            Self::Netem => "CONFIG_NET_SCH_NETEM",
            Self::Esp => "CONFIG_INET_ESP",
            Self::WireGuard => "CONFIG_WIREGUARD",
            Self::Flowtable => "CONFIG_NFT_FLOW_OFFLOAD",
        }
    }

    /// Commands that succeed in an empty network namespace only if the kernel has the feature.
    fn probe(self) -> &'static [&'static str] {
        match self {
            Self::VlanFiltering => &["ip link add name b type bridge vlan_filtering 1"],
            Self::VlanDevices => &["ip link add name b type bridge", "ip link add link b name v type vlan id 5"],
            Self::Ipvlan => &["ip link add name b type veth peer name c", "ip link add link b name i type ipvlan"],
            Self::Dummy => &["ip link add name d type dummy"],
            Self::Vrf => &["ip link add name v type vrf table 10"],
            Self::Netem => &["tc qdisc add dev lo root netem delay 1ms"],
            Self::Esp => &["ip xfrm state add src 192.0.2.1 dst 192.0.2.2 proto esp spi 1 mode tunnel \
                 aead rfc4106(gcm(aes)) 0x0102030405060708090a0b0c0d0e0f1011121314 128"],
            Self::WireGuard => &["ip link add name w type wireguard"],
            Self::Flowtable => &["nft add table inet t", "nft add flowtable inet t f { hook ingress priority 0; }"],
        }
    }

    /// Whether the running kernel has the feature.
    ///
    /// # Panics
    /// If the test does not run as root, or `ip` is missing.
    #[must_use]
    #[track_caller]
    pub fn is_available(self) -> bool {
        static KNOWN: Mutex<BTreeMap<Feature, bool>> = Mutex::new(BTreeMap::new());
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        *known.entry(self).or_insert_with(|| {
            let empty = Namespace::host("probe", None);
            self.probe().iter().all(|line| empty.try_run(line).status.success())
        })
    }
}

/// Fails the test if the kernel lacks one of these features.
///
/// # Panics
/// If a feature is missing; the message names its kernel option. Also if the caller is not in a module named `vm`,
/// because `make test-more` would then run the test.
#[track_caller]
pub fn require_features(features: &[Feature]) {
    let missing: Vec<Feature> = features.iter().copied().filter(|one| !one.is_available()).collect();
    let file = Path::new(std::panic::Location::caller().file());
    if let Some(why) = objection(file, &missing) {
        panic!("{why}");
    }
}

/// Returns the reason why a test in `file` cannot run if these features are missing.
fn objection(file: &Path, missing: &[Feature]) -> Option<String> {
    let in_vm = file.components().any(|part| part.as_os_str() == "vm" || part.as_os_str() == "vm.rs");
    if !in_vm {
        return Some(format!("{}: a test that needs kernel features must be in a module named vm", file.display()));
    }
    let options: Vec<&str> = missing.iter().map(|one| one.option()).collect();
    let list = options.join(", ");
    (!missing.is_empty()).then(|| format!("this kernel has no {list}; run this test where it is: make test-vm"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_without_its_features_fails_and_names_the_options() {
        for file in ["tests/bridge/vm.rs", "tests/bridge/vm/keys.rs", "tests/bridge/cnm_only/vm.rs"] {
            assert_eq!(objection(Path::new(file), &[]), None);
            let why = objection(Path::new(file), &[Feature::Dummy, Feature::Netem]).expect("an objection");
            assert!(why.contains("CONFIG_DUMMY, CONFIG_NET_SCH_NETEM") && why.contains("make test-vm"), "{why}");
        }
    }

    #[test]
    fn a_test_that_needs_features_must_be_in_a_vm_module() {
        for file in ["tests/bridge/keys.rs", "tests/kvm.rs", "vms/keys.rs"] {
            let why = objection(Path::new(file), &[]).expect("an objection");
            assert!(why.contains("must be in a module named vm"), "{why}");
        }
    }

    #[test]
    fn the_list_of_all_features_is_complete_and_in_order() {
        for (index, feature) in Feature::ALL.into_iter().enumerate() {
            assert_eq!(feature as usize, index);
        }
        assert_eq!(Feature::ALL.len(), Feature::Flowtable as usize + 1);
    }
}
