//! Rootless podman: it runs the drivers in its own network namespace, in which they are root of a user namespace.

use cnm_runtime_tests::RootlessPodman;
use cnm_tests::eventually;

#[test]
fn a_bridge_network_works_without_root() {
    let podman = RootlessPodman::new();
    let _outside = podman.outside();
    podman.command("network create -d cnm-bridge --subnet 10.89.70.0/24 web");
    podman.command("run -d --name one --cap-add net_raw --network web -p 8080:80 local/busybox /bin/busybox httpd -f -p 80 -h /etc");
    podman.command("run -d --name two --network web:ip=10.89.70.7 local/busybox sleep 1000");
    for address in ["10.89.70.1", "10.89.70.7"] {
        podman.command(&format!("exec one /bin/busybox ping -c 1 -w 5 {address}"));
    }
    // The user's process that forwards the port may not be ready.
    eventually("the published port answers", || {
        let answer = podman.try_run("busybox wget -q -O - http://127.0.0.1:8080/hosts");
        if answer.text().contains("10.89.70") { Ok(()) } else { Err(answer.error_text()) }
    });
    podman.command("rm --force --time 0 two");
    // Without root privileges, the files are in the user's own `/run`.
    let attachments = podman.command("unshare --rootless-netns ls /run/cni/results");
    assert_eq!(attachments.lines().count(), 1, "{attachments}");
    podman.command("rm --force --time 0 one");
}

/// The process that forwards the ports does not pass the rules of the network.
#[test]
fn host_binding_refuses_a_port_without_an_address() {
    let podman = RootlessPodman::new();
    let outside = podman.outside();
    podman.command("network create -d cnm-bridge -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 web");
    let refused = podman.try_command("run --rm --network web -p 8080:80 local/busybox /bin/busybox true");
    let error = refused.error_text();
    assert!(!refused.status.success() && error.contains("name the address: -p 127.0.0.1:8080:80/tcp"), "{error}");

    let server = "local/busybox /bin/busybox httpd -f -p 80 -h /etc";
    podman.command(&format!("run -d --name one --network web -p 127.0.0.1:8080:80/tcp {server}"));
    eventually("the published port answers", || {
        let answer = podman.try_run("busybox wget -q -O - http://127.0.0.1:8080/hosts");
        if answer.text().contains("localhost") { Ok(()) } else { Err(answer.error_text()) }
    });
    assert!(outside.query_tcp("198.51.100.1:8080").is_none());
    podman.command("rm --force --time 0 one");
}

/// With the kernel's default MTU of 1500, transfers take ten times as long.
#[test]
fn a_new_network_has_the_mtu_of_the_uplink() {
    let podman = RootlessPodman::new();
    let _outside = podman.outside();
    let mtu = |network: &str| {
        let mtu = podman.command(&format!("run --rm --network {network} local/busybox cat /sys/class/net/eth0/mtu"));
        mtu.trim().parse::<u32>().expect("a number")
    };
    podman.command("network create -d cnm-bridge --subnet 10.89.72.0/24 web");
    podman.command("network create -d cnm-bridge --subnet 10.89.73.0/24 -o mtu=1400 small");
    // 65520 is the default MTU of pasta, which connects podman's network namespace to the host.
    assert_eq!((mtu("web"), mtu("small")), (65520, 1400));
    // Rewrite the network's file as an earlier cnm version saved it.
    let file = "/home/joe/.local/share/containers/storage/networks/web.json";
    let saved = podman.read_file(file).expect("the network");
    let mut network: serde_json::Value = serde_json::from_str(&saved).expect("JSON");
    network.as_object_mut().expect("an object").remove("options");
    network["ipam_options"].as_object_mut().expect("an object").remove("cnm_uplink_mtu");
    podman.write_file(file, network.to_string());
    assert_eq!(mtu("web"), 1500);
}

