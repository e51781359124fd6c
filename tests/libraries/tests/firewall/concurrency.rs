//! Endpoints of several networks that are added and deleted at the same time. The tests take the same steps as the
//! lifecycle: ADD puts the link into the network's group and installs the rules with the host lock held shared. DEL
//! takes the link out of the group and looks for others. If there is none, it looks again and deletes the shared rules
//! with the lock held exclusively.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Barrier, mpsc};
use std::thread;
use std::time::Duration;

use linux::Linux;
use model::{
    AttachmentId, Change, Firewall, Intent, Kernel, LinkName, LockMode, LockableKernel, Netns, PluginRules,
    leaving_group, network_group,
};
use netfilter::HostFirewall;

use crate::namespace::{attempt, create_empty_tables, in_namespace, isolate, masquerade_on, ruleset, run, spoof};

/// One of fifteen attachments. The networks `web` and `wiki` have the same bridge; `db` has the same subnets on another
/// bridge. Some are isolated and have a source address check.
fn endpoint_of(number: usize) -> (AttachmentId, Vec<Intent>) {
    let (network, device) = [("web", "cni0"), ("db", "cni1"), ("wiki", "cni0")][number % 3];
    let (subnet, v6) = (number % 4, number % 2);
    let mut intents = vec![masquerade_on(device, &format!("10.1.{subnet}.{number}/24"))];
    if number % 5 < 2 {
        intents.push(masquerade_on(device, &format!("fd00:{v6}::{number}/64")));
        intents.push(isolate(device, device == "cni0", true));
        intents.push(spoof(&format!("veth{number}"), &format!("02:00:00:00:00:{number:02x}")));
    }
    (AttachmentId::new(network, format!("c{number}"), "eth0"), intents)
}

fn all_attachments() -> Vec<AttachmentId> {
    (0..15).map(|number| endpoint_of(number).0).collect()
}

/// Returns the shared chains that an attachment needs.
fn chains(number: usize) -> BTreeSet<String> {
    let name = |intent: Intent| match intent {
        Intent::Masquerade { device, address, .. } => {
            Some(format!("ipmasq-{device}-{}", address.trunc().to_string().replace(':', "_")))
        }
        Intent::Isolate { device, internal, .. } => {
            Some(format!("{}-{device}", if internal { "isolate-all" } else { "isolate-icc" }))
        }
        Intent::SpoofCheck { .. }
        | Intent::SeparateOverlays { .. }
        | Intent::Inbound { .. }
        | Intent::Ingress { .. }
        | Intent::AcceptRouted(_)
        | Intent::DropRouterAdvertisements
        | Intent::DropRouterAdvertisementsToHost
        | Intent::Vxlan { .. }
        | Intent::Forward(_)
        | Intent::Restrict(_)
        | Intent::Publish(_) => None,
    };
    endpoint_of(number).1.into_iter().filter_map(name).collect()
}

fn listed_chains() -> BTreeSet<String> {
    let ruleset = ruleset();
    let names = ruleset.lines().filter_map(|line| line.trim().strip_circumfix("chain ", " {"));
    names.filter(|name| name.contains("-cni")).map(str::to_owned).collect()
}

