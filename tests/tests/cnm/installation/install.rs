//! `cnm install` and `cnm uninstall`.

use std::collections::BTreeSet;

use cnm_tests::{Host, eventually};
use serde_json::{Value, json};

use crate::prune::starting_containers::run_during_add;
use crate::test_host::TestHost;

#[test]
fn root_installs_and_upgrades_without_the_right_to_read_the_firewall() {
    let host = TestHost::new();
    host.plugins().copy_to(&host, "/run/new");
    for directory in ["/opt", "/usr/local", "/usr/lib/cni"] {
        host.run(&format!("mount -t tmpfs tmpfs {directory}"));
    }

    for command in ["/run/new/cnm install", "/usr/local/bin/cnm upgrade"] {
        host.run(&format!("setpriv --bounding-set=-net_admin {command}"));
    }

    assert!(host.run("/opt/cni/bin/portmap --plugins").contains("portmap"));
}

#[test]
fn the_programs_of_cargo_are_installed_by_one_command() {
    const CNM: &str = "/run/cargo/cnm";
    let host = TestHost::new();
    host.plugins().copy_to(&host, "/run/cargo");
    let command = |arguments: &str| format!("env NETCONFPATH=/run/conf {CNM} {arguments}");
    let run = |arguments: &str| host.run(&command(arguments));
    for directory in ["/opt", "/usr/local", "/usr/lib/cni"] {
        host.run(&format!("mount -t tmpfs tmpfs {directory}"));
    }
    let _one = host.sandbox("one");
    run("create web");
    let error = host.try_run(&command("connect web one")).error_text();
    assert!(error.contains("run `cnm install`"), "{error}");
    // Twice, like an upgrade.
    for _ in 0..2 {
        let text = run("install --json");
        let installed: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(installed["plugins"]["folder"], json!("/opt/cni/bin"));
    }
    // A killed command leaves links to the installed programs, which may be running.
    host.write_file("/opt/old", "old");
    host.run("mkdir /opt/cni/bin/.cnm-install");
    host.run("ln /opt/old /opt/cni/bin/.cnm-install/bridge");
    run("install");
    assert_eq!(host.read_file("/opt/old").unwrap(), "old");
    assert!(host.run("ls -A /opt/cni/bin").starts_with("bandwidth\n"));
    run("connect web one");
    run("disconnect web one");
    assert_eq!(host.run("ls -A /usr/local/libexec/netavark"), "cnm-bridge\ncnm-macvlan\noverlay\n");
    assert!(host.run("/opt/cni/bin/portmap --plugins").contains("portmap"));
    for unit in ["overlay-agent.service", "cnm-overlay@.service", "cnm-ingress.service"] {
        assert!(
            host.read_file(&format!("/usr/local/lib/systemd/system/{unit}")).unwrap().contains("ExecStart"),
            "{unit}"
        );
    }
    assert!(host.read_file("/usr/local/lib/systemd/system/cnm-overlay.socket").unwrap().contains("ListenStream"));
    assert!(host.read_file("/usr/local/lib/systemd/system/cnm-ingress.path").unwrap().contains("[Path]"));
    run("install /run/cni");
    assert!(host.run("ls -A /run/cni").starts_with("bandwidth\nbridge\n"));
}

/// The unpacked archive.
const CNM: &str = "/run/archive/cnm";

/// Puts the binaries into `/run/archive`, and hides the machine's directories that an installation changes.
pub(crate) fn isolate_installation(host: &Host) {
    host.plugins().copy_to(host, "/run/archive");
    for directory in ["/opt", "/usr/local", "/usr/lib/cni"] {
        host.run(&format!("mount -t tmpfs tmpfs {directory}"));
    }
    // `cnm uninstall` deletes files in these directories. Overlays keep the machine's files safe.
    for (directory, name) in [("/etc", "etc"), ("/var/lib", "lib")] {
        if host.try_run(&format!("findmnt --types overlay {directory}")).status.success() {
            continue;
        }
        host.run(&format!("mkdir /run/.cnm-tests-{name} /run/.cnm-tests-{name}-work"));
        let layers = format!("upperdir=/run/.cnm-tests-{name},workdir=/run/.cnm-tests-{name}-work");
        host.run(&format!("mount -t overlay -o lowerdir={directory},{layers} overlay {directory}"));
        host.run(&format!("mkdir -p {directory}/cni"));
        host.run(&format!("mount -t tmpfs tmpfs {directory}/cni"));
    }
}

