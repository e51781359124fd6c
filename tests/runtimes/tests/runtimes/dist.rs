//! The files of `make dist`. Each is installed on a host that has no checkout, used, and removed again.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::fs;

use cnm_runtime_tests::{Machine, Systemd};
use cnm_tests::{Host, Lan, Root, Snapshot, eventually, target_directory};
use serde_json::{Value, json};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Debian's name of this machine's architecture.
pub(crate) fn architecture() -> &'static str {
    if ARCH == "aarch64" { "arm64" } else { "amd64" }
}

pub(crate) fn read_release_file(name: &str) -> Vec<u8> {
    let path = target_directory().join("dist").join(name);
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}; create it with: make dist", path.display()))
}

/// Creates a host to whose directory `/root` a file of the release was copied.
fn host_with(root: &Root, name: &str) -> Host {
    let host = Host::with_root(root);
    host.write_file(&format!("/root/{name}"), read_release_file(name));
    // Networks enable forwarding, and uninstalling leaves it on, because other programs may need it by then.
    host.set_sysctl("net/ipv4/ip_forward", "1");
    host
}

/// Links, routes, firewall and sysctls, and the files that an installation could change.
struct State {
    network: Snapshot,
    files: BTreeSet<String>,
}

impl State {
    fn of(host: &Host) -> Self {
        let list =
            "find /etc /opt /usr /var/lib/cni /var/lib/systemd -type d -printf %p:%m\\n -o -printf %p:%m:%s:%l\\n";
        // Search `/run` and `/var/lib` only for cnm's names: systemd and the package managers change their own files
        // there.
        let by_name = "find /run /var/lib -name *cnm* -not -name .cnm-tests* -o -name *overlay-agent*";
        let files = (host.run(list) + &host.run(by_name)).lines().map(String::from).collect();
        Self { network: host.snapshot().without(&["file "]), files }
    }

    /// Checks that the host has this state again, except for files that begin with one of `ignored`.
    #[track_caller]
    fn assert_restored(&self, host: &Host, ignored: &[&str]) {
        eventually("the host is as before", || {
            let now = Self::of(host);
            let mut changed: Vec<&String> = now.files.symmetric_difference(&self.files).collect();
            changed.retain(|file| !ignored.iter().any(|prefix| file.starts_with(prefix)));
            if changed.is_empty() { self.network.compare(&now.network) } else { Err(format!("{changed:#?}")) }
        });
    }
}

mod main_path {
    use super::*;

    #[test]
    fn the_archive_connects_two_hosts_by_name_and_uninstalls_cleanly() {
        let archive = format!("cnm-{VERSION}-linux-{}.tar.gz", architecture());
        let [first, second] = [(); 2].map(|()| host_with(&Root::debian_13(), &archive));
        let lan = Lan::new(&first);
        lan.connect(&second, 11);
        second.run("ip route add default via 10.1.2.1");
        let hosts = [(first, "h1"), (second, "h2")].map(|(host, name)| {
            host.run("mkdir -p /opt/cni");
            host.run("cp -R /usr/lib/cni /opt/cni/bin");
            host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
            let systemd = Systemd::start(Machine::new(Box::new(host), &[]));
            systemd.run(&format!("hostname {name}"));
            systemd
        });
        let before = hosts.each_ref().map(|host| State::of(host.machine()));

        for host in &hosts {
            host.run(&format!("tar -C /root -xf /root/{archive}"));
            host.run(&format!("/root/cnm-{VERSION}/cnm install"));
            host.run(&format!("rm -r /root/cnm-{VERSION}"));
            assert_eq!(host.run("systemctl is-active cnm-repair cnm-overlay.socket"), "active\nactive\n");
            assert_eq!(host.run("man --where cnm-uninstall"), "/usr/local/man/man1/cnm-uninstall.1\n");
        }
        let [first, second] = &hosts;
        let printed = first.run("cnm cluster init");
        second.run(&printed.lines().last().expect("the line for other hosts").replace("<<< ", ""));
        first.run("cnm network create -d overlay shop");
        for (host, sandbox) in [(first, "web"), (second, "client")] {
            host.run(&format!("cnm sandbox create {sandbox}"));
            eventually("the host knows the network", || match host.try_run(&format!("cnm connect shop {sandbox}")) {
                connected if connected.status.success() => Ok(()),
                connected => Err(connected.error_text()),
            });
        }
        eventually("a container reaches the other one by name", || {
            let pinged = second.try_run("ip netns exec client ping -c 1 -W 2 web");
            if pinged.status.success() { Ok(()) } else { Err(pinged.text() + &pinged.error_text()) }
        });

        for ((host, sandbox), before) in [(first, "web"), (second, "client")].into_iter().zip(before) {
            host.run(&format!("cnm disconnect shop {sandbox}"));
            host.run(&format!("cnm sandbox rm {sandbox}"));
            let uninstalled = host.try_run("cnm uninstall");
            assert!(uninstalled.expect_success().contains("has left the cluster"), "{}", uninstalled.text());
            assert_eq!(
                uninstalled.error_text(),
                "These networks will be deleted: shop\nThis host will leave its cluster.\n"
            );

            before.assert_restored(host.machine(), &["/etc/cni/net.d:"]);
            host.run("diff -r /usr/lib/cni /opt/cni/bin");
            assert_eq!(host.run("systemctl list-units --all --plain --no-legend cnm* overlay-agent*"), "");
        }
    }

