//! Containers that an older version has connected keep their names. They ask the gateway, where aardvark-dns answered.

use cnm_tests::{AddResult, Host, Sandbox, eventually};
use serde_json::json;

use super::{Network, RESOLVER, servers};

const DIRECTORY: &str = "/run/cnm-dns/networks";

/// Starts aardvark-dns as the older version did, with the names of a container that has none of cnm's sockets.
fn start_older_server(host: &Host, web: &Network, name: &str) -> super::Container {
    let one = web.attach(host, name, &[]);
    let names = host.read_file(&format!("{DIRECTORY}/web")).expect("the names");
    for file in host.list_directory("/run/cnm-dns/sandboxes") {
        host.run(&format!("rm /run/cnm-dns/sandboxes/{file}"));
    }
    one.sandbox.run("nft flush ruleset");
    super::server::kill_servers(host);
    host.run("nft delete table inet cnm-gateway-dns");
    host.write_file(&format!("{DIRECTORY}/web"), names);
    host.write_file("/run/cnm-dns/server.lock", "");
    host.run(&format!("/usr/lib/podman/aardvark-dns --config {DIRECTORY} --port 53 run"));
    // Wait until aardvark-dns answers: before that, SIGHUP would kill it.
    one.sandbox.assert_resolves(web.servers[0], name, &one.addresses());
    one
}

fn older_servers(host: &Host) -> usize {
    host.processes().iter().filter(|(_, line)| line.contains("aardvark-dns")).count()
}

#[test]
fn the_next_container_starts_the_resolver_for_all() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = start_older_server(&host, &web, "one");
    one.sandbox.assert_resolves(web.servers[0], "one", &one.addresses());
    // CHECK of an old container succeeds, otherwise a runtime would replace it.
    web.check(&host, &one).succeeds_silently();
    let two = web.attach(&host, "two", &[]);
    assert_eq!((older_servers(&host), servers(&host).len()), (0, 1));
    for server in web.servers {
        one.sandbox.assert_resolves(server, "two", &two.addresses());
    }
    two.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
    web.check(&host, &one).succeeds_silently();
    web.detach(&host, &one);
    web.detach(&host, &two);
}

#[test]
fn repair_rewrites_the_sandbox_file_of_0_1_0_and_keeps_the_sockets() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    super::server::kill_servers(&host);
    for file in host.list_directory("/run/cnm-dns/sandboxes") {
        host.run(&format!("sed -i /^cookie/d /run/cnm-dns/sandboxes/{file}"));
    }
    let two = web.attach(&host, "two", &[]);

    one.sandbox.run("nft flush ruleset");
    web.call(&host, "REPAIR", &one.dns, &one.sandbox).run().succeeds_silently();
    one.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
}

#[test]
fn the_last_old_container_ends_the_older_server() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = start_older_server(&host, &web, "one");
    web.detach(&host, &one);
    eventually("aardvark-dns ends", || match older_servers(&host) {
        0 => Ok(()),
        count => Err(format!("{count} processes")),
    });
    assert_eq!(host.list_directory(DIRECTORY), [""; 0]);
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
    assert_eq!(older_servers(&host), 1);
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
