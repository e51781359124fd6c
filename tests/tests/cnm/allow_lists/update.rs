//! `cnm network update`, and lists that are not what they seem.

use std::thread;
use std::time::Duration;

use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use cnm_tests::eventually;
use serde_json::{Value, json};

use super::{DRIVERS, FILE, Site};

#[test]
fn entries_are_added_and_removed_and_the_rest_of_the_file_stays() {
    let site = Site::new();
    site.edit("bridge", |bridge| bridge["args"] = json!({"note": "kept"}));
    for line in [format!("mv {FILE} /run/real"), format!("ln -s /run/real {FILE}"), "chmod 640 /run/real".into()] {
        site.run(&line);
    }
    let read = || serde_json::from_str::<Value>(&site.read_file("/run/real").unwrap()).unwrap();
    let before = read();
    let app = site.app();

    assert_eq!(site.cnm("update box --remove allowTo=Internet,10.1.2.20:5432/tcp").trim(), "box: allowTo=none");
    assert_refused(&app, &["10.1.2.20:5432"]);
    assert_ne!(read(), before);
    let status = site.cnm("status");
    assert!(status.contains("lists in force for box: allowTo=none; allowFrom=10.1.2.20\n"), "{status}");
    assert!(!status.contains("lists in force for other"), "{status}");

    thread::scope(|scope| {
        for line in ["update box --add allowTo=internet", "update box --add allowTo=10.1.2.20:5432"] {
            let host = &site.host;
            scope.spawn(move || host.cnm(line));
        }
    });
    assert_open(&app, &["10.1.2.20:5432", "198.51.100.2:80"]);
    assert_eq!(read(), before);
    assert_eq!(site.run("stat -c %a /run/real").trim(), "640");
}

