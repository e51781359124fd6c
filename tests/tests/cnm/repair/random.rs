//! Random steps under refused traffic. After each step, the firewall must be what the records alone give after a flush.
//! `CNM_SEED` and `CNM_STEPS` choose another sequence.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

use cnm_tests::{Random, eventually};
use serde_json::Value;

use super::PUBLISHED;
use super::pod::FLUSH;
use crate::test_host::TestHost;

const OUTSIDE: &str = "198.51.100.2";
/// The names and options of the networks. The subnets are 10.80.0.0/24 and the following ones.
const NETWORKS: [(&str, &str); 6] = [
    ("box", "-o allowTo=198.51.100.2:80 -o allowFrom=192.0.2.7"),
    ("web", "--ipv6 --subnet fd00:81::/64"),
    ("inner", "--internal"),
    ("routed", "-o gatewayModeIPv4=routed"),
    ("alone", "-o icc=false"),
    ("direct", "-d ptp -o ipMasq=true -o allowTo=none"),
];
const CONTAINERS: [&str; 5] = ["c0", "c1", "c2", "c3", "c4"];

/// The container sends only under this lock. A packet that is leaving it at the instant of a flush passes, as
/// docs/reference/allow-lists.md says.
static SENDING: Mutex<()> = Mutex::new(());

fn flush(host: &TestHost) {
    let _lock = SENDING.lock().unwrap();
    host.run(FLUSH);
}

fn variable(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Returns the firewall's objects. The rules of a chain are sorted, because networks and plugins take turns.
fn read_objects(host: &TestHost) -> BTreeMap<String, Value> {
    let mut objects = host.ruleset().objects;
    // cnm-resolver's tables have no records.
    objects.retain(|key, _| !key.contains(" cnm-"));
    for (key, object) in &mut objects {
        let is_list_of_networks =
            !key.starts_with("inet ") || key.contains(" mark-responses") || key.ends_with(" allow-ports");
        if is_list_of_networks && let Some(rules) = object.get_mut("rules").and_then(Value::as_array_mut) {
            rules.sort_by_key(Value::to_string);
        }
        // The last field of a key only numbers an attachment's ranges, in the order in which they were published.
        if key.ends_with(" map publishers")
            && let Some(ranges) = object.get_mut("elem").and_then(Value::as_array_mut)
        {
            ranges.iter_mut().for_each(|range| range[0]["concat"][4] = Value::Null);
            ranges.sort_by_key(Value::to_string);
        }
    }
    objects
}

fn assert_records_give_the_rules(host: &TestHost, step: &str) {
    let before = read_objects(host);
    host.run("mv /var/lib/cni/results /var/lib/cni/hidden");
    flush(host);
    host.cnm("repair");
    host.run("mv /var/lib/cni/hidden /var/lib/cni/results");

    let after = read_objects(host);
    for key in before.keys().chain(after.keys()) {
        assert_eq!(before.get(key), after.get(key), "{key} after {step}");
    }
}

#[test]
fn the_rules_are_those_of_the_records_and_no_refused_packet_passes() {
    let host = TestHost::new();
    let outside = host.outside();
    outside.run(&format!("ip route add 10.80.0.0/16 via {PUBLISHED}"));
    // The lasting containers keep the base chains in use, which no DEL deletes.
    let mut lasting = Vec::new();
    for (index, (network, options)) in NETWORKS.into_iter().enumerate() {
        host.cnm(&format!("create --subnet 10.80.{index}.0/24 {options} {network}"));
        if index > 1 && !["inner", "alone"].contains(&network) {
            continue;
        }
        lasting.push(host.sandbox(network));
        let port = if index == 0 { "-p 514:514/udp" } else { "" };
        host.cnm(&format!("connect {network} {network} {port}"));
    }
    let _sandboxes = CONTAINERS.map(|name| host.sandbox(name));

    let [inner_socket, outer_socket] =
        [&lasting[0], &outside].map(|place| place.enter(|| UdpSocket::bind("0.0.0.0:514")).unwrap());
    let [from_inside, from_outside] = [&inner_socket, &outer_socket].map(|socket| socket.try_clone().unwrap());
    let (stop, stopped) = mpsc::channel::<()>();
    let sender = thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            if let Ok(_lock) = SENDING.try_lock() {
                from_inside.send_to(b"out", (OUTSIDE, 514)).unwrap();
            }
            from_outside.send_to(b"port", (PUBLISHED, 514)).unwrap();
            from_outside.send_to(b"direct", ("10.80.0.2", 514)).unwrap();
        }
    });
    let sockets = [inner_socket, outer_socket];
    let receive = |socket: &UdpSocket| {
        socket.set_read_timeout(Some(Duration::from_micros(100))).unwrap();
        socket.recv_from(&mut [0; 8]).ok()
    };

    let mut random = Random(variable("CNM_SEED", 7));
    let mut connected = BTreeSet::new();
    for number in 0..variable("CNM_STEPS", 40) {
        let index = random.below(CONTAINERS.len());
        let container = CONTAINERS[index];
        let (network, _) = random.choose(&NETWORKS);
        let step = if random.below(8) == 0 {
            format!("network update box -o allowTo={OUTSIDE}:{}", 80 + random.below(3))
        } else if connected.remove(&(network, container)) {
            format!("disconnect {network} {container}")
        } else {
            connected.insert((network, container));
            let ports = ["", "-p 8081:80", "-p 8082-8085:80-83/udp", "-p 8086:80", "-p 127.0.0.1:8087:80"][index];
            let priority = random.below(3);
            format!("connect {network} {container} --gw-priority {priority} {ports}")
        };

        let is_after_flush = random.below(4) == 0;
        if is_after_flush {
            flush(&host);
        }
        host.cnm(&step);
        if is_after_flush {
            host.cnm("repair");
        }
        let step = format!("step {number}, `{step}`{}", if is_after_flush { " after a flush" } else { "" });
        assert_records_give_the_rules(&host, &step);
        assert_eq!(sockets.each_ref().map(receive), [None, None], "{step}");
    }

    // The packets do arrive if the lists allow them.
    host.cnm(&format!("network update box -o allowTo={OUTSIDE} -o allowFrom={OUTSIDE}"));
    for socket in &sockets {
        eventually("an allowed packet arrives", || receive(socket).ok_or_else(String::new));
    }
    drop(stop);
    sender.join().unwrap();
}
