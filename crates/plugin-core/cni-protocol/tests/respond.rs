//! Tests of [`respond`]: the replies to valid and invalid calls.
//!
//! The expected codes and texts come from the reference plugins.

use std::cell::RefCell;
use std::io;

use cni_protocol::{
    AddResult, AttachmentId, Code, Command, Error, Interface, Plugin, REPAIR, Reply, Request, Version, respond,
};
use proptest::prelude::*;

/// A plugin that records its calls.
#[derive(Default)]
struct Fake {
    calls: RefCell<Vec<String>>,
    /// Whether the result of ADD has an IP address.
    addresses: bool,
    /// If set, every call of the plugin fails with this error.
    error: Option<Error>,
}

impl Fake {
    fn record(&self, request: &Request, more: &str) -> Result<(), Error> {
        let Request { command, container_id, ifname, network, version, .. } = request;
        let netns = request.netns.as_deref().unwrap_or("-");
        let call = format!("{command} {network} {version} {container_id}/{ifname} {netns}{more}");
        self.calls.borrow_mut().push(call);
        self.error.clone().map_or(Ok(()), Err)
    }
}

impl Plugin for Fake {
    fn name(&self) -> &'static str {
        "firewall"
    }

    fn help(&self) -> &'static str {
        "for tests"
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        self.record(request, "")?;
        let interface = Interface { name: request.ifname.clone(), ..Interface::default() };
        let mut result = AddResult { interfaces: vec![interface], ..AddResult::default() };
        if self.addresses {
            let address = "10.1.2.3/24".parse().map_err(|_| Error::internal("address"))?;
            result.ips.push(cni_protocol::Ip { address, gateway: None, interface: Some(0) });
        }
        Ok(result)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        self.record(request, "")
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        request.prev_result()?.ok_or_else(|| Error::config("Required prevResult missing"))?;
        self.record(request, "")
    }

    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error> {
        let valid: Vec<String> = valid.iter().map(|one| format!(" {}:{}", one.container, one.ifname)).collect();
        self.record(request, &valid.concat())
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        self.record(request, "")
    }
}

/// All variables that any command requires, besides `CNI_COMMAND`.
const ALL_VARIABLES: [(&str, &str); 4] =
    [("CNI_CONTAINERID", "c1"), ("CNI_NETNS", "/run/netns/a"), ("CNI_IFNAME", "eth0"), ("CNI_PATH", "/opt/cni/bin")];

fn call(plugin: &Fake, command: &str, variables: &[(&str, &str)], stdin: &str) -> Reply {
    let variable = |name: &str| match name {
        "CNI_COMMAND" => Some(command.to_owned()),
        _ => variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()),
    };
    respond(plugin, &variable, &mut || Ok(stdin.as_bytes().to_vec()))
}

/// Calls a plugin with all variables. Returns the exit status and stdout as compact JSON.
fn outcome(command: &str, stdin: &str) -> String {
    let reply = call(&Fake::default(), command, &ALL_VARIABLES, stdin);
    compact(&reply)
}

fn compact(reply: &Reply) -> String {
    assert_eq!(reply.stderr, "", "nothing on stderr");
    let stdout = match reply.stdout.as_str() {
        "" => String::new(),
        text => cni_protocol::json::Json::parse(text.as_bytes()).expect("JSON on stdout").to_string(),
    };
    format!("{} {stdout}", reply.exit)
}

#[test]
fn without_a_command_the_version_is_printed() {
    let expected = format!(
        "CNI firewall plugin v1.10.0+cnm{}\nCNI protocol versions supported: 0.1.0, 0.2.0, 0.3.0, 0.3.1, 0.4.0, 1.0.0, 1.1.0\n",
        env!("CARGO_PKG_VERSION")
    );
    let empty = call(&Fake::default(), "", &ALL_VARIABLES, "");
    let unset = respond(&Fake::default(), &|_| None, &mut || panic!("stdin must not be read"));
    for reply in [empty, unset] {
        assert_eq!(reply, Reply { stdout: String::new(), stderr: expected.clone(), exit: 0 });
    }
}

