//! cnm's DNS beside podman's aardvark-dns, and the switch from podman's own plugin `dnsname`.

use cnm_tests::{AddResult, Host, Sandbox};
use serde_json::json;

use super::{Network, RESOLVER};

fn count_aardvarks(host: &Host) -> usize {
    host.processes().iter().filter(|(_, line)| line.contains("aardvark-dns")).count()
}

#[test]
fn podmans_aardvark_dns_is_not_affected() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    host.run("ip addr add 10.9.0.1/24 dev lo");
    host.write_file("/run/containers/networks/aardvark-dns/podman", "10.9.0.1\nc0ffee 10.9.0.2  db\n");
    host.run("/usr/lib/podman/aardvark-dns --config /run/containers/networks/aardvark-dns --port 53 run");
    let one = web.attach(&host, "one", &[]);
    one.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
    web.detach(&host, &one);
    assert_eq!(count_aardvarks(&host), 1);
    host.assert_resolves("10.9.0.1".parse().expect("an address"), "db", &["10.9.0.2".parse().expect("an address")]);
    host.kill_processes("aardvark-dns");
}

/// The files of podman's own plugin.
const PODMAN: &str = "/run/containers/cni/dnsname/web";

/// Connects two containers as podman 3 and 4 do with their own plugin `dnsname`, which cnm's Debian package replaces.
/// Returns the first one.
fn connect_by_podman(host: &Host, web: &Network) -> (Sandbox, AddResult) {
    let (old, attached) = host.attach(&web.bridge, "old");
    let [first, last] = ["10.1.1.2", "10.1.1.3"];
    assert_eq!(
        (&attached["ips"][0]["address"], host.attach(&web.bridge, "last").1["ips"][0]["address"].clone()),
        (&json!(format!("{first}/24")), json!(format!("{last}/24")))
    );
    host.write_file(&format!("{PODMAN}/addnhosts"), format!("{first}\told\tdb\n{last}\tlast\n"));
    let text =
        format!("pid-file={PODMAN}/pidfile\nbind-dynamic\nno-hosts\ninterface=br-web\naddn-hosts={PODMAN}/addnhosts\n");
    host.write_file(&format!("{PODMAN}/dnsmasq.conf"), text);
    host.run(&format!("dnsmasq -u root --conf-file={PODMAN}/dnsmasq.conf"));
    (old, attached)
}

fn count_dnsmasq(host: &Host) -> usize {
    host.processes().iter().filter(|(_, line)| line.contains("dnsmasq")).count()
}

#[test]
fn the_names_of_podmans_own_plugin_are_taken_over() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (old, attached) = connect_by_podman(&host, &web);
    let one = web.attach(&host, "one", &[]);
    assert_eq!(count_dnsmasq(&host), 0);
    for sandbox in [&one.sandbox, &old] {
        sandbox.assert_resolves(web.servers[0], "db", &["10.1.1.2".parse().expect("an address")]);
    }
    host.call("DEL", &web.dns.clone().prev_result(&attached), &old).run().succeeds_silently();
    one.sandbox.assert_resolves(RESOLVER, "db.web", &[]);
    one.sandbox.assert_resolves(RESOLVER, "last", &["10.1.1.3".parse().expect("an address")]);
    web.detach(&host, &one);
}

#[test]
fn del_removes_the_names_of_podmans_own_plugin() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (old, attached) = connect_by_podman(&host, &web);
    host.call("DEL", &web.dns.clone().prev_result(&attached), &old).run().succeeds_silently();
    old.assert_resolves(web.servers[0], "last", &["10.1.1.3".parse().expect("an address")]);
    old.assert_resolves(web.servers[0], "db", &[]);
    host.run(&format!("sed -i s/10.1.1.3/10.1.1.2/ {PODMAN}/addnhosts"));
    host.call("DEL", &web.dns.clone().prev_result(&attached), &old).run().succeeds_silently();
    assert_eq!((count_dnsmasq(&host), host.list_directory(PODMAN)), (0, Vec::new()));
}

#[test]
fn podmans_own_server_stays_while_its_names_cannot_be_read() {
    let names = format!("{PODMAN}/addnhosts");
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (_old, _) = connect_by_podman(&host, &web);
    let (sandbox, attached) = host.attach(&web.bridge, "new");
    host.run(&format!("rm {names}"));
    host.run(&format!("mkdir {names}"));

    for command in ["ADD", "DEL"] {
        let call = host.call(command, &web.dns.clone().prev_result(&attached), &sandbox);
        call.run().fails().assert_contains(&[names.as_str()]);
        assert_eq!(count_dnsmasq(&host), 1, "{command}");
    }

    host.run(&format!("rmdir {names}"));
    host.call("DEL", &web.dns.clone().prev_result(&attached), &sandbox).run().succeeds_silently();
    assert_eq!(count_dnsmasq(&host), 0, "no name is left");
}
