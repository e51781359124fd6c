//! What `cnm inspect`, `cnm trace` and `cnm status` say about the lists.

use serde_json::json;

use super::{FILE, Site};

#[test]
fn inspect_shows_the_lists_of_the_file() {
    let site = Site::new();
    assert_eq!(site.read_file(FILE).unwrap().matches("allowTo").count(), 1);
    site.set_list("allowTo", "10.1.2.7/24, HOST");
    let options = &site.cnm_json("inspect box")[0]["Options"];
    assert_eq!([&options["allowTo"], &options["allowFrom"]], [&json!("host,10.1.2.0/24"), &json!("10.1.2.20")]);
}

#[test]
fn trace_names_the_list_and_an_entry_that_allows_the_connection() {
    let site = Site::new();
    let app = site.app();
    let admin = site.connect("other", "admin", "-p 9090:80");
    let _servers = [app.echo_on(80), admin.echo_on(80)];
    for (arguments, key, entry) in [
        ("app 10.1.2.20:80", "allowTo", "10.1.2.20:80"),
        ("app 10.1.2.20:80/udp", "allowTo", "10.1.2.20:80/udp"),
        ("app [2001:db8:7::20]:80", "allowTo", "[2001:db8:7::20]:80"),
        ("app 10.1.2.1", "allowTo", "10.1.2.1"),
        ("app 10.94.0.1:80", "allowTo", "10.94.0.1:80"),
        ("app host:5432", "allowTo", "host:5432"),
        ("app 10.1.2.10:9090", "allowTo", "10.1.2.10:9090"),
        ("10.1.2.1 host:8080", "allowFrom", "10.1.2.1"),
        ("admin 10.1.2.10:8080", "allowFrom", "10.95.0.2"),
    ] {
        let traced = site.run_cnm(&format!("trace {arguments}"));
        let text = Vec::from_iter(traced.text().split_whitespace()).join(" ");
        assert!(!traced.status.success() && text.contains(&format!("{key} of the network box")), "{text}");
        let remedy = format!("network update box --add {key}={entry}");
        assert!(text.replace('\'', "").contains(&remedy), "{text}");
        site.cnm(&remedy);
        site.cnm(&format!("trace {arguments}"));
    }
}

#[test]
fn status_accepts_a_closed_network_and_names_a_way_around_it() {
    let site = Site::new();
    site.set_list("allowTo", "none");
    site.cnm("create -o allowTo=none -o allowFrom=10.1.2.20 back");
    let app = site.app();
    site.cnm("connect back app");
    let status = |line| {
        let output = site.run_cnm(line);
        output.expect_success() + &output.error_text()
    };
    assert!(!status("status").contains("warning"), "{}", status("status"));

    site.cnm("connect other app");
    assert!(status("status").contains("app also has the network other, which leads around allowTo"));
    site.cnm("disconnect other app");
    site.run(&format!("ip link add outer type veth peer name extra netns {}", app.net_path()));
    assert!(status("status box").contains("app also has the interface extra"));
}

#[test]
fn connect_says_once_that_a_network_leads_around_allow_to() {
    let site = Site::new();
    site.set_list("allowTo", "none");
    site.cnm("create -o allowTo=none back");
    let _app = site.app();
    assert_eq!(site.cnm_warnings("connect back app"), "");
    let warnings = site.cnm_warnings("connect other app");
    assert_eq!(warnings.matches("app also has the network other, which leads around allowTo").count(), 1, "{warnings}");

    // The order of the networks does not matter.
    let _job = site.connect("other", "job", "");
    let warnings = site.cnm_warnings("connect box job");
    assert!(warnings.contains("network box: job also has the network other, which leads around"), "{warnings}");
    for line in ["check box job", "repair", "disconnect other job"] {
        assert_eq!(site.cnm_warnings(line), "", "{line}");
    }
}

#[test]
fn status_reports_missing_lists_despite_disable_check() {
    let site = Site::new();
    site.write_file(FILE, site.read_file(FILE).unwrap().replacen('{', r#"{"disableCheck": true,"#, 1));
    let _app = site.app();
    site.cnm("status");
    site.run("nft flush ruleset");
    site.assert_reports("status", "app (eth0) may be cut off or exposed");
    site.cnm("repair");
    site.cnm("status");

    site.run("rm -r /run/cnm-records");
    site.run("nft flush ruleset");
    site.assert_reports("status", "the allow-lists are not in force for app");
}

#[test]
fn trace_explains_that_a_network_without_a_way_out_resolves_no_public_name() {
    let site = Site::new();
    site.set_list("allowTo", "none");
    let _app = site.app();
    site.assert_reports("trace app www.example.org:80", "the network box has allowTo=none");
}
