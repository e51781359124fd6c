//! Adds default options to a new network. The administrator sets them under `default-network-opts` in
//! `/etc/cni/cnm.toml`, for each driver.
//!
//! A default acts like an option that the user passes with `-o`. It is left out if the user has set the same option, or
//! if it does not fit the user's other choices, such as `--internal`.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use model::keys::bridge::{
    GATEWAY_MODE_IPV4, GATEWAY_MODE_IPV6, ICC, IP_MASQ, OUTBOUND_ADDRESS_IPV4, OUTBOUND_ADDRESS_IPV6,
};
use model::keys::vxlan_overlay::INGRESS;
use model::{ALLOW_LIST_KEYS, Family};
use serde_json::Value;

use crate::cluster::definitions;
use crate::create::settings::{CreateSettings, FILE};
use crate::new_network::error::{Cause, NetworkError};
use crate::new_network::options::{self, ENABLE_IPV4, ENABLE_IPV6};
use crate::new_network::safety_options::protects;
use crate::new_network::{Driver, Families, complete_default_routes, may_differ_between_hosts, parsed_options};
use crate::store;

/// Network options as in `-o NAME=VALUE`: each name with its value.
type OptionValues = BTreeMap<String, String>;

/// What the user has chosen for a new network, besides the options of the driver.
#[derive(Debug, Default)]
pub struct Choices {
    /// The network's driver.
    pub driver: Driver,
    /// Whether the network is internal (`--internal`).
    pub internal: bool,
    /// Whether the containers get their addresses by DHCP (`--ipam-driver dhcp`).
    pub dhcp: bool,
    /// The IPAM plugin's configuration, if that plugin is neither `host-local` nor `dhcp`.
    pub other_ipam: Option<Value>,
    /// Whether the user has enabled or disabled IPv4 and IPv6, either with a flag or by giving a subnet.
    pub families: Families,
}

type Condition = fn(&Choices, &OptionValues) -> bool;

/// The default options that do not suit every network, each with a function that says whether a new network gets it.
///
/// The table has each option's canonical name, which is the name of the key that it sets.
const CONDITIONS: [(&str, Condition); 7] = [
    (OUTBOUND_ADDRESS_IPV4.name, |choices, options| choices.masquerades(options, GATEWAY_MODE_IPV4.name)),
    (OUTBOUND_ADDRESS_IPV6.name, |choices, options| choices.masquerades(options, GATEWAY_MODE_IPV6.name)),
    (ENABLE_IPV4, |choices, _| choices.is_undecided(Family::V4)),
    (ENABLE_IPV6, |choices, _| choices.is_undecided(Family::V6)),
    ("no_default_route", |choices, _| !choices.dhcp),
    ("metric", |choices, _| choices.has_default_route()),
    // Do not add `ingress` to a network with `--internal` or `icc=false`, because cnm would refuse to create that
    // network.
    (INGRESS.name, |choices, options| !choices.internal && choices.driver_key(options, ICC.name) != false),
];

impl Choices {
    /// Translates the `-o` options to the main plugin's configuration, and returns the value of `key` in it.
    ///
    /// Returns null if the key is not set or an option is invalid. A later step reports invalid options.
    fn driver_key(&self, options: &OptionValues, key: &str) -> Value {
        parsed_options::parse(self.driver, options)
            .ok()
            .and_then(|mut parsed| parsed.keys.remove(key))
            .unwrap_or_default()
    }

    /// Whether the network masquerades one address family. `mode_key` is `gatewayModeIPv4` or `gatewayModeIPv6`.
    fn masquerades(&self, options: &OptionValues, mode_key: &str) -> bool {
        !self.internal
            && !self.dhcp
            && self.driver_key(options, IP_MASQ.name) != false
            && self.driver_key(options, mode_key) != "routed"
    }

    /// Whether `/etc/cni/cnm.toml` may enable or disable `family` for this network. It may not if the user has made
    /// that choice, or if an IPAM plugin other than `host-local` assigns the addresses.
    fn is_undecided(&self, family: Family) -> bool {
        !self.dhcp && self.other_ipam.is_none() && self.families.get(family).is_none()
    }

    /// Whether the IPAM configuration has a default route to which the option `metric` can apply.
    ///
    /// This is always true for `host-local` and `dhcp`, whose configurations cnm generates. For another IPAM plugin, it
    /// depends on the configuration that the user has supplied (`other_ipam`).
    fn has_default_route(&self) -> bool {
        self.other_ipam.clone().is_none_or(|mut ipam| !complete_default_routes(self.driver, &mut ipam).is_empty())
    }
}

