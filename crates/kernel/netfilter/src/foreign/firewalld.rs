//! Adds container subnets and interfaces to a firewalld zone, and removes them, over D-Bus (firewalld.dbus(5)).
//!
//! Like the reference plugin, cnm changes only firewalld's runtime configuration, which a reload discards. cnm calls
//! systemd's `busctl`, which needs 5 ms of CPU time; `firewall-cmd` would need 130 ms.

use std::fmt;
use std::path::Path;

use ipnet::IpNet;
use model::KernelError;

use system::programs;

const FIREWALLD: &str = "org.fedoraproject.FirewallD1";
/// The D-Bus service, object path and interface for firewalld's zones.
const ZONES: [&str; 3] = [FIREWALLD, "/org/fedoraproject/FirewallD1", "org.fedoraproject.FirewallD1.zone"];
/// The D-Bus service, object path and interface of the message bus itself, which knows whether a service is running.
const BUS: [&str; 3] = ["org.freedesktop.DBus", "/org/freedesktop/DBus", "org.freedesktop.DBus"];

/// The D-Bus policy files of firewalld. If neither exists, firewalld is not installed.
const POLICIES: [&str; 2] = ["/usr/share/dbus-1/system.d/FirewallD.conf", "/etc/dbus-1/system.d/FirewallD.conf"];
/// The system bus, unless `DBUS_SYSTEM_BUS_ADDRESS` names another socket.
const SOCKET: &str = "/run/dbus/system_bus_socket";

/// Calls a method with strings as arguments, and returns its reply as busctl prints it: `b true`, `s "trusted"`.
fn call(object: [&str; 3], method: &str, arguments: &[&str]) -> Result<String, KernelError> {
    if is_out_of_reach()? {
        let message = "this container has no access to the host's D-Bus; run `cnm repair` on the host";
        return Err(KernelError::other("call firewalld", message));
    }
    // `systemd` is the package to suggest if `busctl` is missing.
    let busctl = programs::find("busctl", "systemd")?;
    let signature = "s".repeat(arguments.len());
    let words = [&["--system", "--timeout=30", "call"], &object[..], &[method, &signature], arguments].concat();
    let stdin = "";
    let reply = programs::run(&busctl, &words, stdin);
    reply
        .map(|text| text.trim().to_owned())
        .map_err(|error| KernelError { message: format!("D-Bus: {}", error.message), ..error })
}

/// Whether firewalld is running. Avoids starting `busctl` on a host without firewalld or without a system bus.
pub(crate) fn is_running() -> Result<bool, KernelError> {
    Ok(can_be_called()? && call(BUS, "NameHasOwner", &[FIREWALLD])? == "b true")
}

/// Whether this process sees an installation of firewalld and a system bus.
pub(crate) fn can_be_called() -> Result<bool, KernelError> {
    if std::env::var_os("DBUS_SYSTEM_BUS_ADDRESS").is_some() {
        return Ok(true);
    }
    let [packaged_policy, local_policy] = POLICIES.map(Path::new);
    // The host's firewalld does not filter packets in a rootless runtime's network namespace, so it should count as not
    // running there. `run_path` achieves this: under such a runtime, it maps `SOCKET` into a private directory, which
    // does not have the host's D-Bus socket.
    Ok((exists(packaged_policy)? || exists(local_policy)?) && exists(&system::user_namespace::run_path(SOCKET))?)
}

/// Whether this process sees neither firewalld nor `busctl`, as in cnm's Kubernetes pod. Installing a package on the
/// host would not help then.
pub(crate) fn is_out_of_reach() -> Result<bool, KernelError> {
    Ok(programs::find("busctl", "systemd").is_err() && !can_be_called()?)
}

fn exists(file: &Path) -> Result<bool, KernelError> {
    file.try_exists().map_err(|error| KernelError::io(format!("look for {}", file.display()), &error))
}

/// A source subnet or an interface that is bound to a firewalld zone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Member {
    /// A subnet. The zone applies to packets with a source address in this subnet.
    Source(IpNet),
    /// An interface. The zone applies to packets that arrive on it, unless their source address is bound to a zone.
    Interface(String),
}

impl Member {
    /// Returns the member as firewalld writes it: `10.1.2.0/24` or `cni0`.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Source(subnet) => subnet.trunc().to_string(),
            Self::Interface(name) => name.clone(),
        }
    }

    /// Calls firewalld's D-Bus method for a source or an interface. For example, the verb `add` becomes `addSource` or
    /// `addInterface`.
    fn call(&self, verb: &str, zone: Option<&str>) -> Result<String, KernelError> {
        let kind = if matches!(self, Self::Source(_)) { "Source" } else { "Interface" };
        let name = self.name();
        call(ZONES, &format!("{verb}{kind}"), &Vec::from_iter(zone.into_iter().chain([name.as_str()])))
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {}", if matches!(self, Self::Source(_)) { "address" } else { "interface" }, self.name())
    }
}

/// The subnets and interfaces that a network needs in a firewalld zone.
#[derive(Debug)]
pub(crate) struct ZoneMembers {
    pub(crate) network: String,
    pub(crate) zone: String,
    /// The handle (the kernel's numeric id) of firewalld's nftables table, or 0 if firewalld has no such table.
    ///
    /// cnm uses it to detect a reload of firewalld. A reload changes the handle and discards the subnets and interfaces
    /// that cnm has added, so cnm must then add them again.
    pub(crate) handle: u64,
    pub(crate) members: Vec<Member>,
}

fn has_code(error: &KernelError, codes: &[&str]) -> bool {
    codes.iter().any(|code| error.message.contains(code))
}

/// Whether a call has ended without a reply, so that firewalld may still carry it out.
pub(crate) fn is_timeout(error: &KernelError) -> bool {
    error.message.contains("timed out")
}

/// Adds a subnet or interface to a zone. Succeeds if it is already in this zone, or if the administrator has put it
/// into another zone.
pub(crate) fn add(zone: &str, member: &Member) -> Result<(), KernelError> {
    match member.call("add", Some(zone)) {
        Err(error) if !has_code(&error, &["ZONE_ALREADY_SET", "ZONE_CONFLICT"]) => {
            Err(KernelError { what: format!("firewalld failed to add {member} to {zone} zone"), ..error })
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Removes a subnet or interface from a zone, or from any zone if `zone` is empty. Succeeds if it is not in the zone,
/// or if the zone was deleted.
pub(crate) fn remove(zone: &str, member: &Member) -> Result<(), KernelError> {
    match member.call("remove", Some(zone)) {
        Err(error) if !has_code(&error, &["UNKNOWN_SOURCE", "UNKNOWN_INTERFACE", "ZONE_CONFLICT", "INVALID_ZONE"]) => {
            Err(KernelError { what: format!("firewalld failed to remove {member} from its zone"), ..error })
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns a message for each subnet or interface that is in no zone at all. One that is in a zone other than `zone` is
/// not reported, because the administrator may have put it there.
pub(crate) fn compare(zone: &str, members: &[Member]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for member in members {
        let failed = |error| KernelError { what: format!("firewalld failed to look up {member}"), ..error };
        // `s ""` is how busctl prints an empty string, which means no zone.
        if member.call("getZoneOf", None).map_err(failed)? == r#"s """# {
            differences.push(format!("{member} is not in firewalld's zone {zone}"));
        }
    }
    Ok(differences)
}
