//! The setting `INTERFACE`.

use pod_routes::Mode::{Direct, Vxlan};
use pod_routes::{Interface, Mode, Settings};

use crate::cluster::{Cluster, Machine};

/// Returns two nodes with a second, private network: 192.168.56.0/24 on `eth1`.
fn cluster_with_private_network(mode: Mode) -> Cluster {
    let cluster = Cluster::new(&[mode, mode]);
    let [one, two] = &cluster.machines[..] else { panic!() };
    one.host.run(&format!("ip link add eth1 type veth peer name eth1 netns {}", two.host.net_path()));
    for (machine, last) in [(one, 1), (two, 2)] {
        // The first address is a virtual one, which may move to the other node.
        let addresses = [format!("192.168.56.20{last}/32"), format!("192.168.56.{last}/24")];
        machine.host.ip_batch(&addresses.map(|address| format!("address add {address} dev eth1")));
        machine.host.run("ip link set eth1 up");
    }
    cluster
}

fn set_interfaces(cluster: &mut Cluster, mode: Mode, interfaces: &[Interface]) {
    for machine in &mut cluster.machines {
        machine.restart(Settings { mode, interfaces: interfaces.into(), ..Settings::default() });
    }
    cluster.advertise();
    cluster.machines.iter_mut().for_each(Machine::assert_settled);
}

#[test]
fn a_name_or_a_subnet_chooses_the_network_between_all_nodes() {
    let by_name = [Interface::Name("absent0".into()), Interface::Name("eth1".into())];
    let by_subnet = [Interface::Subnet("192.168.0.0/16".parse().unwrap())];
    for (mode, interfaces) in [(Vxlan, &by_name[..]), (Vxlan, &by_subnet), (Direct, &by_subnet)] {
        let mut cluster = cluster_with_private_network(mode);
        set_interfaces(&mut cluster, mode, interfaces);
        let advertised = cluster.nodes["node2"].advertisement.as_ref().unwrap();
        assert_eq!(advertised.tunnel_address, Some([192, 168, 56, 2].into()));

        let lan = &cluster.machines[0].host;
        lan.run("nft add table inet lan ; add chain inet lan in { type filter hook prerouting priority -500 ; }");
        lan.run("nft add rule inet lan in iifname eth0 meta l4proto { tcp, udp } drop");
        cluster.assert_connected();
        lan.run("nft delete table inet lan");

        set_interfaces(&mut cluster, mode, &[]);
        cluster.machines[0].host.run("ip link delete eth1");
        cluster.assert_connected();
    }
}

#[test]
fn a_node_without_the_interface_takes_no_other_unless_it_is_annotated() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    // The second entry has only the pods' gateway address.
    let interfaces = vec![Interface::Name("eth1".into()), Interface::Subnet("10.244.0.0/16".parse().unwrap())];
    let machine = &mut cluster.machines[0];
    machine.router.set_settings(Settings { node: "node1".into(), interfaces, ..Settings::default() });

    let error = machine.host.enter(|| machine.router.synchronize()).unwrap_err();
    assert!(error.to_string().starts_with("INTERFACE is eth1, 10.244.0.0/16, but this node has no"), "{error}");

    cluster.nodes.get_mut("node1").unwrap().tunnel_address = Some("10.1.2.101".into());
    machine.router.set_nodes(cluster.nodes.clone());
    assert_eq!(machine.synchronize(), []);
}
