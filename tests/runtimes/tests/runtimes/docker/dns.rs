//! The resolver's sockets in Docker's containers. Docker does not know the names `tasks.…`, so `cnm-resolver` answers.

use std::net::Ipv4Addr;

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root, eventually};

use super::{CREATE, DNS, address, assert_finds};

#[test]
fn containers_have_names_whatever_the_host_does_with_port_53() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(CREATE);
    docker.command(&CREATE.replace("shop", "back --internal").replace("10.94", "10.95"));
    let in_back = |name: &str| docker.endpoint(name, "back")["IPAddress"].as_str().unwrap().parse().unwrap();
    let app = docker.run_container("app", &format!("--network shop --dns {DNS}"));
    let _db = docker.run_container("db", &format!("--network back --dns {DNS}"));

    // Docker publishes port 53 on all addresses.
    let _published = docker.run_container("blocker", "--network shop -p 53:53/udp -p 53:53/tcp");
    assert_finds(&docker, "app", "tasks.blocker", address(&docker, "blocker"));
    docker.command("rm --force blocker");

    // Like ufw, beside a DNS server on all addresses.
    let _server = docker.start_dns_server(Ipv4Addr::new(192, 0, 2, 80));
    docker.shell(
        "echo nameserver 127.0.0.1 >/etc/resolv.conf; iptables -A INPUT -i lo -j ACCEPT; iptables -P INPUT DROP",
    );
    assert_finds(&docker, "app", "tasks.app", address(&docker, "app"));
    assert_finds(&docker, "app", "www.example.com", [192, 0, 2, 80].into());

    // An internal network has no default route, and its queries are not forwarded.
    assert_finds(&docker, "db", "tasks.db", in_back("db"));
    assert!(!docker.try_command("exec db nslookup -type=a www.example.com").text().contains("192.0.2.80"));

    // A container sees the names of its networks, and no others.
    let finds_db = || docker.try_command("exec app nslookup -type=a tasks.db").text().contains("10.95.");
    assert!(!finds_db());
    docker.command("network connect back app");
    assert_finds(&docker, "app", "tasks.db", in_back("db"));
    docker.command("network disconnect back app");
    assert!(!finds_db());

    // A repair restores the redirection.
    app.assert_resolves([127, 0, 0, 11].into(), "app", &[address(&docker, "app")]);
    app.run("nft delete table inet cnm-resolver");
    docker.cnm("repair shop");
    assert_finds(&docker, "app", "tasks.app", address(&docker, "app"));

    docker.command("network disconnect shop app");
    eventually("nothing of the resolver is left", || {
        let state = ["nft list tables", "ip route", "ss -Hlntu"].map(|command| app.run(command)).concat();
        if ["cnm", DNS, ":253 "].iter().any(|text| state.contains(text)) { Err(state) } else { Ok(()) }
    });
}
