//! Ports that all hosts publish: which host has which ingress addresses, and the ports of containers.

use std::collections::{BTreeMap, BTreeSet};

use agent_protocol::{AdmitRequest, IngressPort};
use ipnet::Ipv4Net;

use super::SECOND;
use super::claims::admit_request;
use super::lab::{Lab, ip, mac};

#[tokio::test(start_paused = true)]
async fn each_host_has_its_own_ingress_addresses_and_knows_the_ports_of_others() {
    let mut lab = Lab::new(5).await;
    lab.run(SECOND * 2).await;
    for host in 0..5 {
        let check = AdmitRequest { ingress: host != 4, ..admit_request(&lab, host) };
        lab.ask(host, &check).await.unwrap();
        lab.create(host, 7, [1]).await;
    }
    let port = IngressPort { protocol: 6, port: 8080, target: (ip(1, 1), 80).into(), closed: true };
    for endpoint in lab.hosts[1].local.get_mut(&7).unwrap().endpoints.values_mut() {
        endpoint.ports = BTreeSet::from([port]);
    }
    lab.publish(1).await;
    lab.run(SECOND).await;
    let mut all: BTreeMap<_, Ipv4Net> = lab.agent(0).remote()[&7].ingress.clone();
    all.extend(lab.agent(1).remote()[&7].ingress.clone());
    assert_eq!(all.len(), 4, "the last host publishes no ports: {all:?}");
    for (vtep, subnet) in &all {
        let overlaps = |other: &Ipv4Net| other.contains(subnet) || subnet.contains(other);
        assert_eq!(all.values().filter(|other| overlaps(other)).count(), 1, "{vtep}: {all:?}");
    }
    let own = lab.agent(2).ingress_networks()[&7];
    assert_eq!(own, Some(all[&lab.hosts[2].address.ip()]));
    assert_eq!(lab.agent(3).remote()[&7].endpoints[&mac(7, 1, 1)].endpoint.ports, BTreeSet::from([port]));
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_is_larger_than_a_message_arrives_and_hides_no_later_one() {
    let mut lab = Lab::new(2).await;
    for host in 0..2 {
        lab.create(host, 7, [1]).await;
    }
    lab.settle(SECOND * 10).await;

    for (ports, names) in [(10_000, 0), (1_200, 3_000), (1_000, 0), (0, 0)] {
        let large = lab.hosts[1].local.get_mut(&7).unwrap().endpoints.get_mut(&mac(7, 1, 1)).unwrap();
        let port = |port| IngressPort { protocol: 17, port, target: (ip(1, 1), port).into(), closed: false };
        large.ports = (10_000..10_000 + ports).map(port).collect();
        large.names.truncate(2);
        large.names.extend((0..names).map(|_| format!("{:032x}", rand::random::<u128>())));
        lab.publish(1).await;
        lab.run(SECOND / 10).await;

        lab.create(1, 7, [2 + ports]).await;
        lab.run(SECOND * 2).await;
        assert!(lab.difference().is_none(), "{ports} ports, {names} names");
    }
}
