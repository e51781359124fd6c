use proptest::prelude::*;

use super::*;

fn normalize(value: &str) -> Result<String, String> {
    AllowList::parse_option("allowTo", value).map(|list| list.to_strings().join(",")).map_err(|error| error.msg)
}

#[test]
fn entries_are_read_as_people_type_them() {
    for (typed, expected) in [
        (" NONE ", "none"),
        ("Host : 53 / UDP, Internet:443/tcp,", "internet:443,host:53/udp"),
        ("\u{feff}192.168.7.66/24\r\n192.168.7.0/24\r\n", "192.168.7.0/24"),
        ("10.0.0.0/8:8000 - 8099", "10.0.0.0/8:8000-8099"),
        ("2001:DB8::1,[2001:db8::1]:443", "2001:db8::1,[2001:db8::1]:443"),
        ("[fd00::1/64]:1,[fd00::]/64:1,fd00::/64:1", "[fd00::/64]:1"),
        ("*.NPMjs.org.:443, GitHub.com.,1.1.1.1.nip.io", "1.1.1.1.nip.io,github.com,*.npmjs.org:443"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("internet host", "internet,host"),
        (
            "git.example:443 *.pkg.example:443\t[fd00::1]:80\u{a0}fd00::2",
            "[fd00::1]:80,fd00::2,git.example:443,*.pkg.example:443",
        ),
        ("# git, and pip\r\ngit.example:22 # by SSH, too\n\n  host:1#local\n#internet", "host:1,git.example:22"),
        ("none # for now", "none"),
    ] {
        assert_eq!(normalize(typed).as_deref(), Ok(expected));
    }
}

#[test]
fn an_invalid_list_is_refused_with_its_cause() {
    for (typed, cause) in [
        (" , ", "empty"),
        ("none,host", "alone"),
        ("interent.", "with a dot"),
        ("a.*.example", "begins with *."),
        (".example.com", "begins with *."),
        ("a..example", "between dots"),
        ("bücher.example", "xn--"),
        ("10.0.0.x", "expected an address"),
        ("host.containers.internal:80", "write host"),
        ("HTTPS://user@Example.com/a?b", "write example.com:443"),
        ("http://10.0.0.1:8080/", "write 10.0.0.1:8080"),
        ("example.com/org/repo", "write example.com:443"),
        ("git@example.com:org/repo.git", "write example.com:22"),
        ("example.com:80,443", "write example.com:80,example.com:443"),
        (&String::from_iter((1..26).map(|port| format!("a.example:{port},"))), "at most 24"),
        ("internet;host", "comma"),
        ("# only a comment", "empty"),
        ("git.example :443 host", "write git.example:443"),
        ("git.example 443", "write git.example:443"),
        ("10.0.0.1/33", "prefix length"),
        ("10.0.0.256", "expected an address"),
        ("010.0.0.1", "expected an address"),
        ("host/udp", "needs ports"),
        ("host:0", "port from 1"),
        ("host:9-8", "port from 1"),
        ("host:65536", "port from 1"),
        ("host:1/sctp", "/tcp or /udp"),
        ("fd00::1:11434", "brackets"),
        (&"host,".repeat(MAX_ENTRIES + 1), "at most 10000"),
    ] {
        assert!(normalize(typed).unwrap_err().contains(cause), "{typed}: {:?}", normalize(typed));
    }
    for typed in ["internet", "host", "10.0.0.1:80"] {
        assert!(AllowList::parse_option("allowFrom", typed).unwrap_err().msg.contains("client's address"));
    }
}

#[test]
fn a_name_has_its_exact_entries_and_then_the_wildcards_above_it() {
    let list = AllowList::parse_option("allowTo", "host,*.example,*.b.example,a.b.example:1,a.b.example:2").unwrap();
    let entries = |name| Vec::from_iter(list.entries_for(name).map(ToString::to_string)).join(",");
    assert_eq!(entries("a.b.example"), "a.b.example:1,a.b.example:2,*.b.example,*.example");
    assert_eq!([entries("b.example"), entries("ab.example")], ["*.example"; 2]);
    assert_eq!([entries("example"), entries("host"), entries("")], [""; 3]);
}

#[test]
fn a_key_without_a_list_is_refused() {
    for value in ["null", "[]", r#""""#, r#""internet""#, r#"[""]"#, "[null]", "[1]", "false"] {
        let conf = Json::parse(format!(r#"{{"ALLOWTO": {value}}}"#).as_bytes()).unwrap();
        let error = AllowLists::read(&Node::root(&conf)).unwrap_err();
        assert!(error.to_string().contains("allowTo"), "{value}: {error}");
    }
}

proptest! {
    #[test]
    fn a_printed_entry_is_read_back(address: IpAddr, length: u8, ports: Option<(u16, u16, bool)>) {
        let address = IpNet::from(address.to_canonical());
        let subnet = IpNet::new(address.addr(), length.min(address.prefix_len())).unwrap().trunc();
        let ports = ports.map(|(one, other, is_udp)| PortRange {
            protocol: if is_udp { Protocol::Udp } else { Protocol::Tcp },
            first: one.min(other).max(1),
            last: one.max(other).max(1),
        });
        let entry = AllowEntry { peer: AllowedPeer::Subnet(subnet), ports };
        prop_assert_eq!(parse_entry(&entry.to_string()), Ok(entry));
    }

    #[test]
    fn any_string_is_refused_or_has_a_stable_form(text in r"(host|10\.0\.0\.1|fd00::|udp|a\.b|[\[\]:/,.*@ ä0-9-]){0,6}") {
        if let Ok(normal) = normalize(&text) {
            prop_assert_eq!(normalize(&normal), Ok(normal));
        }
    }
}

#[test]
fn different_lists_have_different_hashes() {
    let values = [
        "none",
        "host",
        "internet",
        "host:1",
        "host:1/udp",
        "host:1-2",
        "host:2",
        "host,host:1",
        "10.0.0.0/8",
        "10.0.0.0/9",
        "11.0.0.0/8",
        "a00::/8",
        "a01::/16",
        "a02::/16",
    ];
    let mut lists = vec![None];
    lists.extend(values.map(|value| Some(AllowList::parse_option("allowTo", value).unwrap())));
    let mut hashes = std::collections::BTreeSet::new();
    for to in &lists {
        for from in &lists {
            let both = AllowLists { to: to.clone(), from: from.clone() };
            assert!(hashes.insert(both.hash()), "{both:?}");
        }
    }
}

#[test]
fn other_programs_spellings_of_ports_are_corrected() {
    for (list, spelling) in [
        ("*:443", "internet:443"),
        ("tcp/443", "internet:443"),
        ("host:UDP/53", "host:53/udp"),
        ("internet:80,443", "internet:80,internet:443"),
        ("10.0.0.1:80, 443", "10.0.0.1:80,10.0.0.1:443"),
    ] {
        let error = AllowList::parse_option("allowTo", list).unwrap_err();
        assert!(error.msg.ends_with(&format!("write {spelling}")), "{error}");
    }
}

#[test]
fn only_slips_count_as_misspelt_lists() {
    assert_eq!(["allowedTo", "alowTo", "allow_to"].map(misspelt_allow_list_key), [Some("allowTo"); 3]);
    assert_eq!(misspelt_allow_list_key("allowForm"), Some("allowFrom"));
    let known = crate::keys::read_by("firewall").into_iter().map(|key| key.name);
    for name in known.chain(["ALLOWTO", "allowedTables", "args", "comment", "#allowTo", "//allowFrom"]) {
        assert_eq!(misspelt_allow_list_key(name), None, "{name}");
    }
}

#[test]
fn a_similar_key_is_an_error_only_without_the_list_itself() {
    let read = |keys: &str| AllowLists::read(&Node::root(&Json::parse(format!("{{{keys}}}").as_bytes()).unwrap()));
    let valid = r#""allowTo": ["host"]"#;
    for name in ["#allowTo", "_allowTo", "allowTo_old", "allowTo.bak", "allowTo2"] {
        assert_eq!(read(&format!(r#""{name}": ["internet"], {valid}"#)), read(valid), "{name}");
    }
    let error = read(r#""allowTo2": ["host"]"#).unwrap_err();
    assert!(error.to_string().contains("did you mean allowTo?"), "{error}");
    let error = read(&format!(r#""allowedFrom": ["none"], {valid}"#)).unwrap_err();
    assert!(error.to_string().contains("did you mean allowFrom?"), "{error}");
}

#[test]
fn only_a_list_that_reaches_any_server_forwards_all_queries() {
    let limits_dns = |list| AllowList::parse_option("allowTo", list).unwrap().limits_dns();
    for list in ["none", "host", "10.0.0.0/8,fd00::/8", "0.0.0.0/1,128.0.0.0/1", "a.test", "0.0.0.0/0,a.test"] {
        assert!(limits_dns(list), "{list}");
    }
    for list in ["internet:443", "internet,a.test", "host,0.0.0.0/0:443,10.0.0.1", "10.0.0.1,::/0,fd00::1"] {
        assert!(!limits_dns(list), "{list}");
    }
}