    #[test]
    fn the_debian_package_leaves_nothing() {
        let name = format!("cnm_{VERSION}-1_{}.deb", architecture());
        assert_package_leaves_nothing(&name, "dpkg --install", "dpkg --purge cnm");
    }
}

/// Installs a package on Debian 12, connects a container, and removes all.
fn assert_package_leaves_nothing(name: &str, install: &str, remove: &str) {
    let host = host_with(&Root::debian_12(), name);
    let before = State::of(&host);
    host.run(&format!("{install} /root/{name}"));
    host.run("test -L /etc/systemd/system/multi-user.target.wants/cnm-repair.service");

    for command in ["network create web", "sandbox create one", "connect web one"] {
        host.run(&format!("cnm {command}"));
    }
    host.run("ip netns exec one ping -c 1 -W 2 10.80.0.1");
    // An upgrade of the package restores deleted firewall rules.
    host.run("nft delete table inet cnm");
    host.run(&format!("{install} /root/{name}"));
    host.run("cnm check web one");

    host.run("cnm disconnect web one");
    host.run("cnm sandbox rm one");
    assert!(host.run("cnm uninstall").contains("belong to a package"));
    host.run(remove);
    // Other plugins and the runtimes use these empty directories, too.
    before.assert_restored(&host, &["/etc/cni/net.d:", "/var/lib/cni/networks:", "/var/lib/cni/results:"]);
}

#[test]
fn a_package_refuses_a_plugin_directory_of_cnm_install() {
    for (name, install, directory) in [
        (format!("cnm_{VERSION}-1_{}.deb", architecture()), "dpkg --install", "/usr/lib/cni"),
        (format!("cnm-{VERSION}-1.{ARCH}.rpm"), "rpm --install --nodeps", "/usr/libexec/cni"),
    ] {
        let host = host_with(&Root::debian_12(), &name);
        host.plugins().copy_to(&host, "/root/bin");
        host.run(&format!("/root/bin/cnm install {directory}"));

        let refused = host.try_run(&format!("{install} /root/{name}"));
        assert!(!refused.status.success() && refused.error_text().contains("'cnm uninstall --root /'"));
        host.run("/usr/local/bin/cnm uninstall --root /");
        assert_eq!(host.run("dpkg --verify containernetworking-plugins"), "");
        host.run(&format!("{install} /root/{name}"));
    }
}

#[test]
fn the_rpm_package_leaves_nothing() {
    // On Debian, rpm does not know that /bin/sh is installed.
    let install = "rpm --upgrade --replacepkgs --nodeps";
    assert_package_leaves_nothing(&format!("cnm-{VERSION}-1.{ARCH}.rpm"), install, "rpm --erase cnm");
}