#[test]
fn version_does_not_read_the_configuration() {
    let variable = |name: &str| (name == "CNI_COMMAND").then(|| "VERSION".to_owned());
    let mut closed = || panic!("stdin must not be read");
    let reply = respond(&Fake::default(), &variable, &mut closed);
    let all = "{\"cniVersion\":\"1.1.0\",\"supportedVersions\":[\"0.1.0\",\"0.2.0\",\"0.3.0\",\"0.3.1\",\"0.4.0\",\"1.0.0\",\"1.1.0\"]}\n";
    assert_eq!(reply, Reply::success(all.to_owned()));
}

#[test]
fn errors_are_checked_in_the_order_of_libcni() {
    // The variables are checked before the configuration.
    let reply = call(&Fake::default(), "ADD", &ALL_VARIABLES[..1], "no JSON");
    assert_eq!(
        compact(&reply),
        r#"1 {"code":4,"msg":"required env variables [CNI_NETNS,CNI_IFNAME,CNI_PATH] missing"}"#
    );
    // The configuration is checked in this order: JSON, network name, command, version.
    for (stdin, expected) in [
        (
            "",
            r#"{"code":6,"msg":"error unmarshall network config: unexpected end of JSON input: the network configuration on stdin is empty, expected a JSON object with the keys cniVersion, name and type"}"#,
        ),
        ("{}", r#"{"code":7,"msg":"missing network name"}"#),
        (r#"{"name":"-x"}"#, r#"{"code":7,"msg":"invalid characters found in network name","details":"-x"}"#),
        (r#"{"name":"n","cniVersion":"9.9.9"}"#, r#"{"code":4,"msg":"unknown CNI_COMMAND: FOO"}"#),
    ] {
        assert_eq!(outcome("FOO", stdin), format!("1 {expected}"));
        let bare = call(&Fake::default(), "FOO", &[], stdin);
        assert_eq!(compact(&bare), format!("1 {expected}"), "an unknown command requires no variables");
    }
}

#[test]
fn a_blank_configuration_is_reported_as_empty_with_the_expected_form() {
    for stdin in ["", " \r\n\t"] {
        let reply = outcome("ADD", stdin);
        assert!(reply.contains("the network configuration on stdin is empty"), "{reply}");
        assert!(reply.contains("a JSON object with the keys cniVersion, name and type"), "{reply}");
    }
}

/// `cnm repair` recognizes by the error text that a plugin does not support REPAIR.
#[test]
fn repair_is_an_unknown_command_for_plugins_that_do_not_implement_it() {
    let conf = r#"{"name":"n","cniVersion":"1.0.0"}"#;
    let reply = call(&Fake::default(), REPAIR, &ALL_VARIABLES, conf);
    assert!(compact(&reply).contains(r#""code":4,"msg":"unknown CNI_COMMAND: REPAIR""#), "{reply:?}");
    let reply = call(&Fake::default(), REPAIR, &ALL_VARIABLES[..1], conf);
    assert!(compact(&reply).contains("required env variables [CNI_NETNS,CNI_IFNAME,CNI_PATH] missing"), "{reply:?}");
}

#[test]
fn invalid_configurations_are_errors() {
    let prefix = "1 {\"code\":6,\"msg\":\"error unmarshall network config: ";
    for (stdin, expected) in [
        ("x", format!("{prefix}expected value at line 1 column 1\"}}")),
        ("[]", format!("{prefix}expected an object, got []\"}}")),
        ("3", format!("{prefix}expected an object, got 3\"}}")),
        (r#"{"name":1}"#, format!("{prefix}name: expected a string, got 1\"}}")),
        (r#"{"name":"a"} x"#, format!("{prefix}trailing characters at line 1 column 14\"}}")),
        ("null", r#"1 {"code":7,"msg":"missing network name"}"#.to_owned()),
        (r#"{"name":""}"#, r#"1 {"code":7,"msg":"missing network name"}"#.to_owned()),
        (r#"{"name":null}"#, r#"1 {"code":7,"msg":"missing network name"}"#.to_owned()),
        (
            r#"{"name":"n","NAME":"m!"}"#,
            r#"1 {"code":7,"msg":"invalid characters found in network name","details":"m!"}"#.to_owned(),
        ),
        (
            r#"{"name":"../../etc"}"#,
            r#"1 {"code":7,"msg":"invalid characters found in network name","details":"../../etc"}"#.to_owned(),
        ),
        (
            r#"{"name":"n","cniVersion":1}"#,
            r#"1 {"code":6,"msg":"decoding version from network config: cniVersion: expected a string, got 1"}"#
                .to_owned(),
        ),
    ] {
        assert_eq!(outcome("ADD", stdin), expected, "{stdin}");
    }
}

#[test]
fn commands_need_a_supported_version() {
    let list = r#"[\"0.1.0\" \"0.2.0\" \"0.3.0\" \"0.3.1\" \"0.4.0\" \"1.0.0\" \"1.1.0\"]"#;
    let unknown = format!(
        r#"1 {{"code":1,"msg":"incompatible CNI versions","details":"config is \"9.9.9\", plugin supports {list}"}}"#
    );
    let at = |version: &str| format!(r#"{{"name":"n","cniVersion":"{version}"}}"#);
    assert_eq!(outcome("ADD", &at("9.9.9")), unknown);
    assert_eq!(outcome("DEL", &at("9.9.9")), unknown);
    for command in ["CHECK", "GC", "STATUS"] {
        let refused = |who: &str| format!(r#"1 {{"code":1,"msg":"{who} version does not allow {command}"}}"#);
        assert_eq!(outcome(command, &at("9.9.9")), refused("plugin"));
        assert_eq!(outcome(command, &at("0.3.1")), refused("config"));
        assert_eq!(outcome(command, r#"{"name":"n"}"#), refused("config"));
        let no_version = r#"1 {"code":6,"msg":"failed to convert major version part \"abc\": strconv.Atoi: parsing \"abc\": invalid syntax"}"#;
        assert_eq!(outcome(command, &at("abc")), no_version);
    }
    assert_eq!(outcome("STATUS", &at("1.1.0")), "0 ");
    assert_eq!(outcome("DEL", r#"{"name":"n","cniVersion":""}"#), "0 ");
}

#[test]
fn unreadable_or_long_stdin_is_an_error() {
    let variable = |name: &str| match name {
        "CNI_COMMAND" => Some("DEL".to_owned()),
        _ => ALL_VARIABLES.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()),
    };
    let reply = respond(&Fake::default(), &variable, &mut || Err(io::Error::other("boo")));
    assert_eq!(compact(&reply), r#"1 {"code":5,"msg":"error reading from stdin: boo"}"#);
    let large = format!("{{\"name\":\"n\"}}{}", " ".repeat(cni_protocol::MAX_INPUT));
    let expected = r#"1 {"code":6,"msg":"error unmarshall network config: the configuration on stdin is longer than 8388608 bytes (8 MiB)"}"#;
    assert_eq!(outcome("DEL", &large), expected);
    assert_eq!(outcome("DEL", &large[..cni_protocol::MAX_INPUT]), "0 ");
}

#[test]
fn the_plugin_gets_the_validated_request() {
    let fake = Fake { addresses: true, ..Fake::default() };
    let prev = r#"{"name":"n","cniVersion":"1.1.0","prevResult":{}}"#;
    for command in ["ADD", "CHECK", "DEL", "STATUS"] {
        assert_eq!(call(&fake, command, &ALL_VARIABLES, prev).exit, 0, "{command}");
    }
    let gone: Vec<_> = ALL_VARIABLES.iter().copied().filter(|(key, _)| *key != "CNI_NETNS").collect();
    assert_eq!(call(&fake, "DEL", &gone, r#"{"name":"n"}"#).exit, 0);
    assert_eq!(
        *fake.calls.borrow(),
        [
            "ADD n 1.1.0 c1/eth0 /run/netns/a",
            "CHECK n 1.1.0 c1/eth0 /run/netns/a",
            "DEL n 1.1.0 c1/eth0 /run/netns/a",
            "STATUS n 1.1.0 / -",
            "DEL n 0.1.0 c1/eth0 -",
        ]
    );
    assert_eq!(
        outcome("CHECK", r#"{"name":"n","cniVersion":"1.0.0"}"#),
        r#"1 {"cniVersion":"1.0.0","code":7,"msg":"Required prevResult missing"}"#
    );
}

#[test]
fn gc_gets_the_valid_attachments() {
    let gc = |members: &str| {
        let fake = Fake::default();
        let stdin = format!(r#"{{"name":"n","cniVersion":"1.1.0"{members}}}"#);
        let reply = call(&fake, "GC", &ALL_VARIABLES, &stdin);
        let calls = fake.calls.borrow().concat();
        if reply.exit == 0 { calls } else { reply.stdout }
    };
    let one = r#"[{"containerID":"a","ifname":"eth0"}]"#;
    let two = r#"[{"ContainerId":"b","IfName":"eth1","more":1}]"#;
    assert_eq!(
        gc(&format!(r#","cni.dev/valid-attachments":{one},"cni.dev/attachments":{two}"#)),
        "GC n 1.1.0 / - a:eth0"
    );
    assert_eq!(
        gc(&format!(r#","cni.dev/valid-attachments":null,"cni.dev/attachments":{two}"#)),
        "GC n 1.1.0 / - b:eth1"
    );
    assert_eq!(gc(&format!(r#","cni.dev/attachments":{two}"#)), "GC n 1.1.0 / - b:eth1");
    assert_eq!(gc(&format!(r#","cni.dev/valid-attachments":[],"cni.dev/attachments":{two}"#)), "GC n 1.1.0 / -");
    assert_eq!(gc(""), "GC n 1.1.0 / -");
    let incomplete = gc(r#","cni.dev/valid-attachments":[{"ifname":"eth0"}]"#);
    assert!(
        incomplete.contains("cni.dev/valid-attachments[0].containerID: expected a string, got nothing"),
        "{incomplete}"
    );
    assert!(gc(r#","cni.dev/valid-attachments":{}"#).contains("expected a list, got {}"));
}

#[test]
fn results_and_errors_are_printed_on_stdout() {
    let fake = Fake { addresses: true, ..Fake::default() };
    let reply = call(&fake, "ADD", &ALL_VARIABLES, r#"{"name":"n","cniVersion":"0.2.0"}"#);
    let expected = "{\n    \"cniVersion\": \"0.2.0\",\n    \"ip4\": {\n        \"ip\": \"10.1.2.3/24\"\n    },\n    \"dns\": {}\n}";
    assert_eq!(reply, Reply::success(expected.to_owned()));
    let failing = Fake { error: Some(Error::new(Code::TryAgain, "later").with_details("d")), ..Fake::default() };
    for command in ["ADD", "DEL", "GC", "STATUS"] {
        let reply = call(&failing, command, &ALL_VARIABLES, r#"{"name":"n","cniVersion":"1.1.0"}"#);
        assert_eq!(compact(&reply), r#"1 {"cniVersion":"1.1.0","code":11,"msg":"later","details":"d"}"#, "{command}");
    }
}

#[test]
fn an_add_is_undone_if_its_result_cannot_be_printed() {
    let fake = Fake::default();
    let reply = call(&fake, "ADD", &ALL_VARIABLES, r#"{"name":"n","cniVersion":"0.2.0"}"#);
    let expected = r#"1 {"cniVersion":"0.2.0","code":999,"msg":"cannot convert: no valid IP addresses"}"#;
    assert_eq!(compact(&reply), expected);
    assert_eq!(*fake.calls.borrow(), ["ADD n 0.2.0 c1/eth0 /run/netns/a", "DEL n 0.2.0 c1/eth0 /run/netns/a"]);
}

/// A request for ADD with the configuration `conf`.
fn request(conf: &str) -> Request {
    Request {
        command: Command::Add,
        container_id: "c".into(),
        netns: None,
        ifname: "eth0".into(),
        args: "IP=10.1.2.3;IgnoreUnknown=1".into(),
        path: String::new(),
        netns_override: false,
        is_repair: false,
        stdin: conf.as_bytes().to_vec(),
        conf: cni_protocol::json::Json::parse(conf.as_bytes()).expect("JSON"),
        network: "n".into(),
        version: Version::V1_0_0,
    }
}

#[test]
fn an_empty_list_replaces_the_dns_settings_of_the_ipam_plugin() {
    let replaces = |dns: &str| request(&format!(r#"{{"dns":{dns}}}"#)).dns_override().expect("valid").is_some();
    for dns in [r#"{"nameservers":[]}"#, r#"{"search":["a"]}"#, r#"{"options":[]}"#, r#"{"domain":"a"}"#] {
        assert!(replaces(dns), "{dns}");
    }
    for dns in ["null", "{}", r#"{"nameservers":null}"#, r#"{"domain":""}"#] {
        assert!(!replaces(dns), "{dns}");
    }
}

#[test]
fn requests_return_the_keys_of_the_specification() {
    let full = request(
        r#"{"ipam":{"type":"host-local"},"dns":{"nameservers":["10.0.0.1"]},"args":{"cni":{"mac":"x"}},
            "runtimeConfig":{"ips":["10.1.2.4/24"]},"prevResult":{"cniVersion":"0.2.0","ip4":{"ip":"10.1.2.3/24"}}}"#,
    );
    assert_eq!(full.ipam_type(), Ok(Some("host-local")));
    assert_eq!(full.dns().map(|dns| dns.nameservers), Ok(vec!["10.0.0.1".to_owned()]));
    assert_eq!(full.args_cni().expect("an object").expect("present").text("mac"), Ok(Some("x")));
    assert_eq!(full.runtime_config().expect("an object").expect("present").strings("ips"), Ok(vec!["10.1.2.4/24"]));
    assert_eq!(full.prev_result().expect("a result").map(|result| result.ips.len()), Some(1));
    assert_eq!(full.cni_args(&["IP"]).expect("valid").get("IP"), Some("10.1.2.3"));
    assert_eq!(full.with_command(Command::Del).command, Command::Del);
    for bare in ["{}", r#"{"ipam":{}}"#, r#"{"ipam":{"type":""}}"#, r#"{"ipam":null,"args":{},"dns":{}}"#] {
        let bare = request(bare);
        assert_eq!(bare.ipam_type(), Ok(None), "layer 2");
        assert!(bare.args_cni().expect("nothing").is_none() && bare.dns().expect("nothing").is_empty());
        assert_eq!(bare.prev_result(), Ok(None));
    }
    let wrong = request(r#"{"ipam":[],"args":{"cni":1},"prevResult":{"ips":[{"address":"x"}]}}"#);
    assert_eq!(wrong.ipam_type().expect_err("a list").msg, "ipam: expected an object, got []");
    assert_eq!(wrong.args_cni().expect_err("a number").msg, "args.cni: expected an object, got 1");
    let error = wrong.prev_result().expect_err("no address");
    assert_eq!(error.msg, r#"prevResult.ips[0].address: expected an address with prefix length, got "x""#);
}

proptest! {
    #[test]
    fn every_call_prints_valid_json_or_nothing(
        command in "ADD|DEL|CHECK|GC|STATUS|VERSION|add|.{0,5}",
        id in ".{0,9}", ifname in ".{0,17}", stdin in prop::collection::vec(any::<u8>(), 0..60), name in ".{0,6}",
        version in "|0\\.[1-4]\\.0|1\\.[01]\\.0|.{0,6}", raw in any::<bool>(),
    ) {
        let conf = format!(r#"{{"name":{:?},"cniVersion":{:?},"prevResult":{{}}}}"#, name, version).into_bytes();
        let variable = |key: &str| Some(match key {
            "CNI_COMMAND" => command.clone(),
            "CNI_CONTAINERID" => id.clone(),
            "CNI_IFNAME" => ifname.clone(),
            "CNI_NETNS" | "CNI_PATH" => "/x".to_owned(),
            _ => return None,
        });
        let fake = Fake { addresses: true, ..Fake::default() };
        let reply = respond(&fake, &variable, &mut || Ok(if raw { stdin.clone() } else { conf.clone() }));
        prop_assert_eq!(reply.stderr.is_empty(), !command.is_empty());
        if reply.exit == 0 {
            prop_assert!(reply.stdout.is_empty() || cni_protocol::json::Json::parse(reply.stdout.as_bytes()).is_ok());
        } else {
            prop_assert_eq!(reply.exit, 1);
            let error = Error::from_delegate(reply.stdout.as_bytes(), b"", "exit status 1");
            prop_assert!(error.code != Code::Other(0) && !error.msg.is_empty(), "{}", reply.stdout);
        }
    }
}
