//! `cnm install`, `cnm uninstall` and the scripts of the Debian package fail at each step, and are repeated.

/// These tests are slow, because they run the commands hundreds of times.
mod slow {
    use std::collections::HashMap;

    use cnm_tests::{Finished, Host};

    use crate::installation::install::isolate_installation;

    /// The system calls that change files.
    const CALLS: &str = "mkdir,mkdirat,linkat,rename,renameat,renameat2,unlink,unlinkat,rmdir,fsync";
    /// Prints the names, permissions and contents of the files that an installation changes.
    const LIST: &str = "cd /; places='opt usr/local usr/lib/cni run/enabled'
        find $places -printf '%p %y %m %l\\n' | sort
        find $places -type f -not -name installed.json -size -1000k -exec cksum {} + | sort
        find $places -type f -size +999k -printf '%p %s\\n' | sort
        sort var/lib/dpkg/diversions";
    /// A script that stands in for the plugins' binary, and lists fewer plugins.
    const PLUGINS: &str = "#!/bin/sh\n# /run/cnm.lock\ntest \"$1\" = --plugins && echo bridge ptp\n";
    /// A `systemctl` that only knows which units are enabled.
    const SYSTEMCTL: &str = "#!/bin/sh\ncase $1 in enable) touch /run/enabled/$3;; disable) rm -f /run/enabled/$3;; \
                             is-*) test -e /run/enabled/$2 || exit 3;; esac\n";
    /// A wrapper for a command that the package's scripts run. It counts the calls that concern three of the plugins,
    /// and fails at the call number `$FAIL`.
    const WRAPPER: &str = "#!/bin/sh\ncase \"$*\" in */bandwidth* | */dummy* | */vrf*)
        echo >>/run/calls; test $(wc -l </run/calls) != \"$FAIL\" || exit 1;; esac\nexec /usr/bin/${0##*/} \"$@\"\n";

    fn shell(host: &Host, script: &str) -> Finished {
        host.start("sh", &["-ec", &format!("PATH=/run/fake:$PATH; {script}")]).finish()
    }

    fn list(host: &Host) -> String {
        shell(host, LIST).expect_success()
    }

    fn write_script(host: &Host, path: &str, text: &str) {
        host.write_file(path, text);
        host.run(&format!("chmod 755 {path}"));
    }

    /// Saves the files. Returns a function that restores them.
    fn save(host: &Host, name: &str) -> impl Fn() {
        let places = "opt usr/local usr/lib/cni run/enabled var/lib/dpkg";
        let _ = shell(host, &format!("mkdir /run/{name}; cd /; cp -a --parents {places} /run/{name}")).expect_success();
        let script = format!(
            "cd /; for place in {places}; do find $place -mindepth 1 -delete; cp -a /run/{name}/$place/. $place; done"
        );
        move || drop(shell(host, &script).expect_success())
    }

    /// Runs a command, and returns its steps, each as a system call's name, occurrence number and arguments. Only one
    /// manual page and one unit are included.
    fn steps(host: &Host, command: &str) -> Vec<(String, usize, String)> {
        let _ = shell(host, &format!("strace -y -o /run/trace -e trace={CALLS} {command}")).expect_success();
        let (mut counts, mut steps) = (HashMap::new(), Vec::new());
        for line in host.read_file("/run/trace").unwrap().lines() {
            let Some((call, arguments)) = line.split_once('(').filter(|_| !line.starts_with("---")) else { continue };
            let number = counts.entry(call.to_owned()).and_modify(|count| *count += 1).or_insert(1);
            let is_similar = ["cnm-", "_cnm", "cnm.fish", "/zsh", "/fish"].iter().any(|part| arguments.contains(part));
            if ["/opt", "/usr/local"].iter().any(|place| arguments.contains(place))
                && (!is_similar || arguments.contains("cnm-repair.service") || arguments.contains(".cnm-install\""))
                && !arguments.contains("ENOENT")
                && !arguments.contains("ENOTEMPTY")
            {
                steps.push((call.to_owned(), *number, arguments.to_owned()));
            }
        }
        assert!(steps.len() > 10, "{steps:?}");
        steps
    }

    fn run_with_fault(
        host: &Host,
        command: &str,
        (call, number, _): &(String, usize, String),
        fault: &str,
    ) -> Finished {
        shell(host, &format!("strace -o /dev/null -e trace={call} -e inject={call}:{fault}:when={number} {command}"))
    }

