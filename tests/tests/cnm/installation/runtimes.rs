//! Where the installed runtimes look for plugins, and what cnm says and does about it. Scripts stand for the runtimes.

use cnm_tests::{Plugins, eventually};
use serde_json::{Value, json};

use super::install::isolate_installation;
use crate::test_host::TestHost;

pub(super) const CONTAINERD: &str = "/etc/containerd/config.toml";
/// What the stand-in for containerd prints without a file.
const DEFAULTS: &str = "/run/defaults.toml";
const PODMAN: &str = "/etc/containers/containers.conf";
/// The table with containerd's CNI settings in a file of version 2.
pub(super) const CNI_2: &str = "[plugins.'io.containerd.grpc.v1.cri'.cni]";

/// Creates a host whose only runtimes are `programs`, like `podman 4.3.1`. `/usr/lib/cni` has the reference plugins.
fn host_with(programs: &[&str]) -> TestHost {
    let host = TestHost::new().with_variable("NETCONFPATH", "/etc/cni/net.d");
    host.run(&format!("cp -R {} /run/reference", Plugins::reference().directory()));
    isolate_installation(&host);
    host.run("cp -Rs /run/reference/. /usr/lib/cni");
    host.run("rm -rf /etc/containerd /etc/crio");
    host.write_file(DEFAULTS, format!("version = 2\n{CNI_2}\nbin_dir = '/opt/cni/bin'"));
    host.write_file("/run/empty", "");
    for program in ["/usr/bin/containerd", "/usr/bin/crio", "/usr/bin/podman", "/usr/lib/podman/netavark"] {
        // The machine may lack the program.
        let _ = host.try_run(&format!("mount --bind /run/empty {program}"));
    }
    for line in programs {
        let path = format!("/usr/local/sbin/{}", line.split(' ').next().unwrap());
        let script = format!(
            "case $* in --version) echo {line} ;; *null*migrate) cat {DEFAULTS} ;; *migrate) cat $2 ;; *) exit 1 ;; esac"
        );
        host.write_file(&path, format!("#!/bin/sh\n{script}\n"));
        host.run(&format!("chmod +x {path}"));
    }
    host
}

/// Returns the directory whose plugins would ignore an allow-list according to `cnm status`, `unknown`, or `none`.
pub(super) fn reported_directory(host: &TestHost) -> String {
    let status = host.cnm_json("status closed");
    if status["notExamined"].to_string().contains("uses cnm's plugins") {
        return "unknown".into();
    }
    let warnings = status["warnings"].to_string();
    let directory = warnings.split_once("runs the plugins in ").and_then(|(_, rest)| rest.split(',').next());
    directory.unwrap_or("none").into()
}

/// Creates a host with a restricted network, and the reference plugins in `/opt/cni/bin`, `/opt/a` and `/opt/b`, too.
pub(super) fn host_with_network(programs: &[&str]) -> TestHost {
    let host = host_with(programs);
    host.run("mkdir /opt/cni");
    for directory in ["/opt/cni/bin", "/opt/a", "/opt/b"] {
        host.run(&format!("ln -s /run/reference {directory}"));
    }
    add_own_file(&host, "closed", &json!({"allowTo": ["none"]}));
    host
}

/// Writes the file of a network that runs with any plugins. `keys` are for its plugin `firewall`.
fn add_own_file(host: &TestHost, name: &str, keys: &Value) {
    let ipam = json!({"type": "host-local", "subnet": format!("10.80.{}.0/24", name.len())});
    let mut firewall = keys.clone();
    firewall["type"] = json!("firewall");
    let plugins = json!([{"type": "bridge", "bridge": name, "isGateway": true, "ipam": ipam}, firewall]);
    let network = json!({"cniVersion": "1.0.0", "name": name, "plugins": plugins});
    host.write_file(&format!("/etc/cni/net.d/{name}.conflist"), network.to_string());
}

#[test]
fn containerd_is_unknown_if_it_prints_no_directory() {
    let host = host_with_network(&["containerd 2.1.9"]);
    assert_eq!(reported_directory(&host), "/opt/cni/bin");
    host.write_file(DEFAULTS, "");
    assert_eq!(reported_directory(&host), "unknown");
    assert!(host.cnm("status").contains("lists for closed, which containerd might ignore"));
}

#[test]
fn containerd_concerns_only_the_first_file() {
    let host = host_with_network(&["containerd 1.7.24"]);
    add_own_file(&host, "later", &json!({"allowTo": ["none"]}));
    assert!(!host.cnm("status").contains("lists for later, which"));
    host.write_file(CONTAINERD, format!("version = 2\n{CNI_2}\nbin_dir = '/opt/cni/bin'\nmax_conf_num = 0"));
    assert!(host.cnm("status").contains("lists for later, which containerd would ignore"));
}

