//! A user with Debian's containerd or podman follows the README's installation and what it prints, and goes back.

use std::process::Command;

use cnm_runtime_tests::{Containerd, Machine, Systemd};
use cnm_tests::{Host, Lan, Root, Sandbox, eventually};

use super::README;

/// A server outside of the LAN.
const INTERNET: &str = "198.51.100.2";
/// The host's address in the LAN, and a published port.
const PUBLISHED: (&str, u16) = ("10.1.2.10", 8080);
/// Lists what an installation changes.
const LIST_FILES: &str = "find /opt /usr/local /usr/lib/cni | sort; dpkg --verify containernetworking-plugins";

/// A host with a root shell in a built checkout.
trait Terminal {
    /// Runs a line, which must succeed, and returns all that it prints.
    fn type_line(&self, line: &str) -> String;

    /// Runs the commands of a make target that the README names. The host has no make.
    fn make(&self, target: &str) -> String {
        assert!(README.contains(&format!("sudo make {target}")));
        #[expect(clippy::disallowed_methods, reason = "make only prints the commands")]
        let mut make = Command::new("make");
        make.args(["--dry-run", "--no-print-directory", "-C", concat!(env!("CARGO_MANIFEST_DIR"), "/../.."), target]);
        self.type_line(&String::from_utf8(make.output().expect("make runs").stdout).expect("UTF-8"))
    }

    /// Runs the command in the line that begins with `start`.
    fn follow(&self, printed: &str, start: &str) -> String {
        let line = printed.lines().find(|line| line.starts_with(start));
        let (_, command) = line.and_then(|line| line.split_once("run: ")).unwrap_or_else(|| panic!("{printed}"));
        self.type_line(command)
    }
}

impl Terminal for Machine {
    fn type_line(&self, line: &str) -> String {
        self.shell(&format!("cd /root; exec 2>&1; {line}"))
    }
}

impl Terminal for Systemd {
    fn type_line(&self, line: &str) -> String {
        self.machine().write_file("/root/line", format!("cd /root; exec 2>&1; {line}"));
        self.run("sh -e /root/line")
    }
}

#[track_caller]
fn assert_says(printed: &str, text: &str) {
    assert!(printed.contains(text), "{text:?} is not in:\n{printed}");
}

/// Creates a host with the binaries in `/root/bin`, and the network file of podman's package.
fn create_host(root: &Root) -> (Host, Lan) {
    let host = Host::with_root(root);
    let lan = Lan::new(&host);
    host.plugins().copy_to(&host, "/root/bin");
    host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
    let network = include_str!("../../../../../../conf-examples/87-podman-bridge.conflist");
    host.write_file("/etc/cni/net.d/87-podman-bridge.conflist", network);
    (host, lan)
}

fn count_endpoints_of_cnm(host: &Host) -> usize {
    host.run("ip link show type veth").matches("alias cnm").count()
}

fn assert_containerd_uses_cnm_and_goes_back(root: &Root) {
    let (host, _lan) = create_host(root);
    let host = Containerd::as_packaged(Box::new(host));
    let files = host.type_line(LIST_FILES);

    let printed = host.make("install");
    let old = host.run_pod(&host.pod_config("old"));
    assert_eq!(count_endpoints_of_cnm(&host), 0);
    old.delete();

    assert_says(&host.follow(&printed, "containerd does not use"), "containerd uses cnm's plugins in /usr/lib/cni");
    let pod = host.run_pod(&host.pod_config("web"));
    assert_eq!(count_endpoints_of_cnm(&host), 1);
    pod.sandbox().assert_reaches(INTERNET);
    assert_says(&host.type_line("cnm status"), "no problems");

    assert_says(&host.type_line("cnm uninstall --restore-plugins"), "handed over");
    pod.sandbox().assert_reaches(INTERNET);
    assert_says(&host.type_line("cnm status"), "no problems");
    pod.delete();
    let later = host.run_pod(&host.pod_config("later"));
    assert_eq!(count_endpoints_of_cnm(&host), 0);
    assert!(!host.make("uninstall").contains("warning"));
    later.sandbox().assert_reaches(INTERNET);
    later.delete();
    assert_eq!(host.type_line(LIST_FILES), files);
}

#[test]
fn containerd_on_debian_12() {
    assert_containerd_uses_cnm_and_goes_back(&Root::debian_12());
}

/// Boots a host whose podman has an image.
fn boot(host: Host) -> Systemd {
    let host = Systemd::with_engines(host, "h1");
    import_image(&host);
    host
}

fn import_image(host: &Systemd) {
    host.run(&format!("podman import {} busybox", host.image()));
}

/// Boots Debian 12 without the recommended package netavark, so that podman uses CNI.
fn boot_with_cni() -> (Systemd, Lan) {
    let (host, lan) = create_host(&Root::debian_12());
    host.run("dpkg --remove aardvark-dns netavark golang-github-containernetworking-plugin-dnsname");
    (boot(host), lan)
}