/// The shared rules of a network stay until its last endpoint is deleted.
#[test]
fn attachments_are_complete_in_any_order_of_adds_and_dels() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let mut present = [false; 15];
        let mut shared: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        // A linear congruence (Knuth's MMIX): the same sequence in every run.
        let mut state = 42u64;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        for round in 0..600 {
            let number = random(present.len());
            let (me, intents) = endpoint_of(number);
            // For 50 rounds there are more ADDs than DELs, then more DELs than ADDs.
            let is_del = if round / 50 % 2 == 0 { random(3) == 0 } else { random(8) > 0 };
            if is_del {
                firewall.remove(PluginRules::Driver, &me, (random(4) > 0).then_some(&intents)).unwrap();
                present[number] = false;
                let left = (0..present.len()).any(|other| present[other] && endpoint_of(other).0.network == me.network);
                if !left {
                    firewall.remove_shared(&me.network).unwrap();
                    shared.remove(&me.network);
                }
            } else {
                firewall.install(&me, &intents).unwrap();
                present[number] = true;
                shared.entry(me.network).or_default().extend(chains(number));
            }
            for (number, &present) in present.iter().enumerate() {
                let (other, intents) = endpoint_of(number);
                let has_shared = shared.get(&other.network).is_some_and(|shared| shared.is_superset(&chains(number)));
                let has_own = intents.len() > 1;
                let expected = has_shared && (present || !has_own);
                assert_eq!(
                    firewall.compare(&other, &intents).unwrap().is_empty(),
                    expected,
                    "round {round}, {other:?}"
                );
            }
            if round % 20 == 0 {
                assert_eq!(listed_chains(), shared.values().flatten().cloned().collect(), "round {round}");
                firewall.remove_invalid(PluginRules::Driver, "web", &all_attachments()).unwrap();
            }
        }
        for (number, network) in (0..present.len()).map(|number| (number, endpoint_of(number).0.network)) {
            firewall.remove(PluginRules::Driver, &endpoint_of(number).0, None).unwrap();
            firewall.remove_shared(&network).unwrap();
        }
        assert_eq!(ruleset(), empty);
    });
}

/// The host's end of an endpoint.
struct Port {
    linux: Linux,
    bridge: u32,
    link: u32,
    attachment: AttachmentId,
    intents: Vec<Intent>,
}

impl Port {
    fn new(number: usize) -> Self {
        let (attachment, intents) = endpoint_of(number);
        let bridge = if number % 3 == 1 { "cni1" } else { "cni0" };
        run(&format!(
            "ip link add veth{number} type veth peer name peer{number} && ip link set veth{number} master {bridge}"
        ));
        let mut linux = Linux::open(None).unwrap();
        let mut index = |name: String| linux.link(Netns::Host, &LinkName::Name(name)).unwrap().unwrap().index;
        let (bridge, link) = (index(bridge.into()), index(format!("veth{number}")));
        Self { linux, bridge, link, attachment, intents }
    }

    fn set_group(&mut self, group: u32) {
        let change = Change::Group(LinkName::Index(self.link), group);
        self.linux.apply(Netns::Host, &[change]).remove(0).unwrap();
    }

    fn attach(&mut self) {
        self.set_group(network_group(&self.attachment.network));
        self.install();
    }

    fn install(&mut self) {
        self.linux.acquire_host_lock(LockMode::Shared).unwrap();
        self.linux.firewall().install(&self.attachment, &self.intents).unwrap();
        self.linux.release_host_lock();
    }

    fn assert_complete(&mut self, when: &str) {
        let differences = self.linux.firewall().compare(&self.attachment, &self.intents).unwrap();
        assert_eq!(differences, Vec::<String>::new(), "{when}: {:?}", self.attachment);
    }

    fn detach(&mut self, known: bool) {
        self.set_group(leaving_group(&self.attachment.network));
        self.linux
            .firewall()
            .remove(PluginRules::Driver, &self.attachment, known.then_some(&self.intents[..]))
            .unwrap();
        self.remove_shared_if_last();
    }

    fn remove_shared_if_last(&mut self) {
        let group = network_group(&self.attachment.network);
        if self.linux.find_link_of_group(self.bridge, group).unwrap().is_some() {
            return;
        }
        self.linux.acquire_host_lock(LockMode::Exclusive).unwrap();
        if self.linux.find_link_of_group(self.bridge, group).unwrap().is_none() {
            self.linux.firewall().remove_shared(&self.attachment.network).unwrap();
        }
        self.linux.release_host_lock();
    }
}

