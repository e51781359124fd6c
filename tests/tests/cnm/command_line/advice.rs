//! Output for people is short and true, and names stay text.

use cnm_tests::Lan;

use crate::test_host::TestHost;

#[test]
fn a_healthy_application_has_a_short_status() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _sandboxes = ["app", "db"].map(|name| host.sandbox(name));
    host.cnm("create front");
    host.cnm("create -o allowTo=none back");
    host.cnm("connect front app -p 8080:80");
    host.cnm_warnings("connect back app");
    host.cnm("connect back db");

    let status = host.cnm("status");
    assert!(status.ends_with("\nno problems\n") && status.lines().count() <= 12, "{status}");
    assert!(status.contains("allowTo=none (another network leads out of it for app)"), "{status}");
    let verbose = host.cnm("status --verbose");
    assert!(verbose.contains("examined:") && verbose.contains(":8080/tcp"), "{verbose}");

    // The list then confines no container.
    host.cnm("disconnect back db");
    assert!(host.cnm("status").contains("leads around allowTo"));
}

#[test]
fn a_network_with_an_invalid_file_is_not_ready() {
    let host = TestHost::new();
    let _app = host.sandbox("app");
    host.cnm("create shop");
    host.cnm("connect shop app");
    let file = "/run/conf/zz-shop.conflist";
    host.write_file(file, host.read_file(file).unwrap().replacen(',', ",,", 1));

    assert!(host.cnm_error("status shop").contains("cannot be used"));
    let status = host.run_cnm("status").text();
    assert!(status.contains("not ready") && !status.contains("delete"), "{status}");
}

#[test]
fn a_full_file_system_is_a_problem() {
    let host = TestHost::new();
    host.cnm("create shop");
    host.run("mount -t tmpfs -o size=4k none /var/lib/cni");
    host.cnm("status shop");
    host.write_file("/var/lib/cni/large", "x");
    assert!(host.cnm_error("status shop").contains("No space left"));
}

#[test]
fn an_address_that_another_machine_has_is_a_problem() {
    let host = TestHost::new();
    let lan = Lan::new(&host);
    let _app = host.sandbox("app");
    host.cnm("create -d macvlan -o parent=eth0 --subnet 10.1.2.0/24 lan");
    host.cnm("connect lan app --ip 10.1.2.77");
    host.cnm("status");

    let other = host.sandbox("other");
    lan.connect(&other, 77);
    let status = host.run_cnm("status");
    assert!(!status.status.success() && status.text().contains("also has the address 10.1.2.77"), "{}", status.text());
}

#[test]
fn names_are_quoted_in_commands_and_escaped_in_tables() {
    let host = TestHost::new();
    host.cnm("create shop");
    let name = "a$b\u{1b}[2J";
    let outputs = ["sandbox create", "connect shop", "sandbox create", "sandbox rm", "connect shop"]
        .map(|command| host.run_cnm(&format!("{command} {name}")))
        .map(|output| output.text() + &output.error_text());
    for error in &outputs[2..] {
        assert!(error.contains(r" 'a$b\u{1b}[2J'"), "{error}");
    }
    for text in outputs.into_iter().chain(["sandbox ls", "inspect --pretty shop"].map(|line| host.cnm(line))) {
        assert!(text.contains("a$b") && !text.contains('\u{1b}'), "{text:?}");
    }
}

#[test]
fn a_container_has_its_name_instead_of_its_namespaces() {
    let host = TestHost::new();
    host.cnm("create shop");
    host.cnm("sandbox create netns-5d1e");
    host.cnm("connect shop netns-5d1e --id 7f3a --args IgnoreUnknown=1;K8S_POD_NAME=web");
    for text in ["sandbox ls", "inspect --pretty shop"].map(|line| host.cnm(line)) {
        assert!(text.contains("\nweb ") && !text.contains("netns-"), "{text}");
    }
}

#[test]
fn the_short_help_and_an_unknown_option_fit_a_screen() {
    let host = TestHost::new();
    let help = host.cnm("create -h");
    assert!(help.lines().count() <= 40, "{help}");
    assert!(host.cnm("create --help").contains("com.docker.network.bridge.enable_icc"));
    let error = host.cnm_error("create -o qqqqqqqq shop");
    assert!(error.contains("allowTo") && !error.contains("com.docker"), "{error}");
}