/// Creates a host with the binaries in a directory like the archive, and with two plugins of another project.
fn host_with_other_plugins() -> TestHost {
    let host = TestHost::new();
    isolate_installation(&host);
    host.write_file("/opt/cni/bin/bridge", "other bridge");
    host.write_file("/opt/cni/bin/calico", "calico");
    host.run("ln -s calico /opt/cni/bin/portmap");
    host
}

/// Like [`host_with_other_plugins`], with a script in place of the large binary of the plugins.
fn host_with_small_plugins() -> TestHost {
    let host = host_with_other_plugins();
    host.write_file("/run/archive/cnm-plugins", "#!/bin/sh\n# /run/cnm.lock\necho bridge portmap ptp vxlan-overlay\n");
    host
}

fn list_files(host: &TestHost, directories: &str) -> BTreeSet<String> {
    let list = format!("find {directories} -type d -printf %p:%m\\n -o -printf %p:%m:%s:%l\\n");
    host.run(&list).lines().map(String::from).collect()
}

#[test]
fn install_changes_nothing_if_the_plugins_binary_is_damaged() {
    let host = host_with_other_plugins();
    let before = list_files(&host, "/opt /usr/local");
    for script in ["#!/bin/sh\n", "#!/bin/sh\necho bridge; exit 1\n"] {
        host.write_file("/run/archive/cnm-plugins", script);
        let install = host.try_run(&format!("{CNM} install"));
        assert!(!install.status.success() && install.error_text().contains("unpack the archive again"), "{install:?}");
        assert_eq!(list_files(&host, "/opt /usr/local"), before);
    }
}

#[test]
fn uninstall_keeps_what_others_have_written() {
    let host = host_with_other_plugins();
    let _one = host.sandbox("one");
    host.run(&format!("{CNM} install"));
    host.run("/usr/local/bin/cnm connect bridge one");
    host.run("/usr/local/bin/cnm disconnect bridge one");
    host.run("nft add chain inet cnm admin");
    host.run("nft add rule inet cnm admin ip saddr 192.0.2.1 drop");
    host.run("iptables -A CNI-ADMIN -s 192.0.2.1 -j DROP");
    let conflist = json!({"cniVersion": "1.0.0", "name": "mine", "plugins": [{"type": "bridge"}]}).to_string();
    host.write_file("/etc/cni/net.d/10-mine.conflist", &conflist);
    // Another installer replaces a plugin.
    host.write_file("/opt/cni/bin/bridge", "newer bridge");
    assert!(host.run("/opt/cni/bin/portmap --plugins").contains("portmap"), "it has overwritten only one plugin");

    let uninstalled = host.try_run("/usr/local/bin/cnm uninstall");
    let _ = uninstalled.expect_success();
    assert!(uninstalled.error_text().contains("table inet cnm is kept"), "{}", uninstalled.error_text());
    assert!(host.run("nft list chain inet cnm admin").contains("192.0.2.1"));
    assert!(host.run("iptables -S CNI-ADMIN").contains("192.0.2.1"));
    assert_eq!(host.read_file("/etc/cni/net.d/10-mine.conflist"), Some(conflist));
    assert_eq!(host.list_directory("/opt/cni/bin"), ["bridge", "calico", "portmap", "replaced-by-cnm"]);
    assert_eq!(host.read_file("/opt/cni/bin/replaced-by-cnm/bridge").unwrap(), "other bridge");
    assert!(uninstalled.text().contains("kept /opt/cni/bin/replaced-by-cnm/bridge"), "{}", uninstalled.text());
    assert_eq!(host.read_file("/opt/cni/bin/bridge").unwrap(), "newer bridge");
}

