//! firewalld over D-Bus (firewalld.dbus(5)): adds the subnets of containers to a zone.
//!
//! Like the reference plugin, we change only firewalld's runtime configuration, which is lost when it is reloaded.
//! `busctl` is a part of systemd. A call needs 5 ms of CPU time, `firewall-cmd` would need 130 ms.

use std::path::Path;

use ipnet::IpNet;
use model::KernelError;

use system::programs;

const FIREWALLD: &str = "org.fedoraproject.FirewallD1";
const ZONES: [&str; 3] = [FIREWALLD, "/org/fedoraproject/FirewallD1", "org.fedoraproject.FirewallD1.zone"];
const BUS: [&str; 3] = ["org.freedesktop.DBus", "/org/freedesktop/DBus", "org.freedesktop.DBus"];

/// The files that allow firewalld to use the system bus. If there is none, it is not installed.
const POLICIES: [&str; 2] = ["/usr/share/dbus-1/system.d/FirewallD.conf", "/etc/dbus-1/system.d/FirewallD.conf"];
/// The system bus, unless `DBUS_SYSTEM_BUS_ADDRESS` names another socket.
const SOCKET: &str = "/run/dbus/system_bus_socket";

/// Calls a method with strings as arguments, and returns its answer as busctl prints it: `b true`, `s "trusted"`.
fn call(object: [&str; 3], method: &str, arguments: &[&str]) -> Result<String, KernelError> {
    let busctl = programs::find("busctl", "systemd")?;
    let signature = "s".repeat(arguments.len());
    let words = [&["--system", "--timeout=30", "call"], &object[..], &[method, &signature], arguments].concat();
    let answer = programs::run(&busctl, &words, "");
    answer
        .map(|text| text.trim().to_owned())
        .map_err(|error| KernelError { message: format!("D-Bus: {}", error.message), ..error })
}

/// Whether firewalld runs. `busctl` is started only if it can.
pub(crate) fn is_running() -> bool {
    let exists = |file: &str| Path::new(file).exists();
    let can_run = POLICIES.into_iter().any(exists) && exists(SOCKET);
    (can_run || std::env::var_os("DBUS_SYSTEM_BUS_ADDRESS").is_some())
        && call(BUS, "NameHasOwner", &[FIREWALLD]).is_ok_and(|answer| answer == "b true")
}

/// A subnet as firewalld writes it.
fn source(subnet: &IpNet) -> String {
    subnet.trunc().to_string()
}

/// Whether firewalld has refused a call with one of these error codes.
fn has_code(error: &KernelError, codes: [&str; 2]) -> bool {
    codes.iter().any(|code| error.message.contains(code))
}

/// Adds subnets to a zone. It is no error if they are in it already, or if the administrator has put them into another.
pub(crate) fn add_sources(zone: &str, subnets: &[IpNet]) -> Result<(), KernelError> {
    for source in subnets.iter().map(source) {
        match call(ZONES, "addSource", &[zone, &source]) {
            Err(error) if !has_code(&error, ["ZONE_ALREADY_SET", "ZONE_CONFLICT"]) => {
                let what = format!("firewalld failed to add the address {source} to {zone} zone");
                return Err(KernelError { what, ..error });
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Removes subnets from a zone, or from any if `zone` is empty. It is no error if they are not in it.
pub(crate) fn remove_sources(zone: &str, subnets: &[IpNet]) -> Result<(), KernelError> {
    for source in subnets.iter().map(source) {
        match call(ZONES, "removeSource", &[zone, &source]) {
            Err(error) if !has_code(&error, ["UNKNOWN_SOURCE", "ZONE_CONFLICT"]) => {
                return Err(KernelError {
                    what: format!("firewalld failed to remove the address {source} from its zone"),
                    ..error
                });
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Describes which subnets are neither in the zone, nor in another one.
pub(crate) fn compare(zone: &str, subnets: &[IpNet]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for source in subnets.iter().map(source) {
        let failed = |error| KernelError { what: format!("firewalld failed to look up the address {source}"), ..error };
        if call(ZONES, "getZoneOfSource", &[&source]).map_err(failed)? == r#"s """# {
            differences.push(format!("the address {source} is not in firewalld's zone {zone}"));
        }
    }
    Ok(differences)
}