fn run_container(host: &Systemd, name: &str, options: &str) -> Sandbox {
    host.run(&format!("podman run -d --pull never --name {name} {options} busybox sleep 600"));
    let pid = host.run(&format!("podman inspect --format {{{{.State.Pid}}}} {name}"));
    host.sandbox_of_process(name, pid.trim().parse().expect("a process id"))
}

/// Creates two networks as the installer has `printed`, and checks that only the one without a list has a way out.
fn assert_podman_obeys_a_list(host: &Systemd, printed: &str) {
    let (_, advice) = printed.split_once("with podman: ").unwrap_or_else(|| panic!("{printed}"));
    let (create, _) = advice.split_once("NAME").expect("a command");
    let created = host.type_line(&format!("{create} open; {create} -o allowTo=none closed"));
    assert!(!created.contains("warning"), "{created}");

    run_container(host, "one", "--network open").assert_reaches(INTERNET);
    run_container(host, "two", "--network closed").assert_cannot_reach(INTERNET);
    assert_eq!(count_endpoints_of_cnm(host.machine()), 2);
    assert_says(&host.type_line("cnm status"), "lists in force for closed: allowTo=none");
    host.run("podman rm --force --time 0 one two");
}

#[test]
fn podman_with_netavark_on_debian_12() {
    let (host, _lan) = create_host(&Root::debian_12());
    let host = Systemd::with_engines(host, "h1");
    let files = host.type_line(LIST_FILES);

    // podman runs for the first time after the switch, so it never saves its choice of netavark.
    let printed = host.make("install");
    let switched = host.follow(&printed, "podman does not use");
    assert!(switched.ends_with("podman uses cnm's plugins in /usr/local/libexec/cni\n"), "{switched}");
    import_image(&host);
    assert_podman_obeys_a_list(&host, &printed);

    host.follow(&host.make("uninstall"), "to switch podman back");
    assert_eq!(host.run("podman info --format {{.Host.NetworkBackend}}").trim(), "netavark");
    run_container(&host, "later", "").assert_reaches(INTERNET);
    assert_eq!(host.type_line(LIST_FILES), files);
}

/// Lists the links, routes, tables, processes and files that are cnm's, or could be.
fn describe_host(host: &Systemd) -> String {
    host.type_line(
        "ip -brief link | grep -o '^[^ @]*'; ip link | grep -e cnm -e 'group [0-9]' || true
        ip -4 route; ip -4 rule; ip -6 rule
        nft list ruleset 2>/dev/null | grep cnm || true
        grep -h -e cnm -e dhcp /proc/[0-9]*/comm || true
        find /opt /usr/local /usr/lib/cni /etc/containers /etc/systemd /var/lib/cnm* ! -type d 2>/dev/null | sort
        find /run /var/lib/cni /etc/cni -name '*cnm*' -o -name '.*.idx' -o -name '.*.ips' | sort",
    )
}

/// Switches podman 4 to CNI and back with the printed commands. `with_cnm` runs after the switch, `with_reference`
/// after `--restore-plugins`, and `without_cnm` after the uninstallation.
fn assert_the_way_back_is_complete(with_cnm: &str, with_reference: &str, without_cnm: &str) {
    let (host, lan) = create_host(&Root::debian_12());
    let host = boot(host);
    let assert_port_answers = || {
        let web = run_container(&host, "check", "-p 8080:80");
        let _server = web.echo_on(80);
        assert!(lan.station.query_tcp(PUBLISHED).is_some());
        host.run("podman rm --force --time 0 check");
    };
    assert_port_answers();
    let before = describe_host(&host);
    let run = |lines: &str| host.type_line(&format!("run() {{ podman run -d \"$@\" busybox sleep 600; }}; {lines}"));

    host.follow(&host.make("install"), "podman does not use");
    run(with_cnm);
    host.type_line("cnm uninstall --restore-plugins");
    run(with_reference);
    let printed = host.type_line("cnm uninstall");
    assert!(!printed.contains("warning"), "{printed}");
    let left = describe_host(&host).replace("/etc/containers/containers.conf.d/90-cnm.conf", "");
    assert!(!left.contains("cnm") && !left.contains("group"), "{left}");

    run(without_cnm);
    host.run("podman rm --all --force --time 0");
    host.follow(&printed, "to switch podman back");
    assert_eq!(describe_host(&host), before);
    assert_port_answers();
}

#[test]
fn the_way_back_is_complete_after_a_restart_on_cnms_bridge() {
    assert_the_way_back_is_complete("run --name web -p 8080:80", "podman restart --time 0 web", "true");
}

#[test]
fn the_way_back_is_complete_after_the_reference_plugins_have_removed_containers_with_names() {
    assert_the_way_back_is_complete(
        "podman network create --ipv6 front; podman network create back; run --name web --network front,back -p 8080:80",
        "podman rm --force --time 0 web",
        "true",
    );
}