#[test]
fn no_backup_is_lost_to_another_installer_or_to_the_hard_links_of_0_2_0() {
    let host = host_with_small_plugins();
    host.run(&format!("{CNM} install"));
    host.write_file("/opt/cni/bin/bridge", "newer bridge");
    host.run(&format!("{CNM} install"));

    // Simulate `cp portmap /opt/cni/bin` over a 0.2.0 installation, whose plugins are hard links to one file.
    host.write_file("/opt/copied", "copied portmap");
    for name in host.run("/run/archive/cnm-plugins --plugins").split_whitespace() {
        host.run(&format!("ln -f /opt/copied /opt/cni/bin/{name}"));
    }
    host.run(&format!("{CNM} uninstall"));
    assert_eq!(host.list_directory("/opt/cni/bin"), ["bridge", "calico", "portmap", "replaced-by-cnm"]);
    assert_eq!(host.read_file("/opt/cni/bin/bridge").unwrap(), "newer bridge");
    assert_eq!(host.read_file("/opt/cni/bin/replaced-by-cnm/bridge.1").unwrap(), "other bridge");
}

#[test]
fn units_name_the_directories_and_another_installation_is_reported() {
    let host = host_with_small_plugins();
    host.write_file("/usr/local/bin/cnm", "an earlier version");
    let installed = host.try_run(&format!("{CNM} install /opt/net --bin-dir /opt/bin"));
    assert!(installed.expect_success().contains("set CNI_PATH=/opt/net"), "{}", installed.text());
    assert!(installed.error_text().contains("/usr/local/bin/cnm, /opt/cni/bin/bridge"), "{}", installed.error_text());

    let unit = host.read_file("/usr/local/lib/systemd/system/cnm-repair.service").unwrap();
    assert!(
        unit.contains("\nEnvironment=CNI_PATH=/opt/net:") && unit.contains("\nExecStart=/opt/bin/cnm repair"),
        "{unit}"
    );
}

#[test]
fn uninstall_switches_its_forwarding_off_unless_another_program_may_need_it() {
    for other in [None, Some("ip link add virbr0 up type bridge"), Some("iptables -t nat -A PREROUTING -j ACCEPT")] {
        let host = host_with_other_plugins();
        let (_outside, _one) = (host.outside(), host.sandbox("one"));
        host.run(&format!("{CNM} install"));
        host.run("/usr/local/bin/cnm network create --ipv6 shop");
        host.run("/usr/local/bin/cnm connect shop one -p 8080:80");
        host.run("/usr/local/bin/cnm disconnect shop one");
        if let Some(command) = other {
            host.run(command);
        }

        let warnings = host.try_run("/usr/local/bin/cnm uninstall --force").error_text();
        let tables = host.run("nft list tables");
        for (key, family) in [("net/ipv4/ip_forward", "ip"), ("net/ipv6/conf/all/forwarding", "ip6")] {
            let table = format!("table {family} cnm-forwarding");
            let stays = [host.sysctl(key) == "1", tables.contains(&table), warnings.contains(&table)];
            assert_eq!(stays, [other.is_some(); 3], "{other:?}: {warnings}");
        }
    }
}

#[test]
fn uninstall_refuses_while_a_container_is_starting() {
    let host = host_with_small_plugins();
    host.run(&format!("{CNM} install"));
    let conf = cnm_tests::Conf::bridge("web").subnet("10.7.0.0/24").with_nat();
    let uninstall = || host.try_run("/usr/local/bin/cnm uninstall");
    let error = run_during_add(&host, &conf, &host.sandbox("one"), uninstall).error_text();
    assert!(error.contains("cannot uninstall while containers are connected: one in web"), "{error}");
}

