//! Accepts the plugins' names `vxlan-overlay` and `host-local-ipam` for the drivers `overlay` and `host-local`.
//!
//! These names also stand for the plugins themselves, whose keys the user writes with `-o` and `--ipam-opt`. A command
//! that works only in that way has that meaning.

use cni_protocol::Error;
use model::keys::host_local::{RANGES, SUBNET};
use model::keys::vxlan_overlay::VNI;

use super::CreateOptions;
use super::settings::CreateSettings;
use crate::new_network::{Driver, HOST_LOCAL_IPAM, IpamDriver, NewNetwork, parsed_options};

/// Replaces the plugins' names with the drivers that they stand for.
pub(super) fn resolve(new: &mut NewNetwork, flags: &mut CreateOptions) -> Result<(), Error> {
    if flags.ipam_driver == IpamDriver::Plugin(HOST_LOCAL_IPAM.into()) && !has_subnet_in_ipam_options(flags) {
        flags.ipam_driver = IpamDriver::HostLocal;
    }
    if new.driver == Driver::Plugin(Driver::Overlay.plugin()) && !configures_plugin_directly(new, flags)? {
        new.driver = Driver::Overlay;
    }
    Ok(())
}

fn has_subnet_in_ipam_options(flags: &CreateOptions) -> bool {
    flags.ipam_opt.iter().any(|(key, _)| key.eq_ignore_ascii_case(SUBNET.name) || key.eq_ignore_ascii_case(RANGES.name))
}

/// Whether the user gives `vxlan-overlay` its required key `vni`, and a setting that the driver `overlay` would refuse
/// or not apply.
fn configures_plugin_directly(new: &NewNetwork, flags: &CreateOptions) -> Result<bool, Error> {
    let defaults = CreateSettings::read()?.network_options(new.driver.name())?;
    if !defaults.is_empty() {
        return Ok(true);
    }

    let has_vni = new.options.keys().any(|key| key.eq_ignore_ascii_case(VNI.name));
    let has_other_keys = parsed_options::parse(Driver::Overlay, &new.options).is_err();
    let has_own_addressing = !flags.gateway.is_empty() || flags.ipam_driver != IpamDriver::HostLocal;
    Ok(has_vni && (has_other_keys || has_own_addressing))
}
