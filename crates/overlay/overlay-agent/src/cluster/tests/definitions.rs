//! Hosts with different configurations of the same network.

use std::net::IpAddr;
use std::time::Duration;

use agent_protocol::AdmitRequest;
use ipnet::IpNet;

use super::SECOND;
use super::lab::{Lab, address, definition, ip, mac};
use crate::clock::unix_time;
use crate::cluster::known_hosts::RECENTLY_DOWN_SECONDS;
use crate::cluster::{Admission, KnownHost};
use crate::networks::{EndpointDetails, LinkSettings};

async fn three_hosts() -> Lab {
    let mut lab = Lab::new(4).await;
    for host in 0..3 {
        lab.create(host, 7, 0..2).await;
        let gateway = EndpointDetails { addresses: [ip(host as u16, 1000)].into(), ..EndpointDetails::default() };
        lab.hosts[host].local.get_mut(&7).unwrap().endpoints.insert(mac(7, host as u16, 1000), gateway);
        lab.publish(host).await;
    }
    lab.settle(SECOND * 3).await;
    lab
}

fn messages(lab: &mut Lab, host: usize) -> Vec<String> {
    lab.agent(host).problems().into_iter().map(|problem| problem.msg).collect()
}

#[tokio::test(start_paused = true)]
async fn a_host_with_another_definition_exchanges_no_endpoints_and_all_report_it() {
    let mut lab = three_hosts().await;
    lab.hosts[2].local.get_mut(&7).unwrap().definition.port = 8472;
    lab.publish(2).await;
    lab.run(SECOND).await;

    let prefix = "network network7 (VNI 7): the port is";
    assert_eq!(messages(&mut lab, 0), [format!("{prefix} 4789 on this host and 8472 on host2")]);
    assert_eq!(
        messages(&mut lab, 2),
        ["host0", "host1"].map(|host| format!("{prefix} 8472 on this host and 4789 on {host}"))
    );
    assert!(lab.agent(2).remote()[&7].endpoints.is_empty());
    let vteps: Vec<String> = lab.agent(0).remote()[&7].vteps.iter().map(ToString::to_string).collect();
    assert_eq!(vteps, ["192.0.2.2"]);

    lab.hosts[2].local.get_mut(&7).unwrap().definition.port = 4789;
    lab.publish(2).await;
    lab.settle(SECOND).await;
    assert_eq!(messages(&mut lab, 0), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_new_mtu_and_a_larger_subnet_can_be_introduced_on_one_host_after_the_other() {
    let mut lab = three_hosts().await;
    let changes: [fn(&mut LinkSettings); 2] =
        [|definition| definition.mtu = 1400, |definition| definition.subnets = ["10.0.0.0/7".parse().unwrap()].into()];
    for change in changes {
        for host in 0..3 {
            change(&mut lab.hosts[host].local.get_mut(&7).unwrap().definition);
            lab.publish(host).await;
            lab.run(SECOND).await;
            assert_eq!(lab.difference(), None);
            let old: Vec<String> = (host + 1..3).map(|host| format!("on host{host}")).collect();
            let messages = messages(&mut lab, 0);
            assert_eq!(messages.len(), old.len(), "{messages:?}");
            assert!(messages.iter().zip(&old).all(|(message, host)| message.ends_with(host)), "{messages:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_without_addresses_in_the_network_is_accepted_with_any_subnet() {
    let mut lab = three_hosts().await;
    lab.hosts[2].local.get_mut(&7).unwrap().definition.subnets.clear();
    lab.publish(2).await;
    lab.run(SECOND).await;
    assert_eq!(lab.difference(), None);
    assert_eq!(messages(&mut lab, 0), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_network_is_checked_before_the_first_container_gets_an_address() {
    let mut lab = three_hosts().await;
    let agent = lab.agent(3);
    assert_eq!(agent.find_network("network7").unwrap().vni, 7);
    let own: IpAddr = "192.0.2.4".parse().unwrap();
    let part: IpNet = "10.3.0.0/16".parse().unwrap();
    let mut check = async |vni, definition: &LinkSettings, part: IpNet, local| {
        let check = AdmitRequest { host_subnets: vec![part], ..AdmitRequest::new(vni, definition.clone(), local) };
        match agent.admit(&check, Duration::ZERO).await {
            Admission::Accepted(_) => Ok(()),
            Admission::Refused(problem) => Err(problem.msg),
            Admission::Pending => panic!("no answer at once"),
        }
    };
    assert_eq!(check(7, &definition(7), part, own).await, Ok(()));
    assert_eq!(check(9, &definition(9), part, own).await, Ok(()));

    let error = |text: &str| Err(format!("network {text}"));
    let other = LinkSettings { port: 8472, ..definition(7) };
    assert_eq!(
        check(7, &other, part, own).await,
        error("network7 (VNI 7): the port is 8472 on this host and 4789 on host0")
    );
    let larger = LinkSettings { subnets: ["10.0.0.0/7".parse().unwrap()].into(), mtu: 1400, ..definition(7) };
    assert_eq!(check(7, &larger, part, own).await, Ok(()));
    let other = LinkSettings { subnets: ["11.0.0.0/8".parse().unwrap()].into(), ..definition(7) };
    assert_eq!(
        check(7, &other, part, own).await,
        error("network7 (VNI 7): the subnet is 11.0.0.0/8 on this host and 10.0.0.0/8 on host0")
    );
    assert_eq!(
        check(9, &definition(7), part, own).await,
        error("network7 (VNI 9): the VNI is 9 on this host and 7 on host0")
    );
    assert_eq!(
        check(7, &definition(7), "10.1.0.0/16".parse().unwrap(), own).await,
        error("network7 (VNI 7): host1 assigns addresses from 10.1.0.0/16, too")
    );
    assert_eq!(
        check(7, &definition(7), part, "192.0.2.3".parse().unwrap()).await,
        error("network7 (VNI 7): host2 and this host both use the tunnel address 192.0.2.3")
    );
}

#[tokio::test(start_paused = true)]
async fn two_hosts_with_one_tunnel_address_are_reported_on_both() {
    let mut lab = three_hosts().await;
    lab.hosts[2].local.get_mut(&7).unwrap().vtep = "192.0.2.1".parse().unwrap();
    lab.publish(2).await;
    lab.run(SECOND).await;
    assert_eq!(
        messages(&mut lab, 0),
        ["network network7 (VNI 7): host2 and this host both use the tunnel address 192.0.2.1"]
    );
    assert_eq!(
        messages(&mut lab, 2),
        ["network network7 (VNI 7): host0 and this host both use the tunnel address 192.0.2.1"]
    );
}

#[tokio::test(start_paused = true)]
async fn hosts_that_are_not_listed_any_more_do_not_cut_off_the_running_ones() {
    let mut lab = Lab::new(2).await;
    lab.run(SECOND * 5).await;
    let members = &mut lab.agent(0).members;
    let running = members.known.iter().next().unwrap().clone();

    for (age, is_cut_off) in [(2 * RECENTLY_DOWN_SECONDS, false), (100, true)] {
        for number in [10_u16, 11] {
            let (id, last_heartbeat) = (Some(number.into()), unix_time() - age);
            members.known.insert(KnownHost { id, address: address(number), last_heartbeat, ..running.clone() });
        }
        assert_eq!(members.is_cut_off(), is_cut_off, "down for {age} s");
    }
}
