//! Compares what the plugin describes with its golden files, see `driver_tests::golden`.

use std::cell::RefCell;

use agent_protocol::{AdmitRequest, HostSubnets, LinkSettings, Request, Response};
use cni_protocol::Command;
use fake_kernel::FakeKernel;
use model::Problem;
use model::{
    Address, Change, Context, Driver, FIREWALL_LAYOUT, Kernel, LinkKind, LinkName, LinkSpec, Mac, Netns, Route,
    SharedResource,
};
use vxlan_overlay::Overlay;

use crate::common::{golden, prepare};

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_driver_on_host::<Overlay>("vxlan-overlay", 18, host());
}

#[test]
fn an_encrypted_network_is_refused_with_the_name_of_the_missing_module() {
    let conf = r#"{"cniVersion": "1.1.0", "name": "web", "type": "vxlan-overlay", "vni": 94, "encrypted": true}"#;
    let error = |mut kernel: FakeKernel| {
        let request = driver_tests::request(Command::Add, "one", conf.into());
        let kernel = RefCell::new(&mut kernel);
        // The agent's configuration file exists, so the error does not suggest to set up a cluster.
        let context = Context { read_file: &|_| Ok(String::new()), ..driver_tests::context(&kernel) };
        Overlay::parse(&request, &context).unwrap_err().msg
    };
    let kernel = FakeKernel::without_sandbox();
    assert_eq!(
        error(kernel.clone().without_kind("wireguard")),
        "encrypted: the kernel lacks wireguard (CONFIG_WIREGUARD)"
    );
    assert_eq!(
        error(kernel),
        "encrypted: this host has no device cnmwg; overlay-agent creates it if the kernel has wireguard (CONFIG_WIREGUARD)"
    );
}

/// Parses a configuration with all keys that concern the agent, against a mock agent with a fixed response. Also
/// returns the request that the agent received.
fn parse_with_agent(response: &Response) -> (Result<Overlay, cni_protocol::Error>, serde_json::Value) {
    let conf = r#"{"cniVersion": "1.1.0", "name": "web", "type": "vxlan-overlay", "vni": 94, "port": 4790,
        "encrypted": true, "ingress": true, "isGateway": true, "runtimeConfig": {"ips": ["10.94.9.9"]},
        "ipam": {"type": "host-local", "subnet": "10.94.0.0/16"}}"#;
    let sent = RefCell::new(String::new());
    let overlay_agent = |line: &str| {
        sent.replace(line.to_owned());
        Ok(serde_json::to_string(response).unwrap())
    };

    let mut kernel = host();
    let kernel = RefCell::new(&mut kernel);
    let context = Context { overlay_agent: &overlay_agent, ..driver_tests::context(&kernel) };
    let overlay = Overlay::parse(&driver_tests::request(Command::Add, "one", conf.into()), &context);
    (overlay, serde_json::from_str(&sent.take()).unwrap())
}