#[test]
fn uninstall_refuses_while_podman_has_a_network_with_a_driver_of_cnm() {
    let host = host_with_small_plugins();
    host.run(&format!("{CNM} install"));
    let network = json!({"name": "shop", "id": "1".repeat(64), "driver": "cnm-bridge", "network_interface": "shop0",
        "subnets": [{"subnet": "10.89.0.0/24", "gateway": "10.89.0.1"}], "ipv6_enabled": false, "internal": false,
        "dns_enabled": false});
    host.write_file("/etc/containers/networks/shop.json", network.to_string());
    let error = host.try_run("/usr/local/bin/cnm uninstall").error_text();
    assert!(error.contains("podman network rm shop"), "{error}");
    host.run("test -e /usr/local/libexec/netavark/cnm-bridge");

    // `podman network rm` leaves the file in which the network remembers its containers.
    host.write_file("/var/lib/cni/.shop.ips", "10.89.0.2 released named 1 web\n");
    host.run("rm /etc/containers/networks/shop.json");
    host.run("/usr/local/bin/cnm uninstall");
    assert_eq!(host.read_file("/var/lib/cni/.shop.ips"), None);
}

#[test]
fn with_root_only_files_are_installed_and_removed() {
    let host = host_with_other_plugins();
    let _one = host.sandbox("one");
    host.write_file("/run/stage/cni/vlan", "other vlan");
    let before = list_files(&host, "/run/stage /opt /usr/local");
    host.run(&format!("{CNM} install /cni --bin-dir /usr/bin --root /run/stage"));
    assert!(!host.read_file("/run/stage/usr/share/cnm/installed.json").unwrap().contains("stage"));
    host.run(&format!("env CNI_PATH=/run/stage/cni {CNM} connect bridge one"));

    for line in ["uninstall", "uninstall --root /run/stage"] {
        let error = host.try_run(&format!("{CNM} {line}")).error_text();
        assert!(error.contains("recorded no installation") && error.contains("--bin-dir"), "{error}");
    }
    host.run(&format!("{CNM} uninstall --bin-dir /usr/bin --root /run/stage"));
    assert_eq!(list_files(&host, "/run/stage /opt /usr/local"), before);
    host.cnm("check bridge one");
    host.cnm("disconnect bridge one");
}

/// Returns how many different files `cnm` and podman's drivers are, below `root`.
fn count_copies_of_cnm(host: &TestHost, root: &str) -> usize {
    let mut inodes = BTreeSet::new();
    for name in ["bin/cnm", "libexec/netavark/cnm-bridge", "libexec/netavark/cnm-macvlan", "libexec/netavark/overlay"] {
        host.run(&format!("cmp {CNM} {root}/usr/local/{name}"));
        inodes.insert(host.run(&format!("stat -c %d:%i {root}/usr/local/{name}")));
    }
    inodes.len()
}

#[test]
fn podmans_drivers_become_links_to_the_command() {
    let host = host_with_small_plugins();
    let drivers = "/run/stage/usr/local/libexec/netavark";
    host.write_file(&format!("{drivers}/overlay"), "another project's driver");
    let before = list_files(&host, "/run/stage");
    // 0.3.0 installed the drivers as copies, not as links.
    host.run(&format!("cp {CNM} {drivers}/cnm-bridge"));

    for _ in 0..2 {
        host.run(&format!("{CNM} install --root /run/stage"));
        assert_eq!(count_copies_of_cnm(&host, "/run/stage"), 1);
    }
    assert!(host.run(&format!("{drivers}/overlay info")).contains("api_version"));
    host.run(&format!("{CNM} uninstall --root /run/stage"));
    assert_eq!(list_files(&host, "/run/stage"), before);
}

#[test]
fn podmans_drivers_share_one_copy_on_another_file_system() {
    let host = host_with_small_plugins();
    host.run("mkdir /usr/local/libexec");
    host.run("mount -t tmpfs tmpfs /usr/local/libexec");
    host.run(&format!("{CNM} install"));
    assert_eq!(count_copies_of_cnm(&host, ""), 2);
}