#[test]
fn the_way_back_is_complete_for_a_network_that_cnm_has_created() {
    assert_the_way_back_is_complete(
        "cnm network create --disable-dns own; run --name web --network own",
        "podman restart --time 0 web; podman rm --force --time 0 web",
        "true",
    );
}

#[test]
fn the_way_back_is_complete_if_a_container_starts_after_the_uninstallation() {
    assert_the_way_back_is_complete("true", "true", "run -p 8080:80");
}

#[test]
fn podman_on_debian_13() {
    let (host, _lan) = create_host(&Root::debian_13());
    let host = boot(host);
    let files = host.type_line(LIST_FILES);

    let printed = host.make("install");
    assert_says(&printed, "podman uses cnm for networks with the driver cnm-bridge");
    assert_podman_obeys_a_list(&host, &printed);

    host.run("podman network rm open closed");
    assert!(!host.make("uninstall").contains("warning"));
    run_container(&host, "later", "").assert_reaches(INTERNET);
    assert_eq!(host.type_line(LIST_FILES), files);
}

#[test]
fn podmans_driver_keeps_working_when_containerd_goes_back() {
    let (host, lan) = create_host(&Root::debian_13());
    let host = boot(host);
    // Debian 13's containerd has /usr/lib/cni as its built-in default, too.
    host.run("rm /etc/containerd/config.toml");
    host.follow(&host.make("install"), "containerd does not use");
    host.run("podman network create -d cnm-bridge web");
    let web = run_container(&host, "web", "--network web -p 8080:80");
    let _server = web.echo_on(80);

    let printed = host.type_line("cnm uninstall --restore-plugins");
    assert_says(&printed, "the network web still needs cnm's bridge");
    assert!(!printed.contains("reference plugin"), "{printed}");
    assert!(lan.station.query_tcp(PUBLISHED).is_some());
    host.run("podman rm --force --time 0 web");
    assert!(!host.run("nft list ruleset").contains("8080"));
    run_container(&host, "later", "--network web").assert_reaches(INTERNET);
}

#[test]
fn an_unused_installation_is_reported_and_removed_beside_a_running_container() {
    let (host, _lan) = boot_with_cni();
    let files = host.type_line(LIST_FILES);
    host.make("install");
    let web = run_container(&host, "web", "");
    let host_veths = host.type_line("ip -o link show type veth").lines().count();

    // podman runs the reference plugins, so it starts no container in cnm's network. It still manages that network.
    host.type_line("cnm network create -o allowTo=none --subnet 10.7.0.0/24 closed");
    let refused = host.type_line("! podman run --rm --network closed busybox true");
    assert_says(&refused, "network closed needs cnm's plugins, but /usr/lib/cni/bridge is another project's");
    assert_eq!(host.type_line("ip -o link show type veth").lines().count(), host_veths);
    assert_says(&host.type_line("cnm status"), "cannot start containers in closed");
    assert_says(&host.run("podman network inspect closed"), "10.7.0.0/24");
    host.run("podman network rm closed");

    // podman finds `dnsname` only in cnm's directory, and adds it to new networks.
    host.run("podman network create named");
    assert_says(&host.make("uninstall"), "named.conflist needs plugins that were uninstalled with cnm: dnsname");
    web.assert_reaches(INTERNET);
    assert_eq!(host.type_line(LIST_FILES), files);
}

mod main_path {
    use super::*;

    #[test]
    fn containerd_on_debian_13() {
        assert_containerd_uses_cnm_and_goes_back(&Root::debian_13());
    }

    #[test]
    fn podman_with_cni_on_debian_12() {
        let (host, lan) = boot_with_cni();
        let files = host.type_line(LIST_FILES);

        let printed = host.follow(&host.make("install"), "podman does not use");
        assert_says(&printed, "podman uses cnm's plugins");
        assert!(!printed.contains("warning") && !printed.contains("CNI_PATH"), "{printed}");
        assert_podman_obeys_a_list(&host, &printed);
        let web = run_container(&host, "web", "-p 8080:80");
        let _server = web.echo_on(80);

        let printed = host.type_line("cnm uninstall --restore-plugins");
        for text in ["handed over web", "the network open still needs cnm's dnsname", "firewall ignores allowTo"] {
            assert_says(&printed, text);
        }
        assert!(lan.station.query_tcp(PUBLISHED).is_some());
        let status = host.type_line("cnm status");
        assert_says(&status, "warning: podman runs the plugins in");
        assert_says(&status, "1 warning, see above");
        host.run("podman rm --force --time 0 web");
        eventually("no rule of the port is left", || match host.run("nft list ruleset") {
            rules if rules.contains("8080") => Err(rules),
            _ => Ok(()),
        });

        let later = run_container(&host, "later", "-p 8080:80");
        let _server = later.echo_on(80);
        assert_eq!(count_endpoints_of_cnm(host.machine()), 0);
        host.make("uninstall");
        assert!(lan.station.query_tcp(PUBLISHED).is_some());
        assert_eq!(host.type_line(LIST_FILES), files);
    }
}
