//! The peers that a host gets, without a kernel.

use std::slice::from_ref;

use super::*;
use crate::wireguard::Tunnel;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a host on the Internet, or behind NAT. Its public key and its addresses end with its id.
fn host(id: u8, is_behind_nat: bool) -> TunnelHost {
    let ip = if is_behind_nat { [192, 168, 1, 2] } else { [192, 0, 2, id] };
    let tunnel = Tunnel {
        public_key: PublicKey([id; 32]),
        endpoint: (ip, 4795).into(),
        keys: keys(&[1]).fingerprints(),
        observed: BTreeMap::new(),
        relay: None,
    };
    TunnelHost { id: id.into(), tunnel, is_behind_nat, public_address: None, shares_encrypted_network: true }
}

fn keys(numbers: &[u8]) -> PresharedKeys {
    PresharedKeys::new(&numbers.iter().map(|number| [*number; 32]).collect::<Vec<_>>())
}

/// A host with its device and the time.
struct Simulation {
    host: TunnelHost,
    keys: PresharedKeys,
    planner: Planner,
    peers: BTreeMap<PublicKey, Peer>,
    now: Duration,
}

impl Simulation {
    fn new(host: TunnelHost) -> Self {
        Self { host, keys: keys(&[1]), planner: Planner::default(), peers: BTreeMap::new(), now: SECOND }
    }

    /// Plans once, and makes the changes like the kernel.
    fn update(&mut self, hosts: &[TunnelHost], unknown_peers: UnknownPeers) -> Plan {
        let own = OwnHost {
            id: self.host.id,
            endpoint: self.host.tunnel.endpoint,
            is_behind_nat: self.host.is_behind_nat,
            keys: &self.keys,
        };
        let plan = self.planner.plan(&own, hosts, &self.peers, unknown_peers, self.now);
        for (key, change) in &plan.changes {
            if change.remove {
                self.peers.remove(key);
                continue;
            }
            if let Some(addresses) = &change.addresses {
                // An address belongs to one peer only.
                self.peers.values_mut().for_each(|peer| peer.addresses.retain(|address| !addresses.contains(address)));
            }
            let peer = self.peers.entry(*key).or_default();
            peer.preshared_key = change.preshared_key.unwrap_or(peer.preshared_key);
            peer.endpoint = change.endpoint.or(peer.endpoint);
            peer.keepalive = change.keepalive.unwrap_or(peer.keepalive);
            peer.addresses = change.addresses.clone().unwrap_or(std::mem::take(&mut peer.addresses));
        }
        self.now += SECOND;
        plan
    }

    fn peer(&mut self, host: &TunnelHost) -> &mut Peer {
        self.peers.get_mut(&host.tunnel.public_key).unwrap()
    }

    /// Returns the addresses of an unreachable host that are tried in this time.
    fn tried(&mut self, hosts: &[TunnelHost], of: &TunnelHost, seconds: u32) -> Vec<String> {
        let mut tried = vec![];
        for _ in 0..seconds {
            let changes = self.update(hosts, UnknownPeers::Remove).changes;
            let endpoint =
                changes.iter().find(|(key, _)| *key == of.tunnel.public_key).and_then(|(_, change)| change.endpoint);
            tried.extend(endpoint.map(|endpoint| endpoint.to_string()));
        }
        tried
    }
}

fn allowed(addresses: &[std::net::Ipv6Addr]) -> BTreeSet<IpNet> {
    addresses.iter().map(|address| IpNet::V6((*address).into())).collect()
}

#[test]
fn each_host_is_a_peer_with_its_own_address() {
    let (two, three) = (host(2, false), TunnelHost { shares_encrypted_network: false, ..host(3, false) });
    let mut one = Simulation::new(host(1, false));
    one.update(&[two.clone(), three.clone()], UnknownPeers::Remove);
    assert_eq!(one.peer(&two).endpoint.unwrap().to_string(), "192.0.2.2:4795");
    assert_eq!(one.peer(&two).addresses, allowed(&[wireguard_address(2)]));
    assert_eq!((one.peer(&two).keepalive, one.peer(&three).keepalive), (KEEPALIVE, 0), "unused connections may close");
    assert_ne!(one.peer(&two).preshared_key, [0; 32]);

    one.peer(&two).handshake = Some(SECOND);
    assert!(one.update(&[two.clone(), three.clone()], UnknownPeers::Remove).changes.is_empty(), "nothing has changed");
    one.update(&[three], UnknownPeers::Remove);
    assert_eq!(one.peers.len(), 1, "a host that is down is removed");
}

#[test]
fn a_new_process_keeps_the_peers_of_the_earlier_one() {
    let two = host(2, false);
    let mut one = Simulation::new(host(1, false));
    one.update(from_ref(&two), UnknownPeers::Remove);
    one.planner = Planner::default();
    assert!(one.update(&[], UnknownPeers::Keep).changes.is_empty());
    one.peer(&two).handshake = Some(SECOND);
    assert!(one.update(&[two], UnknownPeers::Keep).changes.is_empty());
}

