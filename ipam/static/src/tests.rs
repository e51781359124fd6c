//! Tests of the verbs, with configurations as a runtime sends them.

use cni_protocol::json::{Json, Node};
use cni_protocol::{AddResult, Command, Error, Plugin, Request, Version};

use crate::Static;

/// A request with these members of the configuration.
fn request(members: &str, args: &str) -> Request {
    let conf = Json::parse(format!("{{{members}}}").as_bytes()).expect("a configuration");
    let version = Node::root(&conf).text("cniVersion").expect("text").and_then(Version::from_text);
    Request {
        command: Command::Add,
        container_id: "one".into(),
        netns: None,
        ifname: "eth0".into(),
        args: args.into(),
        path: String::new(),
        netns_override: false,
        is_repair: false,
        stdin: Vec::new(),
        conf,
        network: "net".into(),
        version: version.unwrap_or(Version::NEWEST),
    }
}

fn add(members: &str, args: &str) -> Result<AddResult, Error> {
    Static.add(&request(members, args))
}

/// The addresses of the result, each with its gateway.
fn addresses(members: &str, args: &str) -> Vec<String> {
    let gateway = |ip: &cni_protocol::Ip| ip.gateway.map(|gateway| format!(" via {gateway}")).unwrap_or_default();
    let result = add(members, args).expect("a result");
    result.ips.iter().map(|ip| format!("{}{}", ip.address, gateway(ip))).collect()
}

const TWO: &str = r#""ipam":{"addresses":[{"address":"10.1.2.3/24","gateway":"10.1.2.1"},{"address":"fd00::3/64"}]}"#;

#[test]
fn the_result_has_addresses_routes_and_dns_of_the_configuration() {
    let ipam = r#""ipam":{"Addresses":[{"Address":"10.1.2.3/24","Gateway":""}],
        "routes":[{"dst":"0.0.0.0/0","gw":"10.1.2.9","priority":7}],"dns":{"nameservers":["192.0.2.53"],"domain":"a"}}"#;
    let text = add(ipam, "").and_then(|result| result.to_json(Version::V1_1_0)).expect("a result").to_string();
    let expected = concat!(
        r#"{"cniVersion":"1.1.0","dns":{"domain":"a","nameservers":["192.0.2.53"]},"ips":[{"address":"10.1.2.3/24"}],"#,
        r#""routes":[{"dst":"0.0.0.0/0","gw":"10.1.2.9","priority":7}]}"#
    );
    assert_eq!(text, expected);
    assert_eq!(addresses(r#""ipam":{}"#, ""), [""; 0], "the network plugin reports that there is no address");
}

#[test]
fn arguments_add_addresses_with_the_gateway_of_their_subnet() {
    let args = "IgnoreUnknown=1;K8S_POD_NAME=a;IP=10.7.0.3/24, fd07::3/64;GATEWAY=10.7.0.1,10.1.2.254";
    assert_eq!(
        addresses(TWO, args),
        ["10.1.2.3/24 via 10.1.2.1", "fd00::3/64", "10.7.0.3/24 via 10.7.0.1", "fd07::3/64"]
    );
}

#[test]
fn requested_addresses_replace_all_others() {
    let args = "IP=10.7.0.3/24";
    let cni = r#""args":{"cni":{"ips":["10.8.0.3/24"]}}"#;
    assert_eq!(addresses(&format!("{TWO},{cni}"), args), ["10.8.0.3/24"]);
    let runtime = r#""runtimeConfig":{"ips":["10.9.0.3/24"]}"#;
    assert_eq!(addresses(&format!("{TWO},{cni},{runtime}"), args), ["10.9.0.3/24"]);
    let none = r#""args":{"cni":{"ips":[]}},"runtimeConfig":{"ips":null}"#;
    assert_eq!(addresses(&format!("{TWO},{none}"), "").len(), 2);
}

#[test]
fn errors_name_the_key_and_the_value() {
    for (members, args, code, text) in [
        (r#""name":"net""#, "", 7, "IPAM config missing 'ipam' key"),
        (
            r#""ipam":{"addresses":[{"address":"10.1.2.3"}]}"#,
            "",
            7,
            "ipam.addresses[0].address: expected an address with",
        ),
        (r#""ipam":{"addresses":[{"address":"10.1.2.3/24","gateway":"x"}]}"#, "", 7, "ipam.addresses[0].gateway: "),
        (r#""ipam":{},"runtimeConfig":{"ips":["10.1.2.3"]}"#, "", 7, "runtimeConfig.ips[0]: expected an address with"),
        (r#""ipam":{}"#, "IP=10.1.2.3", 4, r#"CNI_ARGS: IP: expected an address with prefix length, got "10.1.2.3""#),
        (r#""ipam":{}"#, "IP=10.1.2.3/24;GATEWAY=x", 4, r#"CNI_ARGS: GATEWAY: expected an IP address, got "x""#),
        (r#""ipam":{}"#, "NAME=x", 4, r#"ARGS: unknown args ["NAME=x"]"#),
    ] {
        let error = add(members, args).expect_err(text);
        assert!(error.code.number() == code && error.msg.starts_with(text), "{error}");
        assert_eq!(Static.status(&request(members, args)).expect_err(text), error);
        assert_eq!(Static.del(&request(members, args)), Ok(()), "DEL does not read the configuration");
    }
}

#[test]
fn older_versions_have_one_address_of_each_family() {
    let old = format!(r#""cniVersion":"0.2.0",{TWO}"#);
    assert_eq!(addresses(&old, "").len(), 2);
    let error = add(&old, "IP=10.7.0.3/24").expect_err("two IPv4 addresses");
    assert_eq!(error.msg, "CNI version 0.2.0 does not support more than 1 address per family");
}

#[test]
fn check_compares_addresses_and_gateways_with_the_result_of_add() {
    let check = |ips: &str| Static.check(&request(&format!(r#"{TWO},"prevResult":{{"ips":[{ips}]}}"#), ""));
    let (v4, v6) =
        (r#"{"address":"10.1.2.3/24","gateway":"10.1.2.1"}"#, r#"{"address":"fd00::3/64","gateway":"fd00::1"}"#);
    assert_eq!(check(&format!("{v4},{v6}")), Ok(()));
    let other_gateway = v4.replace("10.1.2.1", "10.1.2.2");
    let error = check(&format!("{other_gateway},{v6}")).expect_err("another gateway");
    assert_eq!(error.msg, "static: Failed to match addr 10.1.2.3 on interface eth0");
    assert_eq!(check(v4).expect_err("one is missing").msg, "static: the address fd00::3/64 is not in prevResult");
    let error = Static.check(&request(TWO, "")).expect_err("no result");
    assert_eq!(error.msg, "Required prevResult missing");
}