#[test]
fn two_lists_add_the_missing_plugin_once() {
    let site = Site::new();
    let bridge = json!({"type": "bridge", "bridge": "bare", "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}});
    let file = "/run/conf/bare.conflist";
    site.write_file(file, json!({"cniVersion": "1.0.0", "name": "bare", "plugins": [bridge]}).to_string());

    site.cnm("update bare -o allowTo=internet -o allowFrom=10.1.2.20");

    let network: Value = serde_json::from_str(&site.read_file(file).unwrap()).unwrap();
    let firewall = json!({"type": "firewall", "allowTo": ["internet"], "allowFrom": ["10.1.2.20"]});
    assert_eq!(network["plugins"], json!([bridge, firewall]));
}

#[test]
fn after_an_error_nothing_has_changed() {
    let site = Site::new();
    site.cnm("create -d macvlan -o parent=eth0 --subnet 10.96.0.0/24 lan");
    let app = site.app();
    // A repair would skip the second container.
    site.write_file(FILE, site.read_file(FILE).unwrap().replacen('{', r#"{"disableCheck": true,"#, 1));
    let _unchecked = site.connect("box", "unchecked", "");
    let before = site.read_file(FILE);
    for (arguments, cause) in [
        ("box -o allowTo=host -o allowFrom=internet", "a client's address"),
        ("box -o mtu=1400", "edit its file"),
        ("box --add pypi.org:443", "cnm network update box --add allowTo=pypi.org:443"),
        ("box -o allowedTo=host", "did you mean allowTo?"),
        ("box --remove allowTo=host", "has no entry host"),
        ("box -o peers=10.1.2.10", "how it finds other hosts"),
        ("box -o allowTo=host", "does not reach unchecked"),
        ("other --add allowTo=host", "has no such list"),
        ("lan -o allowTo=host", "do not pass the host's routing"),
        ("bridge -o allowTo=host", "built in"),
    ] {
        site.assert_reports(&format!("network update {arguments}"), cause);
        assert_eq!(site.read_file(FILE), before);
    }
    site.around.assert_allow_to(&app);
}

#[test]
fn both_remedies_for_a_label_that_differs_work() {
    let site = Site::new();
    let original = site.read_file(FILE).unwrap();
    for index in [1, 3] {
        site.write_file(FILE, original.replace(r#""podman_labels": {"#, r#""podman_labels": {"cnm.allowTo": "host""#));
        let status = site.cnm_json("status box");
        let remedy = status["warnings"][0]["details"].as_str().and_then(|details| details.split('`').nth(index));
        site.cnm(remedy.and_then(|remedy| remedy.strip_prefix("cnm ")).expect("a remedy"));
        assert_eq!(site.cnm_json("status box").get("warnings"), None);
    }
}

#[test]
fn a_failed_rollback_does_not_say_that_the_network_is_unchanged() {
    let site = Site::new();
    let _app = site.app();
    // Every repair fails from now on, after it has applied the lists.
    site.run("ip link add up0 master br-box type veth");
    let error = site.cnm_error("network update box -o allowTo=host");
    assert!(error.contains("may have a part of the change") && error.contains("cnm repair box"), "{error}");
}

#[test]
fn a_list_from_a_file_may_have_comments_and_any_white_space() {
    let site = Site::new();
    let app = site.app();
    let option = "allowTo=# the database\r\n10.1.2.20:5432\t# and the web, too\r\n\r\ninternet:80 internet:443\r\n";
    let output = site.run_cnm_with(&["network", "update", "box", "-o", option], |_| {}).expect_success();
    assert_eq!(output.trim(), "box: allowTo=internet:80,internet:443,10.1.2.20:5432");
    site.around.assert_allow_to(&app);
}

#[test]
fn an_old_copy_of_a_list_beside_the_list_is_ignored() {
    let site = Site::new();
    for key in ["#allowTo", "allowTo_old"] {
        site.set_list(key, "0.0.0.0/0");
    }
    let app = site.app();
    site.cnm("repair");
    site.around.assert_allow_to(&app);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the kernel counts the age of a refusal in ticks")]
fn refused_shows_one_run_and_the_entry_that_the_trace_advises() {
    let site = Site::new();
    let app = site.app();
    assert_refused(&app, &["10.50.0.1:80"]);
    thread::sleep(Duration::from_millis(200));
    let start = site.run("date -u +%FT%T.%NZ");
    thread::sleep(Duration::from_millis(200));
    assert_refused(&app, &["10.94.0.1:80"]);
    site.assert_reports("trace app host:80", "no entry for host:80");
    site.cnm("disconnect box app");

    let list = |options: &str| {
        let rows = site.cnm_json(&format!("refused box {options}"));
        Vec::from_iter(rows.as_array().unwrap().iter().map(|row| row["destination"].as_str().unwrap().to_owned()))
    };
    assert_eq!(list(""), ["10.50.0.1:80", "host:80"]);
    assert_eq!(list("--since 1h"), list(""));
    assert_eq!(list(&format!("--since {start}")), ["host:80"]);
    site.cnm("network update box --add allowTo=host:80");
    assert_eq!(list(""), ["10.50.0.1:80"]);
}

#[test]
fn a_misspelt_list_starts_no_container_and_deletes_no_list() {
    let site = Site::new();
    let app = site.app();
    site.write_file(FILE, site.read_file(FILE).unwrap().replace("allowTo", "allowedTo"));
    let _later = site.sandbox("later");
    for line in ["connect box later", "repair", "status"] {
        site.assert_reports(line, "did you mean allowTo?");
    }
    site.around.assert_allow_to(&app);
}

#[test]
fn a_repair_restores_the_lists_and_the_masquerading_in_one_transaction() {
    for (driver, interface_count) in DRIVERS.into_iter().zip([1, 2]) {
        let site = Site::with_driver(driver);
        let _containers = [site.app(), site.connect("box", "peer", "")];
        site.run("nft flush ruleset");
        if driver == DRIVERS[0] {
            // A bridge with its filters is closed anyway.
            site.run("tc qdisc del dev br-box clsact");
        }
        let status = site.run_cnm("status").text();
        assert!(status.contains("problem: network box") && !status.contains("lists in force for box"), "{status}");
        let _monitor = site.start("sh", &["-c", "exec stdbuf -oL nft monitor >/run/changes"]);
        let read_changes = || site.read_file("/run/changes").unwrap_or_default();
        eventually("the monitor listens", || {
            site.run("nft add table inet probe ; delete table inet probe");
            read_changes().contains("probe").then_some(()).ok_or_else(String::new)
        });
        site.cnm("repair");

        let transaction = eventually("the monitor has seen the masquerading", || {
            let output = read_changes();
            let (complete, _) = output.rsplit_once("# new generation").unwrap_or_default();
            let first = complete.split("# new generation").find(|changes| changes.contains("masquerade comment"));
            first.map(str::to_owned).ok_or(output)
        });
        assert_eq!(transaction.matches(" element inet cnm allow_leaving").count(), interface_count, "{transaction}");
        assert!(transaction.contains("allowTo has no entry") && !transaction.contains("8080"), "{transaction}");
        let rules = site.run("nft list table inet cnm");
        assert!(rules.contains("168.63.129.16"), "`internet` includes Azure's platform address");
    }
}
