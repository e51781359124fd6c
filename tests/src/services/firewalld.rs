//! The real firewalld, with a D-Bus daemon, in the namespaces of a host.

use nix::sys::signal::Signal;

use crate::{Host, Running, eventually};

const BUS: &str = r#"<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen>
<auth>EXTERNAL</auth><policy context="default"><allow user="*"/><allow own="*"/><allow send_destination="*"/>
<allow send_type="method_call"/><allow receive_sender="*"/></policy></busconfig>"#;

/// firewalld on a host. It ends when this value is dropped.
#[derive(Debug)]
pub struct Firewalld {
    daemon: Running,
    _bus: Running,
}

impl Firewalld {
    /// Starts firewalld, and waits until it has created its rules.
    ///
    /// # Panics
    /// If firewalld is not installed.
    #[must_use]
    #[track_caller]
    pub fn start(host: &Host) -> Self {
        for program in ["dbus-daemon", "firewalld"] {
            host.require_program(program);
        }
        host.run("mount -t tmpfs none /var/log");
        host.run("mkdir -p /run/dbus");
        host.write_file("/run/bus.conf", BUS);
        let bus = host.start("dbus-daemon", &["--config-file=/run/bus.conf", "--nofork", "--nopidfile"]);
        eventually("the D-Bus daemon listens", || {
            let sockets = host.run("ss -Hx state listening");
            if sockets.contains("/run/dbus/system_bus_socket") { Ok(()) } else { Err(sockets) }
        });
        let firewalld = host.start("firewalld", &["--nofork", "--nopid"]);
        Self::wait(host);
        Self { daemon: firewalld, _bus: bus }
    }

    /// Sends a signal to firewalld.
    pub fn signal(&self, signal: Signal) {
        self.daemon.signal(signal);
    }

    /// Waits until firewalld has created its rules.
    ///
    /// # Panics
    /// If the wait times out.
    #[track_caller]
    pub fn wait(host: &Host) {
        eventually("firewalld runs", || {
            let state = host.try_run("firewall-cmd --state");
            state.status.success().then_some(()).ok_or_else(|| state.error_text())
        });
    }
}
