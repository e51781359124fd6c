use super::*;

fn parse_list(text: &str) -> Result<NetworkConfig, Error> {
    NetworkConfig::from_list(text.as_bytes(), Path::new(""))
}

#[test]
fn the_file_of_debians_podman_is_read() {
    let network = parse_list(
        r#"{"cniVersion":"0.4.0","name":"podman","plugins":[
            {"type":"bridge","Documentation":"x","ipam":{"type":"host-local","routes":[{"dst":"0.0.0.0/0"}],
             "ranges":[[{"subnet":"10.88.0.0/16","gateway":"10.88.0.1"}],[{"subnet":"fd00::/64"},{"subnet":"fd00::/64"}]]}},
            {"type":"portmap","capabilities":{"portMappings":true}}]}"#,
    )
    .unwrap();
    assert_eq!((network.name.as_str(), network.version.as_str(), network.plugins.len()), ("podman", "0.4.0", 2));
    assert_eq!(network.subnets(), ["10.88.0.0/16", "fd00::/64"]);
    assert_eq!(network.plugins[1].capabilities, ["portMappings"]);
    let request = network.plugins[0].request(&network);
    assert_eq!(
        (&request["name"], &request["cniVersion"], &request["Documentation"]),
        (&json!("podman"), &json!("0.4.0"), &json!("x"))
    );
}