/// The default options from `/etc/cni/cnm.toml` that were added to a new network. They are remembered so that an error
/// message can say where an option comes from.
#[derive(Debug)]
pub struct Defaults {
    driver: Driver,
    options: OptionValues,
}

impl Defaults {
    /// Adds the `defaults` that apply to this network to the user's `options`, and returns the added defaults.
    ///
    /// An option that the user has set, under any of its names, keeps the user's value.
    pub fn add(choices: &Choices, options: &mut OptionValues, mut defaults: OptionValues) -> Self {
        let names_of = |name: &str| options::names_of(choices.driver, name);
        defaults.retain(|name, _| match names_of(name) {
            Some(names) => names.iter().all(|name| !options.contains_key(*name)),
            // The driver does not support this default. Keep it, so that validation reports the mistake in `cnm.toml`.
            // The exception is a bridge with `mode=unmanaged`: it gets the defaults of ordinary bridges but supports
            // only some of them, so the rest are dropped.
            None => choices.driver != Driver::UnmanagedBridge && !options.contains_key(name),
        });

        // A condition may depend on another default, so it is evaluated on the defaults and the user's options
        // together.
        let combined: OptionValues = defaults.clone().into_iter().chain(options.clone()).collect();
        defaults.retain(|name, _| {
            let canonical_name = options::canonical_name_of(choices.driver, name);
            let condition = CONDITIONS.iter().find(|(other, _)| canonical_name == Some(other));
            condition.is_none_or(|(_, applies)| applies(choices, &combined))
        });
        options.extend(defaults.clone());
        Self { driver: choices.driver, options: defaults }
    }

    /// Reads a new network's default options from `/etc/cni/cnm.toml`.
    ///
    /// An overlay called `name` may already exist in the cluster or on this host. The defaults must not change its
    /// settings, so in that case only these defaults are returned:
    ///
    /// - Options that may differ between hosts, such as `underlay`.
    /// - Options that protect, such as `encrypted`, so that joining an overlay without them fails. An allow-list of the
    ///   overlay counts as that protection, whatever its entries are.
    pub fn read_options(runtime: &Runtime, name: &str, driver: Driver) -> Result<OptionValues, Error> {
        let mut defaults = CreateSettings::read()?.network_options(driver.name())?;
        if driver != Driver::Overlay || defaults.is_empty() {
            return Ok(defaults);
        }

        let networks = store::read_networks(runtime)?.networks;
        let on_host = networks.iter().find(|network| network.name == name);
        let in_cluster = definitions::find(name);
        if on_host.is_some() || in_cluster.is_some() {
            let existing = in_cluster.or_else(|| definitions::definition(on_host?)).and_then(|overlay| overlay.options);
            let has_list =
                |key: &str| ALLOW_LIST_KEYS.contains(&key) && existing.iter().any(|options| options.contains_key(key));
            defaults.retain(|option, value| {
                let applies = (protects(option, value) && !has_list(option)) || may_differ_between_hosts(option);
                if !applies {
                    runtime.note(format!("{name} exists already; ignoring the default {option}={value} in {FILE}"));
                }
                applies
            });
        }
        Ok(defaults)
    }

    /// Adds the protecting defaults for overlays to the `options` of a Docker network, whose name is not known yet.
    ///
    /// # Errors
    /// If the file is invalid, or `check` refuses one of these defaults.
    pub fn add_protections(
        options: &mut OptionValues,
        check: impl Fn(&OptionValues) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let mut defaults = CreateSettings::read()?.network_options(Driver::Overlay.name())?;
        defaults.retain(|name, value| protects(name, value));
        let choices = Choices { driver: Driver::Overlay, ..Choices::default() };
        let added = Self::add(&choices, options, defaults);

        for (name, value) in &added.options {
            let option = OptionValues::from([(name.clone(), value.clone())]);
            check(&option).map_err(|error| added.explain(NetworkError::of_options(&[name], error)))?;
        }
        Ok(added)
    }

    /// Adds a hint to an error if the option that caused it comes from `/etc/cni/cnm.toml`, not from the command line.
    pub fn explain(&self, NetworkError { mut error, cause }: NetworkError) -> Error {
        let causes = if let Cause::Options(causes) = cause { causes } else { Vec::new() };
        for (name, value) in &self.options {
            let names = options::names_of(self.driver, name).unwrap_or_default();
            // A difference from an existing overlay names its option only in the message.
            let is_named = names.iter().any(|name| error.msg.contains(&format!("`{name}`")));
            if is_named || causes.iter().any(|cause| cause == name || names.contains(&cause.as_str())) {
                let separator = if error.details.is_empty() { "" } else { "; " };
                error.details.push_str(&format!("{separator}{name}={value} is from default-network-opts in {FILE}"));
            }
        }
        error
    }
}