#[test]
fn a_host_with_another_address_is_found_there_at_once() {
    let mut two = host(2, false);
    let mut one = Simulation::new(host(1, false));
    one.update(from_ref(&two), UnknownPeers::Remove);
    one.peer(&two).handshake = Some(SECOND);
    two.tunnel.endpoint = "198.51.100.2:4795".parse().unwrap();
    assert_eq!(one.tried(from_ref(&two), &two, 10), ["198.51.100.2:4795"]);

    // A host behind NAT has moved to another network. It has told WireGuard from where it sends.
    let mut three = host(3, true);
    one.update(from_ref(&three), UnknownPeers::Remove);
    let heard = "203.0.113.9:1024".parse().unwrap();
    (one.peer(&three).endpoint, one.peer(&three).handshake) = (Some(heard), Some(SECOND));
    three.tunnel.endpoint = "10.0.0.3:4795".parse().unwrap();
    assert_eq!(one.tried(from_ref(&three), &three, 10), [""; 0]);
    assert_eq!(one.peer(&three).endpoint, Some(heard));
}

#[test]
fn hosts_behind_nat_are_tried_where_a_seed_hears_them_and_in_the_own_network() {
    let (mut seed, mut two) = (host(9, false), host(2, true));
    seed.tunnel.observed = BTreeMap::from([(2, "203.0.113.2:2000".parse().unwrap())]);
    let mut one = Simulation::new(host(1, true));
    let tried = one.tried(&[two.clone(), seed.clone()], &two, 12);
    assert_eq!(tried, ["203.0.113.2:2000", "203.0.113.2:2000"], "this host has the same address as the other one");
    two.tunnel.endpoint = "192.168.1.3:4795".parse().unwrap();
    let tried = one.tried(&[two.clone(), seed], &two, 12);
    assert_eq!(tried.iter().collect::<BTreeSet<_>>().len(), 2, "{tried:?}");
}

#[test]
fn two_hosts_behind_nat_without_a_direct_connection_use_the_same_seed() {
    let (one, two) = (host(1, true), host(2, true));
    let heard = BTreeMap::from([(1, "203.0.113.1:1000".parse().unwrap()), (2, "203.0.113.2:2000".parse().unwrap())]);
    let mut seeds = [host(7, false), host(8, false), host(9, false)];
    // The first seed does not observe both hosts.
    seeds[0].tunnel.observed = BTreeMap::from([(1, "203.0.113.1:1000".parse().unwrap())]);
    seeds[1].tunnel.observed.clone_from(&heard);
    seeds[2].tunnel.observed.clone_from(&heard);
    for (own, other) in [(&one, &two), (&two, &one)] {
        let mut simulation = Simulation::new(own.clone());
        let hosts = [from_ref(other), &seeds[..]].concat();
        assert_eq!(simulation.update(&hosts, UnknownPeers::Remove).relay, None);
        seeds.iter().for_each(|seed| simulation.peer(seed).handshake = Some(SECOND));
        simulation.tried(&hosts, other, 20);
        assert_eq!(simulation.update(&hosts, UnknownPeers::Remove).relay, Some(8));
        assert_eq!(simulation.peer(&seeds[1]).addresses, allowed(&[wireguard_address(8), wireguard_address(other.id)]));
        assert_eq!(simulation.peer(other).addresses, BTreeSet::new());
        assert_ne!(simulation.tried(&hosts, other, 10), [""; 0], "the direct way is still tried");

        simulation.peer(other).handshake = Some(SECOND);
        assert_eq!(simulation.update(&hosts, UnknownPeers::Remove).relay, None);
        assert_eq!(simulation.peer(other).addresses, allowed(&[wireguard_address(other.id)]));
        assert_eq!(simulation.peer(&seeds[1]).addresses, allowed(&[wireguard_address(8)]));
    }
    let relayed = TunnelHost { tunnel: Tunnel { relay: Some(8), ..one.tunnel.clone() }, ..one };
    assert!(is_relay(8, from_ref(&relayed)) && !is_relay(9, &[relayed]));
}

#[test]
fn a_host_without_the_new_key_is_removed() {
    let two = host(2, false);
    let mut one = Simulation::new(host(1, false));
    one.update(from_ref(&two), UnknownPeers::Remove);
    let old = one.peer(&two).preshared_key;
    for replaced in [&[1, 5][..], &[5, 1]] {
        one.keys = keys(replaced);
        one.update(from_ref(&two), UnknownPeers::Remove);
        assert_eq!(one.peer(&two).preshared_key, old, "the other host has only the old key");
    }
    one.keys = keys(&[5]);
    one.update(&[two], UnknownPeers::Keep);
    assert!(one.peers.is_empty(), "a host with only the old key cannot connect");
}

#[test]
fn only_connected_hosts_behind_nat_are_told_to_the_others() {
    let hosts = [host(2, true), host(3, true), host(4, false)];
    let mut one = Simulation::new(host(1, false));
    one.update(&hosts, UnknownPeers::Remove);
    let from = "203.0.113.2:2000".parse().unwrap();
    for connected in [&hosts[0], &hosts[2]] {
        (one.peer(connected).handshake, one.peer(connected).endpoint) = (Some(SECOND), Some(from));
    }
    assert_eq!(observed(&hosts, &one.peers), BTreeMap::from([(2, from)]));
}