/// The plugin reads the responses by hand. No field has its default value here, so a misspelt one is noticed.
#[test]
fn request_and_responses_match_agent_protocol() {
    let mac = Mac::of_gateway(7);
    let host_subnets = HostSubnets {
        subnets: ["10.94.7.0/24".parse().unwrap()].into(),
        gateways: ["10.94.3.1".parse().unwrap()].into(),
        gateway_mac: Some(mac.to_string()),
        used: ["10.94.7.1".parse().unwrap()].into(),
    };
    let accepted = Response::Accepted { firewall_layout: FIREWALL_LAYOUT, host_subnets: Some(host_subnets) };
    let (overlay, sent) = parse_with_agent(&accepted);

    let subnet = "10.94.0.0/16".parse().unwrap();
    let request = Request::Admit(AdmitRequest {
        vni: 94,
        definition: LinkSettings {
            name: "web".into(),
            port: 4790,
            mtu: 1350,
            subnets: [subnet].into(),
            encrypted: true,
        },
        local: "fd63:6e6d::1234:5678:9abc:def0".parse().unwrap(),
        local_source: Some(agent_protocol::LocalSource::Interface),
        interface: Some("cnmwg".into()),
        vpn_subnets: ["fd63:6e6d::/64".parse().unwrap()].into(),
        allows_clear_text: false,
        host_subnets: vec!["10.94.240.0/24".parse().unwrap()],
        host_prefixes: [(subnet, 24)].into(),
        requested: ["10.94.9.9".parse().unwrap()].into(),
        claim: true,
        connected: false,
        ingress: true,
        internal: Some(false),
    });
    assert_eq!(sent, serde_json::to_value(&request).unwrap());
    assert_eq!(serde_json::from_value::<Request>(sent).unwrap(), request);

    let overlay = overlay.unwrap();
    let ipam: serde_json::Value = serde_json::from_str(&overlay.ipam_conf().unwrap().to_string()).unwrap();
    let range = serde_json::json!({
        "subnet": "10.94.0.0/16", "rangeStart": "10.94.7.2", "rangeEnd": "10.94.7.254", "gateway": "10.94.3.1",
    });
    assert_eq!(ipam["ranges"][0][0], range);
    let resources = overlay.network().resources;
    assert!(resources.iter().any(|resource| matches!(resource, SharedResource::Link(link) if link.mac == Some(mac))));

    let problem = Problem::error("what", "remedy");
    let error = parse_with_agent(&Response::refused(problem)).0.unwrap_err();
    assert_eq!(error, cni_protocol::Error::config("what").with_details("remedy"));
}

#[test]
fn the_request_has_the_keys_of_0_2_0() {
    assert_request_is_written_as_read(include_str!("check-0.2.0.json"));
}

#[test]
fn the_request_has_the_keys_of_0_3_0() {
    assert_request_is_written_as_read(include_str!("check-0.3.0.json"));
}

#[test]
fn the_request_has_the_keys_of_0_4_0() {
    assert_request_is_written_as_read(include_str!("check-0.4.0.json"));
}

#[track_caller]
fn assert_request_is_written_as_read(released: &str) {
    let expected: serde_json::Value = serde_json::from_str(released).unwrap();
    assert_eq!(serde_json::to_value(serde_json::from_str::<Request>(released).unwrap()).unwrap(), expected);
}

/// A host with the interface up0 (MTU 1500, 192.0.2.1/24, 2001:db8::1/64), the address 203.0.113.1 on lo, a route with
/// MTU 1300 to 198.51.100.0/24, the device of `overlay-agent` for encrypted networks, and a VPN with a single address.
fn host() -> FakeKernel {
    let mut kernel = FakeKernel::without_sandbox();
    let link = prepare::add_uplink(&mut kernel);
    let name = |name: &str| LinkName::Name(name.into());
    let address = |to: &str, net: &str| Change::AddAddress(name(to), Address::without_dad(net.parse().unwrap()));
    let route = Route { link, mtu: 1300, ..Route::new("198.51.100.0/24".parse().unwrap(), "192.0.2.254".parse().ok()) };
    let changes = [
        Change::Up(name("lo"), true),
        Change::Up(name("up0"), true),
        address("up0", "192.0.2.1/24"),
        address("up0", "2001:db8::1/64"),
        address("lo", "203.0.113.1/32"),
        Change::AddRoute(route),
    ];
    prepare::apply_changes(&mut kernel, Netns::Host, &changes);
    for (device, net) in [("cnmwg", "fd63:6e6d::1234:5678:9abc:def0/64"), ("wg0", "10.8.0.1/32")] {
        let kind = LinkKind::Other("wireguard".into());
        let vpn = kernel.create(&LinkSpec { mtu: Some(1420), up: true, ..LinkSpec::new(device, kind) }).unwrap();
        let address = Change::AddAddress(name(device), Address::without_dad(net.parse().unwrap()));
        let route = |dst: &str| Change::AddRoute(Route { link: vpn.index, ..Route::new(dst.parse().unwrap(), None) });
        let routes = [route("10.8.0.2/32"), route("10.9.0.0/16"), route("0.0.0.0/1")];
        let routes = routes.into_iter().filter(|_| device == "wg0");
        let changes: Vec<Change> = [address].into_iter().chain(routes).collect();
        prepare::apply_changes(&mut kernel, Netns::Host, &changes);
    }
    kernel
}