#[test]
fn cnm_reaches_the_users_containers_without_root() {
    let podman = RootlessPodman::new();
    let cnm = |line: &str| podman.try_run_as_user(&format!("/opt/cni/bin/cnm {line}"));
    // The directory of root's networks, which the user may not read, is not mentioned.
    let created = podman.try_command("network create -d cnm-bridge --subnet 10.89.74.0/24 web");
    assert_eq!((created.text().trim(), created.error_text().as_str()), ("web", ""));
    podman.command("run -d --name one --network web local/busybox sleep 1000");
    let list = cnm("ls --format {{.Name}}={{.Endpoints}}").expect_success();
    assert!(list.lines().any(|line| line == "web=1"), "{list}");
    let _ = cnm("check web one").expect_success();
    let _ = cnm("status web").expect_success();
    podman.shell("/opt/cni/bin/cnm network create roots; touch /etc/overlay-agent.toml");
    let status = cnm("status -v").expect_success();
    assert!(status.contains("not examined: root's networks and daemons") && !status.contains("roots "), "{status}");
    assert!(status.lines().any(|line| line.starts_with("overlay-agent") && line.ends_with("unknown")), "{status}");
    assert!(cnm("inspect web --pretty").expect_success().contains("connected"));
    podman.command("unshare --rootless-netns nft flush ruleset");
    let refused = cnm("check web one");
    assert!(!refused.status.success(), "{}", refused.text());
    let repaired = cnm("repair").expect_success();
    assert!(repaired.contains("web: eth0 of one repaired"), "{repaired}");
    let _ = cnm("check web one").expect_success();
    podman.command("rm --force --time 0 one");
    assert!(cnm("rm web").error_text().contains("remove it with `podman network rm web`"));
}

#[test]
fn a_user_traces_the_containers_of_podmans_own_networks() {
    let podman = RootlessPodman::new();
    let _outside = podman.outside();
    let trace = |line: &str| podman.try_run_as_user(&format!("/opt/cni/bin/cnm trace {line}"));
    podman.command("network create shop");
    podman.command("run -d --name app --network shop local/busybox sleep 1000");
    podman.command("run -d --name web --network shop -p 8080:80 local/busybox httpd -f -p 80");
    eventually("the server listens", || {
        let output = trace("app web:80");
        if output.status.success() { Ok(()) } else { Err(output.text() + &output.error_text()) }
    });
    let text = trace("app web:8080").text();
    assert!(text.ends_with("remedy: connect to web:80\n"), "{text}");
    let text = trace("host web:80").text();
    assert!(text.ends_with("remedy: connect to the host's port 8080\n"), "{text}");

    let text = trace("198.51.100.2 host:8080").expect_success();
    let (_, caveat) = text.split_once("REACHED\nbut: ").unwrap_or_else(|| panic!("{text}"));
    assert!(caveat.ends_with("run as root: cnm trace 198.51.100.2 host:8080\n"), "{text}");

    let text = trace("app 198.51.100.1:5000").text();
    assert!(text.ends_with("remedy: connect to host.containers.internal:5000\n"), "{text}");

    podman.command("run -d --name alone --network pasta local/busybox sleep 1000");
    let text = trace("alone 198.51.100.1:5000").text();
    assert!(text.ends_with("remedy: connect to host.containers.internal:5000\n"), "{text}");
    podman.command("rm --force --time 0 app web alone");
}

#[test]
fn networks_are_found_wherever_podman_saves_them() {
    let podman = RootlessPodman::new();
    podman.shell("install -d -o joe /srv/1000 /home/joe/.config /home/joe/.config/containers");
    let assert_subnets_differ = |flags: &str, names: [&str; 2]| {
        let subnets = names.map(|name| {
            podman.command(&format!("{flags} network create -d cnm-bridge {name}"));
            podman.command(&format!("{flags} network inspect --format {{{{.Subnets}}}} {name}"))
        });
        assert_ne!(subnets[0], subnets[1], "{names:?}");
    };
    let assert_listed = |name: &str| {
        let list = podman.try_run_as_user("/opt/cni/bin/cnm ls --format {{.Name}}").expect_success();
        assert!(list.lines().any(|line| line == name), "{list}");
    };

    assert_subnets_differ("--root /srv/1000/flag", ["one", "two"]);
    let storage = "[storage]\ndriver = \"vfs\"\ngraphroot = \"/srv/$UID/storage\"\n";
    podman.write_file("/home/joe/.config/containers/storage.conf", storage);
    assert_subnets_differ("", ["three", "four"]);
    assert_listed("four");
    let settings = "[network]\nnetwork_config_dir = \"/srv/1000/networks\"\n";
    podman.write_file("/home/joe/.config/containers/containers.conf.d/networks.conf", settings);
    assert_subnets_differ("", ["five", "six"]);
    assert_listed("six");
}

#[test]
fn an_overlay_needs_root_and_says_why() {
    let podman = RootlessPodman::new();
    let refused = podman.try_command("network create -d overlay --subnet 10.94.0.0/16 web");
    assert!(!refused.status.success());
    assert!(
        refused.error_text().contains("an overlay network needs podman with root privileges"),
        "{}",
        refused.error_text()
    );
}
