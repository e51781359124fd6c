//! A network card is given to containers, and taken back.

use cnm_tests::{Conf, Feature, Host, KillTest, require_features};

/// The MAC address of the virtual machine's card.
const MAC: &str = "02:00:00:00:0c:01";

fn network() -> Conf {
    Conf::new("host-device", "lan").version("1.1.0").with("device", "card0").subnet("10.1.2.0/24")
}

/// Runs a command in the initial network namespace, in which the kernel creates network cards.
fn outside(host: &Host, line: &str) -> String {
    host.run(&format!("nsenter --net=/proc/1/ns/net {line}"))
}

/// Moves the card from the initial network namespace to the test's host.
fn move_to_host(host: &Host) -> bool {
    let links = host.json("nsenter --net=/proc/1/ns/net ip -j link show");
    let Some(name) =
        links.as_array().into_iter().flatten().find(|link| link["address"] == MAC).map(|link| link["ifname"].clone())
    else {
        return false;
    };
    outside(host, &format!("ip link set {} netns {}", name.as_str().expect("a name"), host.net_path()));
    true
}

/// Creates a host with the card. It is up, and has an alias.
fn host_with_card() -> Host {
    // Other links are deleted with the test's host, but the card returns.
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    host.run("modprobe virtio_net");
    assert!(move_to_host(&host), "the virtual machine has no network card");
    let links = host.links();
    let card = links.iter().find(|link| link.mac == MAC).expect("the card");
    for line in [format!("ip link set {} down name card0 alias rack", card.name), "ip link set card0 up".into()] {
        host.run(&line);
    }
    host
}

/// All cases are in one test, because the virtual machine has only one network card.
#[test]
fn a_card_is_given_to_a_container_and_taken_back() {
    let host = host_with_card();
    let card = host.link("card0");
    let is_back = || {
        let now = host.link("card0");
        assert_eq!((now.alias.as_str(), now.up, &now.group, &now.mac), ("rack", true, &card.group, &card.mac));
    };

    for key in [("device", "card0".to_owned()), ("hwaddr", MAC.to_uppercase())] {
        let conf = network().without("device").with(key.0, key.1);
        let (one, result) = host.attach(&conf, "one");
        assert!(!host.has_link("card0"));
        assert_eq!(one.link("eth0").mac, MAC);
        assert!(one.address_texts("eth0").contains(&format!("{}/24", result.ip())));
        assert_eq!(result["interfaces"][0]["mac"], MAC);
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        let other = host.sandbox("other");
        host.add(&conf, &other).fails_with(999, &["failed to find host device"]);
        for _ in 0..2 {
            host.del(&conf, &one).succeeds_silently();
            is_back();
        }
        [one, other].into_iter().for_each(cnm_tests::Sandbox::delete);
    }

    // If the container is deleted first, the kernel moves the card to the initial network namespace, which is not the
    // test host's namespace.
    for clean_up in ["DEL", "GC", "ADD"] {
        let (one, _) = host.attach(&network(), "one");
        let call = host.call("DEL", &network(), &one).netns("");
        one.delete();
        cnm_tests::eventually("the card has not returned", || {
            move_to_host(&host).then_some(()).ok_or_else(String::new)
        });
        assert!(host.links().iter().any(|link| link.alias.contains("device: card0")));
        match clean_up {
            "DEL" => call.run().succeeds_silently(),
            "GC" => host.gc(&network()).succeeds_silently(),
            _ => {
                let (two, _) = host.attach(&network(), "two");
                host.del(&network(), &two).succeeds_silently();
                call.run().succeeds_silently();
            }
        }
        is_back();
    }

    let (one, _) = host.attach(&network(), "one");
    host.run("ip link add card0 type dummy");
    host.del(&network(), &one).fails_with(999, &["give card0 back to the host", "another interface has its name"]);
    assert!(one.link("eth0").up, "the container keeps the card");
    host.run("ip link del card0");
    host.del(&network(), &one).succeeds_silently();
    is_back();

    KillTest::with_sandbox(host, network(), one).kill_add_before_each_change(KillTest::del);
}