/// Fifteen endpoints, GC, and another program that changes nf_tables.
#[test]
fn concurrent_adds_dels_and_gc_leave_nothing() {
    const ROUNDS: usize = 25;
    in_namespace(|| {
        let empty = create_empty_tables();
        run("ip link add cni0 type bridge && ip link add cni1 type bridge");
        let start = Arc::new(Barrier::new(16));
        let mut ports: Vec<Port> = (0..15).map(Port::new).collect();
        let mut collector = Port::new(15);
        let mut threads = Vec::new();
        for (number, mut port) in ports.drain(..).enumerate() {
            let start = Arc::clone(&start);
            // A thread inherits the namespaces of the thread that starts it.
            threads.push(thread::spawn(move || {
                start.wait();
                for round in 0..ROUNDS {
                    port.attach();
                    port.assert_complete(&format!("thread {number}, round {round}, attached"));
                    for _ in 0..(round * number) % 7 {
                        thread::yield_now();
                    }
                    port.assert_complete(&format!("thread {number}, round {round}, leaving"));
                    port.detach((round + number) % 5 != 0);
                }
            }));
        }
        threads.push(thread::spawn(move || {
            start.wait();
            for round in 0..ROUNDS {
                for network in ["web", "db", "wiki"] {
                    collector
                        .linux
                        .firewall()
                        .remove_invalid(PluginRules::Driver, network, &all_attachments())
                        .unwrap();
                }
                collector.remove_shared_if_last();
                run(&format!("nft 'add table ip other; add chain ip other c{round}'"));
                assert!(attempt("nft list table inet cnm").is_ok());
            }
            run("nft delete table ip other");
        }));
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(ruleset(), empty, "\n{}", ruleset());
    });
}

/// With two endpoints, almost every DEL removes the network's last endpoint while an ADD is running.
#[test]
fn the_last_del_and_the_next_add_at_the_same_time() {
    in_namespace(|| {
        let empty = create_empty_tables();
        run("ip link add cni0 type bridge");
        // The endpoints 0 and 6 belong to the same network.
        let threads: Vec<_> = [0, 6]
            .map(|number| {
                let mut port = Port::new(number);
                thread::spawn(move || {
                    for round in 0..150 {
                        port.attach();
                        port.assert_complete(&format!("{number}, round {round}"));
                        port.detach(true);
                    }
                })
            })
            .into();
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(ruleset(), empty, "\n{}", ruleset());
    });
}

/// ADD begins after DEL has looked for other endpoints with the lock held, and before it has deleted the shared rules.
#[test]
fn an_add_waits_while_shared_rules_are_deleted_and_creates_them_again() {
    in_namespace(|| {
        let empty = create_empty_tables();
        run("ip link add cni0 type bridge");
        let (mut last, mut next) = (Port::new(0), Port::new(6));
        let group = network_group(&last.attachment.network);
        for _ in 0..5 {
            last.attach();
            last.set_group(leaving_group(&last.attachment.network));
            last.linux.firewall().remove(PluginRules::Driver, &last.attachment, None).unwrap();
            last.linux.acquire_host_lock(LockMode::Exclusive).unwrap();
            assert!(last.linux.find_link_of_group(last.bridge, group).unwrap().is_none());
            next.set_group(group);
            let (done, came) = mpsc::channel();
            let waiting = thread::spawn(move || {
                next.install();
                done.send(()).unwrap();
                next
            });
            let early = came.recv_timeout(Duration::from_millis(100));
            assert_eq!(early, Err(mpsc::RecvTimeoutError::Timeout), "ADD waits for the lock");
            last.linux.firewall().remove_shared(&last.attachment.network).unwrap();
            last.linux.release_host_lock();
            next = waiting.join().unwrap();
            next.assert_complete("after the shared rules were deleted");
            // An endpoint that was added in time is seen.
            last.remove_shared_if_last();
            next.assert_complete("after another DEL has looked");
            next.detach(true);
            assert_eq!(ruleset(), empty);
        }
    });
}
