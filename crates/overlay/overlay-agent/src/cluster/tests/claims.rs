//! Hosts claim their host subnets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets};
use ipnet::IpNet;

use super::SECOND;
use super::lab::{KEY, Lab, definition, mac, new_state};
use crate::cluster::Admission;
use crate::networks::EndpointDetails;

const DAY: u64 = 24 * 3600;

/// Returns the request that the plugin sends before it connects a container: `/26` host subnets in a `/18` subnet.
pub(super) fn admit_request(lab: &Lab, host: usize) -> AdmitRequest {
    let subnet: IpNet = "10.128.0.0/18".parse().unwrap();
    let mut definition = definition(7);
    definition.subnets = BTreeSet::from([subnet]);
    AdmitRequest {
        host_prefixes: [(subnet, 26)].into(),
        claim: true,
        ..AdmitRequest::new(7, definition, lab.hosts[host].address.ip())
    }
}

impl Lab {
    /// Asks for the host subnets of a host as ADD does, and waits for the answer.
    async fn subnets(&mut self, host: usize) -> Result<HostSubnets, String> {
        let check = admit_request(self, host);
        self.ask(host, &check).await
    }

    pub(super) async fn ask(&mut self, host: usize, check: &AdmitRequest) -> Result<HostSubnets, String> {
        let start = tokio::time::Instant::now();
        loop {
            match self.agent(host).admit(check, start.elapsed()).await {
                Admission::Accepted(subnets) => return Ok(subnets.unwrap_or_default()),
                Admission::Refused(problem) => return Err(problem.msg),
                Admission::Pending => drop(self.run(Duration::from_millis(20)).await),
            }
        }
    }

    /// Connects a container with the first free address of the host's host subnets.
    async fn connect(&mut self, host: usize, number: u16) -> Result<String, String> {
        let own = self.subnets(host).await?;
        let local = self.hosts[host].local.get(&7).map(|network| &network.endpoints);
        let used: BTreeSet<_> =
            local.into_iter().flat_map(BTreeMap::values).flat_map(|one| one.addresses.clone()).collect();
        let free = own.subnets.iter().flat_map(IpNet::hosts);
        let address = free
            .filter(|address| !own.gateways.contains(address) && !own.used.contains(address))
            .find(|address| !used.contains(address))
            .unwrap();
        let host_number = u16::try_from(host).unwrap();
        self.add_endpoint(host, 7, mac(7, host_number, number), address);
        let network = self.hosts[host].local.get_mut(&7).unwrap();
        network.definition = question_definition();
        let gateway = EndpointDetails { addresses: own.gateways, names: vec![], ..EndpointDetails::default() };
        network.endpoints.insert(mac(7, host_number, 1000), gateway);
        self.publish(host).await;
        Ok(address.to_string())
    }

    /// Returns the host subnets that the hosts with these numbers have, each once.
    async fn distinct_subnets(&mut self, hosts: impl Iterator<Item = usize>) -> BTreeSet<IpNet> {
        let mut all = BTreeSet::new();
        for host in hosts {
            for subnet in self.subnets(host).await.unwrap().subnets {
                assert!(all.insert(subnet), "host{host} has the subnet {subnet} of another host");
            }
        }
        all
    }
}

fn question_definition() -> crate::networks::LinkSettings {
    let mut definition = definition(7);
    definition.subnets = BTreeSet::from(["10.128.0.0/18".parse().unwrap()]);
    definition
}

fn texts(subnets: &HostSubnets) -> Vec<String> {
    subnets.subnets.iter().map(ToString::to_string).collect()
}