#[test]
fn keys_match_in_any_letter_case() {
    let network =
        parse_list(r#"{"NAME":"n","Plugins":[{"Type":"a","Capabilities":{"mac":true,"ips":false}}]}"#).unwrap();
    assert_eq!((network.name.as_str(), network.plugins[0].name.as_str()), ("n", "a"));
    assert_eq!(network.plugins[0].capabilities, ["mac"]);
}

#[test]
fn the_highest_known_version_is_used() {
    let version = |versions: &str| {
        parse_list(&format!(r#"{{"name":"n",{versions}"plugins":[{{"type":"a"}}]}}"#)).map(|network| network.version)
    };
    assert_eq!(version(r#""cniVersion":"1.0.0","cniVersions":["0.3.1","0.4.0","1.0.0","1.1.0"],"#).unwrap(), "1.1.0");
    assert_eq!(version(r#""cniVersion":"1.0.0","cniVersions":["0.3.1","2.0.0"],"#).unwrap(), "1.0.0");
    assert_eq!(version(r#""cniVersions":["0.4.0","0.3.1"],"#).unwrap(), "0.4.0");
    assert_eq!(version(r#""cniVersion":"9.9.9","#).unwrap(), "9.9.9");
    assert_eq!(version("").unwrap(), "");
    assert_eq!(version(r#""cniVersions":[1],"#).unwrap_err().msg, "cniVersions[0]: expected a string, got 1");
    let unknown = parse_list(r#"{"name":"n","cniVersion":"9.9.9","plugins":[{"type":"a"}]}"#).unwrap();
    assert_eq!(unknown.known_version().unwrap_err().code.number(), 1);
    assert_eq!(parse_list(r#"{"name":"n","plugins":[{"type":"a"}]}"#).unwrap().known_version(), Ok(Version::V0_1_0));
}

#[test]
fn errors_name_the_key_and_its_value() {
    for (text, error) in [
        ("", "the file is empty, expected a CNI configuration as a JSON object"),
        ("[]", "expected an object, got []"),
        ("{}", "name: expected a string, got nothing"),
        (r#"{"name":"../x","plugins":[{"type":"a"}]}"#, "invalid characters found in network name; ../x"),
        (
            r#"{"name":"n"}"#,
            "no plugins: add them to the list \"plugins\", or as .conf files to the directory n/ next to this file",
        ),
        (r#"{"name":"n","plugins":{}}"#, "plugins: expected a list, got {}"),
        (r#"{"name":"n","plugins":[7]}"#, "plugins[0]: expected an object, got 7"),
        (r#"{"name":"n","plugins":[{"type":"a"},{}]}"#, "plugins[1].type: expected a string, got nothing"),
        (r#"{"name":"n","plugins":[{"type":"a","ipam":"x"}]}"#, "plugins[0].ipam: expected an object, got \"x\""),
        (
            r#"{"name":"n","plugins":[{"type":"a","ipam":{"type":1}}]}"#,
            "plugins[0].ipam.type: expected a string, got 1",
        ),
        (
            r#"{"name":"n","plugins":[{"type":"a","capabilities":{"mac":"yes"}}]}"#,
            "plugins[0].capabilities.mac: expected true or false, got \"yes\"",
        ),
        (r#"{"name":"n","disableCheck":1,"plugins":[{"type":"a"}]}"#, "disableCheck: expected true or false, got 1"),
        (
            r#"{"name":"n","disableGC":"perhaps","plugins":[{"type":"a"}]}"#,
            "disableGC: expected true or false, got \"perhaps\"",
        ),
    ] {
        assert_eq!(parse_list(text).unwrap_err().to_string(), error, "{text}");
    }
    let error = NetworkConfig::from_single_plugin(br#"{"name":"n","plugins":[]}"#, Path::new("")).unwrap_err();
    assert_eq!(error.msg, "this is a list of plugins: rename the file to .conflist");
}

#[test]
fn flags_can_be_strings() {
    let network =
        parse_list(r#"{"name":"n","disableGC":"TRUE","disableCheck":"false","plugins":[{"type":"a"}]}"#).unwrap();
    assert_eq!((network.disable_gc, network.disable_check), (true, false));
}

#[test]
fn a_directory_is_read_in_the_order_of_libcni() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    write("20-second.conflist", r#"{"name":"two","plugins":[{"type":"a"}]}"#);
    write("10-first.conflist", r#"{"name":"one","plugins":[{"type":"b"}]}"#);
    write("00-single.conf", r#"{"name":"single","type":"c","cniVersion":"0.3.1"}"#);
    write("05-again.conf", r#"{"name":"one","type":"d"}"#);
    write("99-broken.json", "{");
    write("notes.txt", "no configuration");
    fs::create_dir(directory.path().join("directory.conflist")).unwrap();
    let found = read_directory(directory.path()).unwrap();
    let networks: Vec<(&str, &str)> =
        found.networks.iter().map(|network| (network.name.as_str(), network.plugins[0].name.as_str())).collect();
    let built_in = [("bridge", "bridge"), ("host", "host"), ("none", "none")];
    assert_eq!(networks, [&[("one", "b"), ("two", "a"), ("single", "c")], &built_in[..]].concat());
    assert_eq!(first_file(directory.path()).unwrap().unwrap().file_name().unwrap(), "00-single.conf");
    let invalid: Vec<&str> =
        found.invalid_files.iter().map(|(file, _)| file.file_name().unwrap().to_str().unwrap()).collect();
    assert_eq!(invalid, ["05-again.conf", "99-broken.json"]);
    let saved = NetworkConfig::from_saved(&found.networks[2].bytes, Path::new("/nonexistent")).unwrap();
    assert_eq!((saved.version.as_str(), saved.plugins[0].name.as_str()), ("0.3.1", "c"));
    let missing = read_directory(Path::new("/nonexistent")).unwrap();
    assert!(missing.networks.len() == 3 && missing.networks.iter().all(NetworkConfig::is_built_in));
}

#[test]
fn a_file_replaces_the_built_in_network_of_the_same_name() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a.conflist"), r#"{"name":"none","plugins":[{"type":"mine"}]}"#).unwrap();
    let found = read_directory(directory.path()).unwrap();
    assert_eq!(find_network(&found.networks, "none").unwrap().plugins[0].name, "mine");
    assert_eq!(find_network(&found.networks, "4740ae6347b0").unwrap().name, "host", "the short id");
    assert_eq!(find_network(&found.networks, "4740").unwrap().name, "host", "the beginning of an id");
    for argument in ["", "x", "4", "474"] {
        assert_eq!(find_network(&found.networks, argument), None, "{argument}");
    }
    assert_eq!(find_exact_network(&found.networks, "4740ae6347b0").unwrap().name, "host");
    assert_eq!(find_exact_network(&found.networks, "4740ae"), None);
}

#[test]
fn plugins_in_the_directory_of_the_network_are_appended() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("net1")).unwrap();
    fs::write(directory.path().join("net1/20-b.conf"), r#"{"type":"b"}"#).unwrap();
    fs::write(directory.path().join("net1/10-a.conf"), r#"{"type":"a"}"#).unwrap();
    let file = directory.path().join("x.conflist");
    let kinds = |text: &str| {
        NetworkConfig::from_list(text.as_bytes(), &file)
            .map(|network| network.plugins.iter().map(|plugin| plugin.name.clone()).collect::<Vec<_>>())
    };
    assert_eq!(kinds(r#"{"name":"net1"}"#).unwrap(), ["a", "b"]);
    assert_eq!(kinds(r#"{"name":"net1","plugins":[{"type":"z"}]}"#).unwrap(), ["z", "a", "b"]);
    let without_directory = r#"{"name":"net1","loadOnlyInlinedPlugins":true,"plugins":[{"type":"z"}]}"#;
    assert_eq!(kinds(without_directory).unwrap(), ["z"]);
    // The saved configuration contains all plugins, so that DEL does not need the directory.
    let network = NetworkConfig::from_list(br#"{"name":"net1","plugins":[{"type":"z"}],"x":1}"#, &file).unwrap();
    let saved = NetworkConfig::from_saved(&network.bytes, directory.path()).unwrap();
    assert_eq!(saved.plugins, network.plugins);
    assert!(String::from_utf8(saved.bytes).unwrap().contains(r#""x":1"#));
}

#[test]
fn a_copy_with_an_additional_plugin_does_not_hide_its_original() {
    let copy = parse_list(r#"{"name":"pods","plugins":[{"type":"ptp"},{"type":"istio-cni"}]}"#).unwrap();
    let original = parse_list(r#"{"name":"pods","plugins":[{"type":"ptp"}]}"#).unwrap();
    let mut directory = Directory::default();
    directory.add_network(copy);
    directory.add_network(original.clone());
    assert_eq!((directory.networks, directory.invalid_files), (vec![original], Vec::new()));
}
