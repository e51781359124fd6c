//! One container cannot harm the others, and the resolver has no more privileges than it needs.

use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};

use cnm_tests::dns_messages::{TIMEOUT, TRANSPORTS, Transport, assert_response, describe, exchange, query};
use cnm_tests::{Host, Sandbox, eventually};
use serde_json::json;
use simple_dns::TYPE;

use super::forwarding::{HOST_SERVER, host_with_server};
use super::{Network, RESOLVER, servers};

/// Opens idle connections and sends queries that get no response, until the resolver refuses both. Returns the
/// connections.
fn exhaust_limits(sandbox: &Sandbox, server: IpAddr) -> Vec<TcpStream> {
    let connect = || TcpStream::connect_timeout(&(server, 53).into(), TIMEOUT).expect("a connection");
    let connections = sandbox.enter(|| (0..100).map(|_| connect()).collect());
    eventually("a connection is refused", || match exchange(sandbox, server, Transport::Tcp, &query("x", TYPE::A)) {
        Ok(response) => Err(describe(&response)),
        Err(_) => Ok(()),
    });

    let socket = sandbox.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))).expect("a socket");
    socket.connect((server, 53)).and_then(|()| socket.set_read_timeout(Some(TIMEOUT))).expect("socket options");
    let (silent, local) = (query("silent53.example.com", TYPE::A), query("x.dns.podman", TYPE::A));
    let mut response = [0; 512];
    for _ in 0..200 {
        // The response to the last query shows that the resolver has read the others.
        [&silent; 50].into_iter().chain([&local]).for_each(|message| drop(socket.send(message)));
        let length = socket.recv(&mut response).expect("a response");
        if describe(&response[..length]) == "ServerFailure" {
            return connections;
        }
    }
    panic!("10,000 queries were forwarded");
}

/// The second network has no sockets in its sandboxes, so its containers share the gateway's sockets.
#[test]
fn limits_count_for_each_container() {
    let (host, _server) = host_with_server();
    for (name, number, gateway_only) in [("web", 1, false), ("shared", 2, true)] {
        let network = Network::new(name, number);
        let [busy, calm] = ["busy", "calm"].map(|role| {
            let (sandbox, attached) = host.attach(&network.bridge, &format!("{role}-{name}"));
            let conf = network.dns.clone().with("runtimeConfig", json!({ "gatewayOnly": gateway_only }));
            host.add_chained(&conf, &sandbox, &attached).succeeds();
            sandbox
        });
        let server = network.servers[0];
        let _connections = exhaust_limits(&busy, server);

        for transport in TRANSPORTS {
            let response = exchange(&calm, server, transport, &query("www.example.com", TYPE::A));
            assert_eq!(describe(&response.expect("a response")), HOST_SERVER, "{name}, {transport:?}");
        }
    }
}

#[test]
fn a_message_with_thousands_of_questions_is_rejected_and_not_forwarded() {
    let ((host, server), web) = (host_with_server(), Network::new("web", 1));
    let app = web.attach(&host, "app", &[]);
    let mut message = [query("example.com", TYPE::A), b"\xc0\x0c\0\x01\0\x01".repeat(10_000)].concat();
    message[4..6].copy_from_slice(&10_001u16.to_be_bytes());

    let response = exchange(&app.sandbox, RESOLVER, Transport::Tcp, &message).expect("a response");
    assert_eq!((describe(&response).as_str(), server.clients()), ("FormatError", Vec::new()));
}

/// A test cannot make Linux reuse an inode, so it writes the new namespace's inode into the deleted namespace's file.
#[test]
fn a_namespace_with_the_inode_and_the_path_of_a_deleted_one_inherits_nothing() {
    for restarts in [false, true] {
        let (host, _server) = host_with_server();
        let (front, mut vault) = (Network::new("front", 1), Network::new("vault", 2));
        vault.bridge = vault.bridge.with("internal", true);
        let dead = front.attach(&host, "app", &[]);
        let file = format!("/run/cnm-dns/sandboxes/{}", host.list_directory("/run/cnm-dns/sandboxes")[0]);
        let (text, inode) = (host.read_file(&file).expect("the file"), dead.sandbox.id().1);
        let db = front.attach(&host, "db", &[]);

        dead.sandbox.delete();
        let sandbox = host.sandbox("app");
        host.write_file(&file, text.replacen(&inode.to_string(), &sandbox.id().1.to_string(), 1));
        if restarts {
            super::server::kill_servers(&host);
        } else {
            // A DEL without an attachment makes the resolver read all files.
            host.call("DEL", &front.dns, &sandbox).container("unknown").run().succeeds_silently();
        }
        let new = vault.connect(&host, sandbox, "eth0", &[]);
        for name in ["db", "www.example.com"] {
            assert_response(&new.sandbox, name, TYPE::A, "NameError");
        }

        // The late DEL of the deleted container does not concern the new one.
        host.call("DEL", &front.dns, &new.sandbox).netns("").run().succeeds_silently();
        assert_response(&new.sandbox, "app", TYPE::A, &new.addresses()[0].to_string());
        assert_response(&db.sandbox, "www.example.com", TYPE::A, HOST_SERVER);
    }
}

/// In a new PID namespace, the plugin is in the namespaces of process 1, as it is beside systemd.
#[test]
fn systemd_starts_the_resolver_again_however_often_it_fails() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (sandbox, attached) = host.attach(&web.bridge, "one");
    host.write_file("/run/systemd/system/systemd-run", "#!/bin/sh\necho \"$@\" >>/run/arguments\nexit 1\n");
    host.run("chmod +x /run/systemd/system/systemd-run");
    host.run("mount --bind /run/systemd/system/systemd-run /usr/bin/systemd-run");

    let add = host.call("ADD", &web.dns.clone().prev_result(&attached), &sandbox);
    add.with_wrapper("unshare --pid --fork --mount-proc").run().succeeds();
    let arguments = host.read_file("/run/arguments").expect("systemd-run was called");
    assert!(
        arguments.contains("-pRestart=on-failure") && arguments.contains("-pStartLimitIntervalSec=0"),
        "{arguments}"
    );
}

#[test]
fn the_resolver_has_few_capabilities_and_nothing_of_the_runtime() {
    // DAC_READ_SEARCH, NET_BIND_SERVICE, NET_ADMIN, SYS_PTRACE and SYS_ADMIN.
    const CAPABILITIES: &str = "0000000000281404";
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (sandbox, attached) = host.attach(&web.bridge, "one");
    let add = host.call("ADD", &web.dns.clone().prev_result(&attached), &sandbox);
    add.env("REGISTRY_PASSWORD", "secret").with_wrapper("choom -n 500 --").run().succeeds();

    let process = format!("/proc/{}", servers(&host)[0]);
    let read = |file: &str| std::fs::read_to_string(format!("{process}/{file}")).expect("a file of the process");
    for thread in std::fs::read_dir(format!("{process}/task")).expect("its threads").flatten() {
        let status = read(&format!("task/{}/status", thread.file_name().display()));
        for line in ["CapPrm", "CapEff", "CapBnd"].map(|set| format!("{set}:\t{CAPABILITIES}")) {
            assert!(status.contains(&line) && status.contains("NoNewPrivs:\t1"), "{status}");
        }
    }
    assert!(!read("environ").contains("secret") && !read("environ").contains("CNI_"), "{}", read("environ"));
    assert_ne!(read("oom_score_adj").trim(), "500");
}