#[tokio::test(start_paused = true)]
async fn a_host_gets_the_subnet_that_its_address_selects_after_a_second_and_then_at_once() {
    let mut lab = Lab::new(3).await;
    lab.run(SECOND * 2).await;
    let start = tokio::time::Instant::now();
    let own = lab.subnets(1).await.unwrap();
    assert_eq!((texts(&own), own.gateways), (vec!["10.128.0.128/26".into()], ["10.128.0.129".parse().unwrap()].into()));
    assert!((SECOND..SECOND * 2).contains(&start.elapsed()));
    let start = tokio::time::Instant::now();
    lab.subnets(1).await.unwrap();
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn hosts_whose_addresses_end_alike_get_different_subnets() {
    claim_with_addresses_that_end_alike(5).await;
}

mod scale {
    #[tokio::test(start_paused = true)]
    async fn many_hosts_whose_addresses_end_alike_get_different_subnets() {
        super::claim_with_addresses_that_end_alike(25).await;
    }
}

async fn claim_with_addresses_that_end_alike(hosts: u16) {
    let count = usize::from(hosts);
    for seeds in [1, 2] {
        let mut lab = Lab::with_addresses(hosts, |host| ([10, 0, host.to_be_bytes()[1] + 1, 5], 4794).into()).await;
        lab.run(SECOND * seeds).await;
        // All at the same time.
        let checks: Vec<_> = (0..count).map(|host| admit_request(&lab, host)).collect();
        let start = tokio::time::Instant::now();
        let mut open: BTreeSet<usize> = (0..count).collect();
        while !open.is_empty() {
            for host in open.clone() {
                if matches!(lab.agent(host).admit(&checks[host], start.elapsed()).await, Admission::Accepted(_)) {
                    open.remove(&host);
                }
            }
            lab.run(Duration::from_millis(20)).await;
            assert!(start.elapsed() < SECOND * 4, "{open:?} have no subnet");
        }
        assert_eq!(lab.distinct_subnets(0..count).await.len(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_partition_the_later_claim_gets_another_subnet() {
    let mut lab = Lab::with_addresses(4, |host| ([10, 0, host.to_be_bytes()[1] + 1, 5], 4794).into()).await;
    lab.run(SECOND * 2).await;
    lab.cut_between(0..2, 2..4, true);
    lab.run(SECOND * 5).await;
    let first = lab.connect(0, 1).await.unwrap();
    lab.run(SECOND * 5).await;
    assert_eq!(lab.connect(2, 1).await.unwrap(), first, "the hosts do not hear each other");
    lab.cut_between(0..2, 2..4, false);
    lab.run(SECOND * 10).await;
    let (kept, new) = (lab.subnets(0).await.unwrap(), lab.subnets(2).await.unwrap());
    assert_eq!(texts(&kept), ["10.128.1.64/26"]);
    assert_eq!(texts(&new), ["10.128.1.128/26"]);
    // The bridge keeps its address as long as it has containers.
    assert_eq!(new.gateways, kept.gateways);
    // The container stays, and its address is not given to another one.
    assert_eq!(kept.used, [first.parse().unwrap(), "10.128.1.65".parse().unwrap()].into());
    let addresses: BTreeSet<String> =
        [first, lab.connect(0, 2).await.unwrap(), lab.connect(2, 2).await.unwrap()].into();
    assert_eq!(addresses.len(), 3);
    let problems: Vec<String> = lab.agent(0).problems().into_iter().map(|problem| problem.msg).collect();
    let others: Vec<String> = lab.agent(2).problems().into_iter().map(|problem| problem.msg).collect();
    assert!(problems.iter().chain(&others).any(|msg| msg.contains("10.128.1.66")), "{problems:?} {others:?}");
}

#[tokio::test(start_paused = true)]
async fn a_host_whose_subnet_is_full_gets_another_one() {
    let mut lab = Lab::new(2).await;
    lab.run(SECOND * 2).await;
    let mut addresses = BTreeSet::new();
    for number in 0..150 {
        assert!(addresses.insert(lab.connect(0, number).await.unwrap()));
    }
    assert_eq!(texts(&lab.subnets(0).await.unwrap()), ["10.128.0.64/26", "10.128.0.128/26", "10.128.0.192/26"]);
}

#[tokio::test(start_paused = true)]
async fn the_subnet_of_an_unreachable_host_is_free_after_30_days_also_for_hosts_that_never_met_it() {
    let mut lab = Lab::with_addresses(4, |host| ([10, 0, host.to_be_bytes()[1] + 1, 5], 4794).into()).await;
    lab.hosts[3].agent = None;
    lab.run(SECOND * 2).await;
    let subnet = lab.subnets(2).await.unwrap().subnets;
    lab.run(SECOND).await;
    let mut returned = lab.agent(2).persistent_state();
    lab.hosts[2].agent = None;
    // Longer than chitchat remembers the host.
    lab.run(SECOND * 60).await;
    lab.start(3, KEY).await;
    lab.run(SECOND * 3).await;
    assert_ne!(lab.subnets(3).await.unwrap().subnets, subnet);
    // As if 31 days had passed.
    for host in [0, 1, 3] {
        let agent = lab.agent(host);
        agent.members.known.hosts.values_mut().for_each(|host| host.last_heartbeat -= 31 * DAY);
        agent.claims.networks.values_mut().for_each(|own| own.used -= 31 * DAY);
    }
    lab.run(SECOND * 3).await;
    assert_eq!(lab.subnets(3).await.unwrap().subnets, subnet);
    // The host returns, and does not get its host subnet back.
    returned.claims.values_mut().for_each(|own| own.used -= 31 * DAY);
    lab.hosts[2].state = returned;
    lab.start(2, KEY).await;
    assert_eq!(*lab.agent(2).claims(), BTreeMap::new());
    lab.run(SECOND * 2).await;
    assert_ne!(lab.subnets(2).await.unwrap().subnets, subnet);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_host_keeps_its_subnet_and_a_removed_network_frees_it() {
    let mut lab = Lab::with_addresses(3, |host| ([10, 0, host.to_be_bytes()[1] + 1, 5], 4794).into()).await;
    lab.run(SECOND * 2).await;
    let subnet = lab.subnets(1).await.unwrap().subnets;
    lab.start(1, KEY).await;
    assert_eq!(lab.subnets(1).await.unwrap().subnets, subnet);
    lab.run(SECOND * 3).await;
    assert_ne!(lab.subnets(0).await.unwrap().subnets, subnet);
    lab.agent(1).release(7);
    lab.agent(0).release(7);
    lab.run(SECOND).await;
    assert_eq!(lab.subnets(2).await.unwrap().subnets, subnet);
}

#[tokio::test(start_paused = true)]
async fn containers_that_0_1_0_beta_has_connected_keep_their_subnet() {
    let mut lab = Lab::with_addresses(3, |host| ([10, 0, host.to_be_bytes()[1] + 1, 5], 4794).into()).await;
    let gateway = EndpointDetails { addresses: ["10.128.1.65".parse().unwrap()].into(), ..EndpointDetails::default() };
    lab.create(1, 7, []).await;
    lab.add_endpoint(1, 7, mac(7, 1, 1), "10.128.1.66".parse().unwrap());
    let network = lab.hosts[1].local.get_mut(&7).unwrap();
    network.definition = question_definition();
    network.endpoints.insert(mac(7, 1, 1000), gateway);
    lab.publish(1).await;
    lab.run(SECOND * 2).await;
    assert_eq!(texts(&lab.subnets(0).await.unwrap()), ["10.128.1.128/26"]);
    assert_eq!(texts(&lab.subnets(1).await.unwrap()), ["10.128.1.64/26"]);
}

#[tokio::test(start_paused = true)]
async fn a_requested_address_of_another_host_is_refused() {
    let mut lab = Lab::new(3).await;
    lab.run(SECOND * 2).await;
    let address = lab.connect(1, 1).await.unwrap();
    lab.run(SECOND).await;
    let check = AdmitRequest { requested: [address.parse().unwrap()].into(), ..admit_request(&lab, 0) };
    let error = lab.ask(0, &check).await.unwrap_err();
    assert_eq!(error, format!("network network7 (VNI 7): {address} belongs to web on host1"));
    // A container that was stopped a moment ago.
    lab.hosts[1].local.clear();
    lab.publish(1).await;
    assert_eq!(texts(&lab.ask(0, &check).await.unwrap()), ["10.128.0.64/26"]);
}

#[tokio::test(start_paused = true)]
async fn a_suspended_agent_does_not_take_an_old_heartbeat_for_a_sign_of_life() {
    let mut lab = Lab::new(3).await;
    lab.run(SECOND * 2).await;
    let address = lab.connect(1, 1).await.unwrap();
    let check = AdmitRequest { requested: [address.parse().unwrap()].into(), ..admit_request(&lab, 0) };
    lab.ask(0, &check).await.unwrap_err();

    let start = tokio::time::Instant::now();
    tokio::time::advance(SECOND * 2).await;
    assert_eq!(lab.agent(0).admit(&check, start.elapsed()).await, Admission::Pending);
    lab.run(SECOND / 2).await;
    assert_eq!(lab.agent(0).admit(&check, start.elapsed()).await, Admission::Pending);
    lab.run(SECOND * 2).await;
    assert!(matches!(lab.agent(0).admit(&check, SECOND * 3).await, Admission::Refused(_)));
}

#[tokio::test(start_paused = true)]
async fn all_subnets_can_be_taken() {
    let mut lab = Lab::new(3).await;
    lab.run(SECOND * 2).await;
    let subnet: IpNet = "10.128.0.0/18".parse().unwrap();
    for host in 0..3 {
        let check = AdmitRequest { host_prefixes: [(subnet, 19)].into(), ..admit_request(&lab, host) };
        let answer = lab.ask(host, &check).await;
        assert_eq!(answer.is_ok(), host < 2, "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn copies_of_a_virtual_machine_get_different_subnets() {
    let mut lab = Lab::with_addresses(3, |host| ([10, 0, host.to_be_bytes()[1] + 1, 5], 4794).into()).await;
    let copy = new_state();
    for host in 0..3 {
        lab.hosts[host].agent = None;
        lab.hosts[host].state = copy.clone();
        lab.start(host, KEY).await;
    }
    lab.run(SECOND * 2).await;
    assert_eq!(lab.distinct_subnets(0..3).await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_subnet_that_a_removed_host_claims_right_after_its_return_is_reserved() {
    for delay in (0..8).map(|step| SECOND / 4 * step) {
        let mut lab = Lab::new(3).await;
        lab.run(SECOND * 4).await;
        let cut_off = |lab: &Lab, is_cut| {
            (0..2).for_each(|other| lab.lan.cut(lab.hosts[2].address.ip(), lab.hosts[other].address.ip(), is_cut));
        };
        cut_off(&lab, true);
        lab.run(SECOND * 25).await;
        lab.agent(0).remove_host("host2", &[]).unwrap();
        lab.run(SECOND * 2).await;

        cut_off(&lab, false);
        lab.run(delay).await;
        let subnets = lab.subnets(2).await.unwrap().subnets;
        lab.run(SECOND * 5).await;

        let reserved: Vec<IpNet> = lab.agent(0).members.known.iter().flat_map(|host| host.subnets()).collect();
        assert_eq!(reserved, Vec::from_iter(subnets), "after {delay:?}");
    }
}