/// A command prefix that imitates a file system without hard links.
const NO_HARD_LINKS: &str = "strace -o /dev/null -e inject=linkat:error=EPERM";

#[test]
fn plugins_are_replaced_and_restored_without_hard_links() {
    let host = host_with_small_plugins();
    host.run("chown 7:8 /opt/cni/bin/bridge");
    let describe = || host.run("stat -c %u:%g:%a:%y /opt/cni/bin/bridge");
    let (files, bridge) = (list_files(&host, "/opt /usr/local"), describe());

    for _ in 0..2 {
        host.run(&format!("{NO_HARD_LINKS} {CNM} install --root /"));
        assert_eq!(host.list_directory("/opt/cni/bin/replaced-by-cnm"), ["bridge", "portmap"]);
    }
    host.run(&format!("{NO_HARD_LINKS} {CNM} uninstall --root /"));

    assert_eq!((list_files(&host, "/opt /usr/local"), describe()), (files, bridge));
    assert_eq!(host.read_file("/opt/cni/bin/bridge").unwrap(), "other bridge");
}

#[test]
fn a_failed_stat_loses_no_plugin_of_another_project() {
    let host = host_with_small_plugins();
    let assert_fails = |path: &str, command: &str| {
        let strace = format!("strace -o /dev/null -P {path} -e inject=%%stat:error=EIO:when=1");
        let error = host.try_run(&format!("{strace} {CNM} {command} --root /")).error_text();
        assert!(error.contains(&format!("cannot read {path}")), "{command}: {error}");
    };

    assert_fails("/opt/cni/bin/bridge", "install");
    host.run(&format!("{CNM} install --root /"));
    assert_fails("/opt/cni/bin/replaced-by-cnm/bridge", "uninstall");
    host.run(&format!("{CNM} uninstall --root /"));

    assert_eq!(host.read_file("/opt/cni/bin/bridge").unwrap(), "other bridge");
}

/// These tests copy all binaries, which are large without optimisation.
mod slow {
    use super::*;

    #[test]
    fn uninstall_lists_the_networks_asks_on_a_terminal_and_keeps_their_directory() {
        let host = host_with_other_plugins();
        host.run(&format!("{CNM} install"));
        host.run("/usr/local/bin/cnm network create shop");
        let answer = |word: &str| {
            host.start("sh", &["-c", &format!("echo {word} | script -qec '{CNM} uninstall' /dev/null")]).finish()
        };

        let refused = answer("no");
        assert!(refused.text().contains("will be deleted: shop") && !refused.status.success(), "{}", refused.text());
        host.run("/usr/local/bin/cnm network exists shop");
        assert!(answer("yes").expect_success().contains("cnm is uninstalled"));
        assert_eq!(host.run("ls -A /etc/cni/net.d"), "");
    }

    #[test]
    fn ipam_needs_no_child_process_with_the_installed_copies() {
        let host = host_with_other_plugins();
        let _one = host.sandbox("one");
        host.run(&format!("{CNM} install"));
        host.run("strace -f -o /run/trace -e trace=execve /usr/local/bin/cnm connect bridge one");
        let trace = host.read_file("/run/trace").unwrap();
        let count = |plugin: &str| trace.matches(&format!("[\"/opt/cni/bin/{plugin}\"]")).count();
        assert_eq!((count("bridge"), count("host-local")), (1, 0), "{trace}");
    }

