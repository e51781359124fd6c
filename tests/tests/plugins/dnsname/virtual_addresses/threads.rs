//! The resolver's threads do not wait for each other. These tests stop one of them, as a busy kernel would.

use std::fs;

use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::super::servers;
use super::*;

/// A thread of the resolver that is stopped until this value is dropped.
struct StoppedThread(Pid);

impl StoppedThread {
    fn new(host: &Host, name: &str) -> Self {
        let [resolver] = servers(host)[..] else { panic!("one resolver") };
        let thread = eventually(&format!("the thread {name} is idle"), || {
            for task in fs::read_dir(format!("/proc/{resolver}/task")).expect("the threads").flatten() {
                // A thread that is stopped at work could hold a lock of the allocator.
                if fs::read_to_string(task.path().join("stat")).is_ok_and(|stat| stat.contains(&format!("({name}) S ")))
                {
                    return Ok(Pid::from_raw(task.file_name().to_string_lossy().parse().expect("an id")));
                }
            }
            Err(String::new())
        });
        ptrace::seize(thread, ptrace::Options::empty()).and_then(|()| ptrace::interrupt(thread)).expect("ptrace");
        waitpid(thread, Some(WaitPidFlag::__WALL)).expect("the thread stops");
        Self(thread)
    }
}

impl Drop for StoppedThread {
    fn drop(&mut self) {
        ptrace::detach(self.0, None).expect("the thread is traced");
    }
}

#[test]
fn queries_and_adds_do_not_wait_for_the_rules_of_a_new_address() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);
    let known = resolve(&client.sandbox, "api.vip.internal");

    let stopped = StoppedThread::new(&host, "cnm-rules");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| resolve(&client.sandbox, "a.vip.internal"));
        eventually("the resolver has the query", || match host.run("grep -r . /run/cnm-dns/services") {
            lines if lines.contains(":a ") => Ok(()),
            lines => Err(lines),
        });
        let other = shop.attach(&host, "other", &[]);
        other.sandbox.assert_resolves(RESOLVER, "a", &a.container.addresses());
        assert_eq!(resolve(&client.sandbox, "api.vip.internal"), known);

        assert!(!waiting.is_finished(), "the address does not work yet");
        drop(stopped);
        let [address, _] = waiting.join().unwrap();
        assert!(ask(&client.sandbox, SocketAddr::new(address, PORT), false).starts_with("a "));
    });
}

#[test]
fn a_change_of_the_rules_overtakes_a_scan_of_conntrack() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _c = start_replica(&host, &shop, "c");
    let client = shop.attach(&host, "client", &[]);
    let [address, _] = resolve(&client.sandbox, "api.vip.internal");
    // A UDP client that keeps its port stays with its replica until a scan deletes its conntrack entry.
    let udp = client.sandbox.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    udp.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let ask_by_udp = || {
        let mut buffer = [0; 64];
        udp.send_to(b"?", (address, PORT)).and_then(|_| udp.recv(&mut buffer)).map(|_| buffer[0] as char).unwrap()
    };
    assert_eq!(ask_by_udp(), 'c');
    let _replicas = ["a", "b"].map(|name| start_replica(&host, &shop, name));
    assert_answers(&client.sandbox, address, &["a", "b", "c"]);

    let stopped = StoppedThread::new(&host, "cnm-conntrack");
    for (leaving, staying) in [("c", &["a", "b"][..]), ("b", &["a"])] {
        set_causes(&host, "shop", leaving, "!drained");
        assert_answers(&client.sandbox, address, staying);
        assert_eq!(ask_by_udp(), 'c', "the scan still waits");
    }

    drop(stopped);
    eventually("the scan moves the UDP client", || match ask_by_udp() {
        'a' => Ok(()),
        replica => Err(replica.to_string()),
    });
}

#[test]
fn only_flows_that_can_move_ask_for_a_scan_of_conntrack() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);
    for (address, version) in resolve(&client.sandbox, "api.vip.internal").into_iter().zip([4, 6]) {
        let is_listed =
            |set| client.sandbox.run(&format!("nft list set inet {TABLE} {set}{version}")).contains("elements");
        assert!(ask(&client.sandbox, SocketAddr::new(address, PORT), false).starts_with("a "));
        assert!(ask(&client.sandbox, SocketAddr::new(address, PORT + 1), false).contains("refused"));
        assert_eq!(["attempts", "with_flows"].map(is_listed), [false, false]);

        assert!(ask(&client.sandbox, SocketAddr::new(address, PORT), true).starts_with("a "));
        assert_eq!(["attempts", "with_flows"].map(is_listed), [false, true]);
    }
}