#[test]
fn a_daemon_that_cannot_be_asked_is_unknown() {
    // k3s has a containerd in its own binary.
    for (binary, name, flag) in [("k3s", "containerd", "--log-level=info"), ("crio", "crio", "--cni-plugin-dir=/opt/b")]
    {
        let host = host_with_network(&[&format!("{name} 1.7.24")]);
        host.run("mkdir /run/links");
        host.run(&format!("cp /usr/bin/perl /run/{binary}"));
        host.run(&format!("ln -s /run/{binary} /run/links/{name}"));
        let daemon = host.start(&format!("/run/links/{name}"), &["-e", "sleep 100", "--", flag]);
        eventually("the daemon runs", || match host.read_file(&format!("/proc/{}/cmdline", daemon.pid())) {
            Some(line) if line.contains(flag) => Ok(()),
            line => Err(format!("{line:?}")),
        });
        assert_eq!(reported_directory(&host), "unknown");
    }
}

#[test]
fn crios_last_file_decides() {
    let host = host_with_network(&["crio 1.34.0"]);
    assert_eq!(reported_directory(&host), "/opt/cni/bin");
    for (file, directories, expected) in [
        ("crio.conf", "\n'/opt/x',\n'/opt/a/',\n", "/opt/a"),
        ("crio.conf.d/20-late", "'/opt/b'", "/opt/b"),
        ("crio.conf.d/10-early.conf", "'/opt/a'", "/opt/b"),
        ("crio.conf.d/30-cnm.conf", &format!("'{}', '/opt/a'", host.plugins().directory()), "none"),
    ] {
        host.write_file(&format!("/etc/crio/{file}"), format!("[crio.network]\nplugin_dirs = [{directories}]"));
        assert_eq!(reported_directory(&host), expected, "{file}");
    }
}

#[test]
fn podman_concerns_networks_only_with_its_cni_backend() {
    for (version, setting, chosen, expected) in [
        ("3.0.1", "", None, "/usr/lib/cni"),
        ("4.3.1", "", None, "/usr/lib/cni"),
        ("4.3.1", "", Some("netavark"), "none"),
        ("4.3.1", "network_backend = 'netavark'", Some("cni"), "none"),
        ("4.3.1", "network_backend = 'cni'\ncni_plugin_dirs = [\n'/opt/a',\n]", Some("netavark"), "/opt/a"),
        ("4.3.1", "Network_Backend = 'cni'\nCNI_Plugin_Dirs = ['/opt/a']", Some("netavark"), "/opt/a"),
        ("4.9.3", "cni_plugin_dirs = ['/opt/a', {append = true}]", Some("cni"), "/usr/lib/cni"),
        ("4.9.3", "cni_plugin_dirs = [", Some("cni"), "unknown"),
        ("5.4.2", "", None, "none"),
        ("6.1.0", "", Some("cni"), "none"),
    ] {
        let host = host_with_network(&[&format!("podman version {version}"), "netavark 1.4.0"]);
        host.write_file(PODMAN, format!("[network]\n{setting}"));
        if let Some(backend) = chosen {
            host.write_file("/var/lib/containers/storage/defaultNetworkBackend", backend);
        }
        assert_eq!(reported_directory(&host), expected, "{version} {setting} {chosen:?}");
    }
}

#[test]
fn only_podman_5_reads_roots_own_file() {
    for (version, expected) in [("4.9.3", "/opt/a"), ("5.4.2", "/opt/b")] {
        let host = host_with_network(&[&format!("podman version {version}")]).with_variable("HOME", "/run/home");
        host.write_file(PODMAN, "[network]\nnetwork_backend = 'cni'\ncni_plugin_dirs = ['/opt/a']");
        host.write_file("/run/home/.config/containers/containers.conf", "[network]\ncni_plugin_dirs = ['/opt/b']");
        assert_eq!(reported_directory(&host), expected, "{version}");
    }
}

#[test]
fn update_and_status_warn_of_an_own_file_without_a_container() {
    let host = host_with(&["podman version 4.3.1"]);
    add_own_file(&host, "open", &json!({}));
    assert!(!host.cnm("status").contains("warning"));

    let warnings = host.cnm_warnings("network update open -o allowTo=internet");
    assert!(warnings.contains("isolate open (allowTo)"), "{warnings}");

    let status = host.cnm("status");
    assert!(status.contains("open (allowTo)") && !status.contains("in force"), "{status}");
    assert_eq!(host.cnm_json("status")["allowListsIgnoredBy"], json!({"open": ["podman"]}));
}

#[test]
fn create_asks_no_runtime_and_status_names_the_one_that_cannot_run_the_network() {
    let host = host_with(&["podman version 4.3.1"]);
    let script = host.read_file("/usr/local/sbin/podman").unwrap();
    host.write_file("/usr/local/sbin/podman", script.replacen('\n', "\n: >/run/asked\n", 1));
    assert_eq!(host.cnm_warnings("network create -o allowTo=none closed"), "");
    assert_eq!(host.read_file("/run/asked"), None);

    let status = host.cnm_json("status");
    assert!(status["warnings"].to_string().contains("cannot start containers in closed"), "{status}");
    assert!(status["allowListsIgnoredBy"].is_null(), "{status}");
    assert!(host.read_file("/run/asked").is_some());
}