    #[test]
    fn a_failure_at_any_step_changes_nothing_or_is_completed_by_a_repetition() {
        let host = &prepare_host();
        let (install, uninstall) = ("/run/archive/cnm install", "/run/archive/cnm uninstall");
        let (before, reset) = (list(host), save(host, "before"));
        let install_steps = steps(host, install);
        let (installed, reset_to_installed) = (list(host), save(host, "installed"));
        assert!(installed.contains("run/enabled/cnm-repair.service") && installed.contains("replaced-by-cnm/bridge"));

        for step in &install_steps {
            // A kill between two renames leaves the most incomplete state.
            let faults =
                if step.0.starts_with("rename") { &["error=ENOSPC", "signal=KILL"][..] } else { &["error=ENOSPC"] };
            for fault in faults {
                reset();
                let failed = run_with_fault(host, install, step, fault);
                if fault.starts_with("error") && failed.status.success() {
                    assert!(failed.error_text().contains("warning"), "{step:?}");
                } else if fault.starts_with("error") {
                    assert_eq!(list(host), before, "{step:?}: {}", failed.error_text());
                }
                let _ = shell(host, install).expect_success();
                assert_eq!(list(host), installed, "{step:?} {fault}");
            }
        }

        reset_to_installed();
        let uninstall_steps = steps(host, uninstall);
        assert_eq!(list(host), before);
        for step in &uninstall_steps {
            reset_to_installed();
            let failed = run_with_fault(host, uninstall, step, "error=EIO");
            if !failed.status.success() {
                let _ = shell(host, uninstall).expect_success();
            } else if failed.error_text().contains("warning: cannot delete /usr/local/") {
                // The installation's manifest is gone, so the last empty directories can only be reported.
                let _ = shell(host, "find /usr/local -mindepth 1 -type d -empty -delete").expect_success();
            }
            assert_eq!(list(host), before, "{step:?}: {}", failed.error_text());
        }
    }

    /// Calls the scripts as dpkg does: `postrm abort-install` after a failure of `preinst`.
    #[test]
    fn the_scripts_of_the_package_survive_a_failure_at_any_step() {
        let host = &prepare_host();
        for (name, text) in [
            ("preinst", include_str!("../../../../packaging/debian/preinst")),
            ("postrm", include_str!("../../../../packaging/debian/postrm")),
        ] {
            write_script(host, &format!("/run/{name}"), text);
        }
        for command in ["dpkg-divert", "ln", "mv", "rm"] {
            write_script(host, &format!("/run/wrappers/{command}"), WRAPPER);
        }
        let succeeds_with_fault = |line: &str, step: usize| {
            shell(host, &format!(": >/run/calls; FAIL={step} PATH=/run/wrappers:$PATH /run/{line}")).status.success()
        };
        let run = |script: &str| drop(shell(host, script).expect_success());
        let before = list(host);

        let mut step = 1;
        while !succeeds_with_fault("preinst install", step) {
            run("/run/postrm abort-install");
            assert_eq!(list(host), before, "step {step} of preinst");
            step += 1;
        }
        assert!(step > 6, "preinst has {step} steps");

        // dpkg replaces the plugins by a rename, and deletes them before `postrm remove`.
        run("rm /usr/lib/cni/bandwidth /usr/lib/cni/vrf");
        let reset = save(host, "removed");
        let mut step = 1;
        while !succeeds_with_fault("postrm remove", step) {
            run("/run/postrm remove");
            assert_eq!(list(host), before, "step {step} of postrm");
            reset();
            step += 1;
        }
        assert!(step > 6, "postrm has {step} steps");
        assert_eq!(list(host), before);
    }

    /// Returns a host with an archive of cnm, and with plugins of another project.
    fn prepare_host() -> Host {
        let host = Host::new();
        isolate_installation(&host);
        host.run("mkdir -p /run/enabled /run/systemd/system");
        host.run("mount -t tmpfs tmpfs /var/lib/dpkg");
        for file in ["status", "diversions", "diversions-old"] {
            host.write_file(&format!("/var/lib/dpkg/{file}"), "");
        }
        for name in ["cnm-plugins", "cnm-resolver", "overlay-agent"] {
            write_script(&host, &format!("/run/archive/{name}"), PLUGINS);
        }
        write_script(&host, "/run/fake/systemctl", SYSTEMCTL);
        for path in ["/opt/cni/bin/bridge", "/usr/lib/cni/bandwidth", "/usr/lib/cni/bridge", "/usr/lib/cni/vrf"] {
            write_script(&host, path, &format!("{path} of another project"));
        }
        host
    }
}
