//! Checks whether the kernel has an optional feature, without creating anything. STATUS uses this to report a missing
//! module before an ADD fails.
//!
//! - A qdisc or a tc action is tested by a request to create it without its required options. The request fails with
//!   `EINVAL` if the kernel supports the kind, and with `ENOENT` if not. Its only effect is that the module is loaded.
//! - A kind of link is tested without loading its module, because loading `ifb` or `dummy` creates devices on the host.
//!   A link dump filtered by the kind shows whether the kernel knows the kind already. If not, a dry run of modprobe(8)
//!   shows whether the module could be loaded.
//! - The ingress qdisc and the classifier u32 cannot be tested by an invalid request. Their modules are looked up in
//!   `/sys/module`, and then by a dry run of modprobe(8).
//!
//! If the host has no `modules.dep`, modprobe(8) cannot look modules up. Every module is then assumed to be available.
//!
//! A kernel that cannot load modules has only the kinds of links that it knows already. Whether the ingress qdisc and
//! u32 are built into such a kernel is unknown, because `/sys/module` lists only some built-in modules.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use model::{KernelError, KernelFeature, Netns};
use netlink::{Batch, refused};
use nix::errno::Errno;
use system::process::{self, Call, Limits};

use crate::sockets::Sockets;
use crate::{link, tc};

/// The sysctl with the path of the program that the kernel runs to load a module; empty if automatic loading is off.
const MODPROBE_SYSCTL: &str = "/proc/sys/kernel/modprobe";
/// The sysctl that forbids loading modules until the next boot. Only a kernel with `CONFIG_MODULES` has it.
const MODULES_DISABLED_SYSCTL: &str = "/proc/sys/kernel/modules_disabled";
/// A sysctl that every Linux kernel has.
const OSTYPE_SYSCTL: &str = "/proc/sys/kernel/ostype";
const MODPROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the kernel has an optional feature, or would load its module.
pub(crate) fn is_available(sockets: &mut Sockets, feature: KernelFeature) -> Result<bool, KernelError> {
    match feature {
        KernelFeature::Tbf => return has_qdisc(sockets, "tbf"),
        KernelFeature::Htb => return has_qdisc(sockets, "htb"),
        KernelFeature::Mirred => return has_action(sockets, "mirred"),
        _ => {}
    }
    let module = feature.module();
    if Path::new("/sys/module").join(module).exists() {
        return Ok(true);
    }
    let is_loadable = |name: &str| modprobe_would_load(name) || !has_module_list();
    match feature.link_kind() {
        Some(kind) if is_known_kind(sockets, kind)? => Ok(true),
        Some(_) if never_loads_modules() => Ok(false),
        // For a kind of link that it does not know yet, the kernel requests a module by the alias `rtnl-link-<kind>`.
        Some(kind) => Ok(is_loadable(&format!("rtnl-link-{kind}"))),
        None => Ok(is_loadable(module)),
    }
}

/// Whether the kernel knows a kind of link. A process asks only once for a known kind, because the answer lists all
/// links of that kind.
fn is_known_kind(sockets: &mut Sockets, kind: &'static str) -> Result<bool, KernelError> {
    static KNOWN: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if !known.contains(&kind) && link::is_known_kind(sockets, kind)? {
        known.push(kind);
    }
    Ok(known.contains(&kind))
}

fn has_qdisc(sockets: &mut Sockets, kind: &str) -> Result<bool, KernelError> {
    has_kind(sockets, &format!("ask for the queueing discipline {kind}"), |batch| {
        tc::request_qdisc_without_options(batch, kind);
    })
}

fn has_action(sockets: &mut Sockets, kind: &str) -> Result<bool, KernelError> {
    has_kind(sockets, &format!("ask for the tc action {kind}"), |batch| tc::request_action_without_options(batch, kind))
}

/// Whether the kernel supports a kind of qdisc or tc action.
fn has_kind(sockets: &mut Sockets, what: &str, request: impl FnOnce(&mut Batch)) -> Result<bool, KernelError> {
    match sockets.send(Netns::Host, what, request)? {
        Err(refusal) if refusal.errno == Errno::EINVAL as i32 => Ok(true),
        Err(refusal) if refusal.errno == Errno::ENOENT as i32 => Ok(false),
        Err(refusal) => Err(refused(what, refusal)),
        Ok(()) => Err(KernelError::other(
            what,
            "the kernel has unexpectedly accepted an invalid test request; please report this as a bug in cnm, \
             with the output of `uname -r`",
        )),
    }
}

/// Whether it is certain that the running kernel cannot load any module.
fn never_loads_modules() -> bool {
    match std::fs::read_to_string(MODULES_DISABLED_SYSCTL) {
        Ok(value) => value.trim() == "1",
        // A missing sysctl proves nothing if all of `/proc/sys` is hidden, as by systemd's `ProcSubset=pid`.
        Err(error) => error.kind() == ErrorKind::NotFound && Path::new(OSTYPE_SYSCTL).exists(),
    }
}

/// Whether modprobe(8) would load a module, by the rules of modprobe.d(5). This is a dry run.
fn modprobe_would_load(module: &str) -> bool {
    let Ok(modprobe) = std::fs::read_to_string(MODPROBE_SYSCTL) else { return false };
    let modprobe = Path::new(modprobe.trim());
    let limits = Limits { time: Some(MODPROBE_TIMEOUT), ..Limits::default() };
    let call = Call { arguments: &["--dry-run", "--quiet", "--", module], limits, ..Call::new(modprobe) };
    modprobe.is_absolute() && process::run(&call).is_ok_and(|output| output.status.success())
}

/// Whether `modules.dep` exists for the running kernel, so that modprobe(8) can look up modules.
fn has_module_list() -> bool {
    let Ok(system) = nix::sys::utsname::uname() else { return false };
    Path::new("/lib/modules").join(system.release()).join("modules.dep").exists()
}

#[cfg(test)]
mod tests {
    use model::Qdiscs;

    use super::*;

    /// A user namespace may not ask for tc actions.
    mod real_root {
        use super::*;

        /// Runs in a new network namespace, so that the loopback device of the machine is not touched.
        #[test]
        #[ignore = "needs namespaces: make test"]
        fn as_root_existing_kinds_are_found_and_nothing_is_created() {
            let test = std::thread::spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root is needed: run with sudo");
                let sockets = &mut Sockets::open(None).unwrap();
                assert!(link::is_known_kind(sockets, "veth").unwrap(), "this project's tests need veth");
                assert!(!link::is_known_kind(sockets, "nosuchkind").unwrap());
                assert!(has_qdisc(sockets, "tbf").unwrap(), "this project's tests need tbf");
                assert!(has_action(sockets, "mirred").unwrap(), "this project's tests need mirred");
                assert!(!has_qdisc(sockets, "nosuchkind").unwrap());
                assert!(!has_action(sockets, "nosuchkind").unwrap());
                assert!(!modprobe_would_load("nosuchmodule"));
                assert_eq!(tc::qdiscs(sockets, 1).unwrap(), Qdiscs::default());
            });
            test.join().unwrap();
        }
    }
}