#[test]
fn the_archive_of_the_plugins_works_in_opt_cni_bin() {
    let archive = format!("cnm-plugins-{VERSION}-linux-{}.tar.gz", architecture());
    let host = host_with(&Root::debian_12(), &archive);
    let sandbox = host.sandbox("one");
    sandbox.run("ip link set lo up");
    host.run("mkdir -p /opt/cni/bin");
    let before = State::of(&host);
    host.run(&format!("tar -C /opt/cni/bin -xf /root/{archive}"));
    let names = host.list_directory("/opt/cni/bin");
    let missing: Vec<String> =
        host.list_directory("/usr/lib/cni").into_iter().filter(|name| !names.contains(name)).collect();
    assert_eq!(missing, [""; 0], "it has all reference plugins");

    let conf = json!({"cniVersion": "1.1.0", "name": "web", "type": "ptp", "ipam": {"type": "host-local",
        "subnet": "10.80.0.0/24", "dataDir": "/root/addresses"}});
    host.write_file("/root/web.conf", conf.to_string());
    let call = |command: &str| {
        let variables = format!("CNI_CONTAINERID=one CNI_IFNAME=eth0 CNI_NETNS={}", sandbox.net_path());
        let line = format!("CNI_COMMAND={command} CNI_PATH=/opt/cni/bin {variables} /opt/cni/bin/ptp </root/web.conf");
        host.start("sh", &["-c", &line]).finish().expect_success()
    };
    let result: Value = serde_json::from_str(&call("ADD")).expect("a result");
    assert_eq!(result["ips"][0]["address"], "10.80.0.2/24");
    sandbox.run("ping -c 1 -W 2 10.80.0.1");
    call("DEL");

    for name in names {
        host.run(&format!("rm -r /opt/cni/bin/{name}"));
    }
    before.assert_restored(&host, &["/run/cnm.lock"]);
}

/// Packs the same binaries in a copy of the checkout, which has another path, other permissions and other times.
#[test]
fn a_second_build_has_the_same_checksums() {
    const SCRIPT: &str = r#"
        cd "$1"
        (cd "$3/dist" && sha256sum --check --quiet SHA256SUMS)
        export SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct || stat -c %Y Cargo.toml)}"
        binaries=
        for file in "$3"/dist/cnm_*.deb; do
            arch=$(dpkg-deb --field "$file" Architecture)
            test "$arch" = "$4" && directory=$PWD/bin || directory=$3/$arch/bin
            ln -s "$directory" "$2/bin-$arch"
            binaries="$binaries $arch=bin-$arch"
        done
        umask 077
        tar -c --exclude=./.git --exclude=./bin --exclude=target . | tar -x --touch --no-same-permissions -C "$2"
        ln -s "$PWD/bin" "$2/bin"
        TZ=Asia/Tokyo "$2/scripts/dist" all "$2/dist" $binaries >&2
        cat "$2/dist/SHA256SUMS""#;
    let copy = tempfile::tempdir().expect("a temporary directory");
    let (copy_path, target) = (copy.path().display().to_string(), target_directory().display().to_string());
    #[expect(clippy::disallowed_methods, reason = "it needs the environment of the build, and no namespaces")]
    let built = std::process::Command::new("sh")
        .args(["-ec", SCRIPT, "sh", CHECKOUT, &copy_path, &target, architecture()])
        .output()
        .expect("run sh");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));

    let sums = String::from_utf8(read_release_file("SHA256SUMS")).expect("text");
    assert_eq!(String::from_utf8_lossy(&built.stdout), sums);
    for suffix in [".deb", ".rpm", "-image.tar", ".tar.gz"] {
        assert!(sums.lines().any(|line| line.ends_with(suffix)), "{suffix}: {sums}");
    }
}

#[test]
fn the_binaries_name_no_file_of_a_checkout_or_of_the_build_machine() {
    let archive = format!("cnm-{VERSION}-linux-{}.tar.gz", architecture());
    let host = host_with(&Root::debian_12(), &archive);
    host.run(&format!("tar -C /root -xf /root/{archive}"));
    let checkout = fs::canonicalize(CHECKOUT).expect("the checkout").display().to_string() + "/";

    for binary in ["cnm", "cnm-plugins", "cnm-resolver", "overlay-agent"] {
        let content = host.enter(|| fs::read(format!("/root/cnm-{VERSION}/{binary}"))).expect("a binary");
        let content = String::from_utf8_lossy(&content);
        for path in ["conf-examples/", "packaging/systemd", "README.md", "/.cargo/", "/.rustup/"] {
            assert!(!content.contains(path), "{binary} contains {path}");
        }
        assert!(!content.contains(&format!("{checkout}target")), "{binary} contains {checkout}");
    }
}