/// These tests copy all plugins, which are large without optimisation.
mod slow {
    use super::*;

    fn run_json(host: &TestHost, line: &str) -> Value {
        serde_json::from_str(&host.run(&format!("{line} --json"))).unwrap()
    }

    #[test]
    fn each_printed_command_works_with_the_directories_of_the_installation() {
        let host = host_with(&["containerd 1.7.24", "crio 1.34.0", "podman version 5.4.2"]);
        host.write_file(CONTAINERD, format!("version = 2\n{CNI_2}\nbin_dir = '/usr/lib/cni'"));
        let files = host.run("find /opt /usr/local /usr/lib/cni -printf %p:%l\\n");

        let install =
            "/run/archive/cnm install /opt/net --bin-dir /opt/bin --driver-dir /opt/drivers --unit-dir /opt/units";
        let runtimes = run_json(&host, install)["runtimes"].take();
        host.run("rm -r /run/archive");
        for index in 0..3 {
            assert_eq!(runtimes[index]["usesCnm"], false, "{runtimes}");
            let installed = run_json(&host, runtimes[index]["command"].as_str().unwrap());
            assert_eq!(installed["runtimes"][index]["usesCnm"], true, "{installed}");
        }
        assert_eq!(host.list_directory("/usr/local"), ["libexec", "sbin"]);

        host.run("/opt/bin/cnm uninstall --bin-dir /opt/bin");
        let sorted = |text: &str| std::collections::BTreeSet::from_iter(text.lines().map(str::to_owned));
        assert_eq!(sorted(&host.run("find /opt /usr/local /usr/lib/cni -printf %p:%l\\n")), sorted(&files));
    }

    #[test]
    fn an_upgrade_reaches_cnms_files_in_all_directories_and_no_others() {
        let host = host_with(&["podman version 4.3.1"]);
        Plugins::last_release().copy_to(&host, "/run/old");
        host.run("/run/old/cnm install /usr/local/lib/cni");
        host.write_file("/usr/local/lib/cni/sbr", "another project's plugin");
        host.run("rm /usr/local/lib/cni/vrf");

        host.run("/run/archive/cnm install");

        host.run("cmp /run/archive/cnm-plugins /usr/local/lib/cni/bridge");
        host.run("cmp /run/archive/cnm-plugins /usr/local/lib/cni/cnm-tuning");
        host.run("cmp /run/archive/cnm-resolver /usr/local/lib/cni/cnm-resolver");
        assert_eq!(host.read_file("/usr/local/lib/cni/sbr").unwrap(), "another project's plugin");
        host.run("test ! -e /usr/local/lib/cni/vrf");
        host.run("grep CNI_PATH=/usr/local/lib/cni: /usr/local/lib/systemd/system/cnm-repair.service");
    }

    #[test]
    fn shadowed_plugins_return_and_are_shadowed_again() {
        let host = host_with(&["podman version 4.3.1"]);
        host.run("/run/archive/cnm install");
        assert_eq!(run_json(&host, "/usr/local/bin/cnm uninstall --restore-plugins")["linked"], json!({}));

        for _ in 0..2 {
            host.run("/usr/local/bin/cnm install /usr/local/lib/cni");
            host.run("cmp /run/archive/cnm-plugins /usr/local/lib/cni/bridge");
            for _ in 0..2 {
                host.run("/usr/local/bin/cnm uninstall --restore-plugins");
                assert_eq!(host.run("readlink /usr/local/lib/cni/bridge"), "/usr/lib/cni/bridge\n");
                host.run("cmp /run/archive/cnm-plugins /opt/cni/bin/bridge");
            }
        }

        host.run("/usr/local/bin/cnm uninstall");
        assert_eq!(host.list_directory("/usr/local"), ["sbin"]);
        assert_eq!(host.list_directory("/opt"), [""; 0]);
    }

    #[test]
    fn podman_4_is_unknown_if_its_storage_predates_its_choice_of_a_backend() {
        let host = host_with(&["podman version 4.3.1", "netavark 1.4.0"]);
        host.write_file("/var/lib/containers/storage/vfs-images/images.json", "[{}]");
        let printed = host.run("/run/archive/cnm install");
        assert!(printed.ends_with("run `podman info`, and repeat this command\n"), "{printed}");
    }

    #[test]
    fn unreadable_settings_are_reported_as_unknown() {
        let host = host_with(&["containerd 1.7.24"]);
        host.write_file(CONTAINERD, "[plugins");
        let printed = host.run("/run/archive/cnm install");
        let last = printed.lines().last().unwrap();
        assert!(last.starts_with("containerd may not use cnm") && last.contains(CONTAINERD), "{printed}");
    }
}