    #[test]
    fn uninstall_restores_the_replaced_plugins_and_the_host() {
        let host = host_with_other_plugins();
        let _outside = host.outside();
        let _one = host.sandbox("one");
        host.set_sysctl("net/ipv4/ip_forward", "1");
        let (files, state) = (list_files(&host, "/opt /usr/local"), host.snapshot());

        // The second installation must not mistake the first installation's plugins for another project's.
        for _ in 0..2 {
            let _ = host.start("sh", &["-c", &format!("umask 077 && {CNM} install")]).finish().expect_success();
        }
        assert_eq!(host.list_directory("/opt/cni/bin/replaced-by-cnm"), ["bridge", "portmap"]);
        assert_eq!(host.run("find /opt /usr/local -not -perm -444"), "", "all users can read the files");
        for file in ["bash-completion/completions/cnm", "zsh/site-functions/_cnm", "man/man1/cnm-network-create.1"] {
            assert!(
                host.read_file(&format!("/usr/local/share/{file}")).is_some_and(|text| text.contains("cnm")),
                "{file}"
            );
        }

        let cnm = |line: &str| host.run(&format!("/usr/local/bin/cnm {line}"));
        let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
        cnm("network create web");
        for network in ["web", "bridge"] {
            cnm(&format!("connect {network} one --cap {ports}"));
            let installed = list_files(&host, "/opt /usr/local");
            let refused = host.try_run("/usr/local/bin/cnm uninstall");
            assert_eq!(refused.status.code(), Some(1));
            assert!(
                refused.error_text().contains(&format!("connected: one (eth0) in {network}")),
                "{}",
                refused.error_text()
            );
            assert_eq!(list_files(&host, "/opt /usr/local"), installed);
            cnm(&format!("check {network} one"));
            cnm(&format!("disconnect {network} one"));
        }
        // What `overlay-agent` leaves after an encrypted network. Not every kernel has WireGuard.
        host.run("ip link add cnmwg type bridge");
        for rule in
            ["1027 iif cnmwg lookup local", "1028 iif cnmwg to fd63:6e6d::/64", "1029 to fd63:6e6d::/64 prohibit"]
        {
            host.run(&format!("ip -6 rule add protocol kernel priority {rule}"));
        }

        let uninstalled: Value = serde_json::from_str(&cnm("uninstall --json")).unwrap();
        let restored = ["/opt/cni/bin/bridge", "/opt/cni/bin/portmap"];
        assert_eq!(uninstalled, json!({"networks": ["web"], "leftCluster": false, "restored": restored}));
        assert_eq!(list_files(&host, "/opt /usr/local"), files);
        assert_eq!(host.read_file("/opt/cni/bin/bridge").unwrap(), "other bridge");
        // The sandbox keeps the sysctls and the loopback interface of its networks.
        let kept = ["one ", "file /etc/cni/net.d/"];
        eventually("the host is as before", || state.clone().without(&kept).compare(&host.snapshot().without(&kept)));
    }
}

#[test]
fn a_first_installation_suggests_the_runtimes_command_and_mentions_no_containers() {
    let host = TestHost::new();
    isolate_installation(&host);
    host.run("iptables -P FORWARD DROP");
    host.run("install -D /bin/true /run/runtime/docker");

    let text = host.run(&format!("env PATH=/run/runtime:/usr/sbin:/usr/bin {CNM} install"));

    assert!(text.contains("with docker: docker network create") && text.contains("cnm cluster init"), "{text}");
    assert!(!text.contains("connections") && !text.contains("FORWARD"), "{text}");
}

#[test]
fn uninstall_asks_on_a_terminal_unless_it_is_forced() {
    let host = host_with_other_plugins();
    host.run(&format!("{CNM} install"));
    host.run("/usr/local/bin/cnm network create shop");
    let refuse_on_terminal = |options: &str| {
        let script = format!("echo n | script -qec '/usr/local/bin/cnm uninstall {options}' /dev/null");
        host.start("sh", &["-c", &script]).finish().text()
    };

    let text = refuse_on_terminal("");
    assert!(text.contains("Uninstall cnm?") && text.contains("cancelled"), "{text}");
    let text = refuse_on_terminal("--force");
    assert!(!text.contains("Uninstall cnm?") && text.contains("removed the network shop"), "{text}");
}
