//! The calls to firewalld over D-Bus. A script replaces `busctl`: it records the calls, and answers as firewalld
//! does. `tests/tests/plugins/firewall` has tests with the real firewalld.

use model::{AttachmentId, Firewall, Forwarding, ForwardingBackend, Ingress, Intent, KernelError, PluginRules};
use netfilter::HostFirewall;

use crate::foreign::forwarding::forward;
use crate::namespace::{attachment, in_namespace, ruleset, run};

/// Each source is a file in `/run/zone`, with its zone. `/run/refuse` contains the error of all calls for the zone.
const BUSCTL: &str = r#"#!/bin/sh
shift 6
echo "$*" >>/run/calls
fail() { echo "Call failed: $1" >&2; exit 1; }
case $1 in
*Source) test ! -e /run/refuse || fail "$(cat /run/refuse)" ;;
esac
file=/run/zone/$(eval echo "\$$#" | tr / _)
zone=$(cat "$file" 2>/dev/null)
case $1:$3 in
addSource:?* | removeSource:?*) test "${zone:-$3}" = "$3" || fail "ZONE_CONFLICT: '$4' is bound to '$zone'" ;;
esac
case $1 in
NameHasOwner) echo "b $(cat /run/is-running)" ;;
addSource) test -z "$zone" || fail "ZONE_ALREADY_SET: '$4' is bound to '$3'"; echo "$3" >"$file"; echo "s \"$3\"" ;;
removeSource) rm "$file" 2>/dev/null || fail "UNKNOWN_SOURCE: '$4' is not in any zone"; echo "s \"$zone\"" ;;
getZoneOfSource) echo "s \"$zone\"" ;;
esac
"#;

/// Replaces `busctl` in this namespace, and creates the file by which the system bus is found.
pub(crate) fn start(is_running: bool) {
    let policy = "/usr/share/dbus-1/system.d/FirewallD.conf";
    assert!(std::path::Path::new(policy).exists(), "{policy} is missing; install it with: apt-get install firewalld");
    std::fs::write("/run/busctl", BUSCTL).unwrap();
    std::fs::write("/run/is-running", is_running.to_string()).unwrap();
    run("mkdir /run/zone /run/dbus && touch /run/calls /run/dbus/system_bus_socket && chmod +x /run/busctl && \
         mount --bind /run/busctl $(command -v busctl)");
}

/// Returns the calls to firewalld since this function was last called.
fn calls() -> Vec<String> {
    let calls = std::fs::read_to_string("/run/calls").unwrap();
    std::fs::write("/run/calls", "").unwrap();
    calls.lines().map(str::to_owned).collect()
}

/// With `shared`, the endpoints of a network share the rules. Without it, they act like a third-party driver's
/// endpoints.
fn intents(backend: ForwardingBackend, shared: bool) -> [Intent; 1] {
    [forward(3, backend, Ingress::Open, shared)]
}

/// Installs the rules, then adds the subnets to their zone.
fn install(firewall: &mut HostFirewall, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
    firewall.install(attachment, intents)?;
    firewall.add_to_zones()
}

/// Deletes a network's shared rules, then removes its subnets from their zone, as the last DEL does.
fn remove_shared(firewall: &mut HostFirewall, network: &str) {
    firewall.remove_shared(network).unwrap();
    firewall.remove_from_zones(network).unwrap();
}

#[test]
fn subnets_are_in_the_zone_until_the_last_attachment_is_deleted() {
    in_namespace(|| {
        start(true);
        let intents = intents(ForwardingBackend::Auto, true);
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.can_forward(ForwardingBackend::Firewalld).unwrap();
        calls();
        install(&mut firewall, &attachment("a"), &intents).unwrap();
        assert_eq!(calls(), Vec::<String>::new(), "firewalld has no table");
        let added = ["addSource ss trusted 10.1.2.0/24", "addSource ss trusted fd00:1::/64"];
        // When firewalld is reloaded, it creates its table again and forgets the subnets.
        for _ in 0..2 {
            run("nft 'add table inet firewalld; delete table inet firewalld; add table inet firewalld'");
            install(&mut firewall, &attachment("b"), &intents).unwrap();
            assert_eq!(calls(), added);
            install(&mut firewall, &attachment("c"), &intents).unwrap();
            assert_eq!(calls(), Vec::<String>::new());
        }
        assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new());
        run("rm /run/zone/10.1.2.0_24");
        assert_eq!(
            firewall.compare(&attachment("a"), &intents).unwrap(),
            ["the address 10.1.2.0/24 is not in firewalld's zone trusted"]
        );
        calls();
        remove_shared(&mut firewall, "web");
        let removed = ["removeSource ss trusted 10.1.2.0/24", "removeSource ss trusted fd00:1::/64"];
        assert_eq!(Vec::from_iter(calls().into_iter().filter(|call| call.contains("Source"))), removed);
        assert!(!ruleset().contains("10.1.2."), "{}", ruleset());
    });
}

/// A DEL is killed after it has deleted the rules, before or after firewalld has removed the subnet.
#[test]
fn the_next_del_or_add_completes_a_killed_del() {
    for (is_removed, is_followed_by_add) in [(false, false), (false, true), (true, false), (true, true)] {
        in_namespace(move || {
            start(true);
            run("nft add table inet firewalld");
            let intents = intents(ForwardingBackend::Auto, true);
            let mut killed = HostFirewall::new(linux::is_own_address);
            install(&mut killed, &attachment("a"), &intents).unwrap();
            calls();
            killed.remove_shared("web").unwrap();
            assert_eq!(calls(), Vec::<String>::new(), "the caller holds the host lock");
            if is_removed {
                run("rm /run/zone/*");
            }

            let mut next = HostFirewall::new(linux::is_own_address);
            if is_followed_by_add {
                install(&mut next, &attachment("b"), &intents).unwrap();
                remove_shared(&mut next, "another");
                assert_eq!(run("ls /run/zone"), "10.1.2.0_24\nfd00:1::_64\n");
            }
            remove_shared(&mut next, "web");
            assert_eq!(run("ls /run/zone"), "");
            assert!(!ruleset().contains("trusted"), "{}", ruleset());
        });
    }
}

/// Returns a host on which the last DEL of the network `web` was killed before it has called firewalld.
fn kill_last_del(intents: &[Intent]) -> HostFirewall {
    start(true);
    run("nft add table inet firewalld");
    let mut killed = HostFirewall::new(linux::is_own_address);
    install(&mut killed, &attachment("a"), intents).unwrap();
    killed.remove_shared("web").unwrap();
    calls();
    HostFirewall::new(linux::is_own_address)
}

#[test]
fn other_networks_do_not_call_firewalld_for_a_killed_del() {
    in_namespace(|| {
        let mut firewall = kill_last_del(&intents(ForwardingBackend::Auto, true));
        remove_shared(&mut firewall, "another");
        firewall.remove_invalid(PluginRules::Driver, "another", &[]).unwrap();
        assert_eq!(calls(), Vec::<String>::new());

        firewall.remove_invalid(PluginRules::Driver, "web", &[]).unwrap();
        assert_eq!(run("ls /run/zone"), "");
    });
}

#[test]
fn del_succeeds_if_the_zone_was_deleted() {
    in_namespace(|| {
        let mut firewall = kill_last_del(&intents(ForwardingBackend::Auto, true));
        std::fs::write("/run/refuse", "INVALID_ZONE: trusted").unwrap();
        remove_shared(&mut firewall, "web");
        assert!(!ruleset().contains("trusted"), "{}", ruleset());
    });
}

#[test]
fn a_subnet_of_a_killed_del_moves_to_the_zone_of_the_next_add() {
    in_namespace(|| {
        let [Intent::Forward(forwarding)] = intents(ForwardingBackend::Auto, true) else { unreachable!() };
        let mut firewall = kill_last_del(&[Intent::Forward(forwarding.clone())]);
        install(&mut firewall, &attachment("b"), &[Intent::Forward(Forwarding { zone: "pods".into(), ..forwarding })])
            .unwrap();
        assert_eq!(run("cat /run/zone/*"), "pods\npods\n");
        remove_shared(&mut firewall, "web");
        assert_eq!(run("ls /run/zone"), "");
    });
}

#[test]
fn a_subnet_in_use_stays_although_saved_rules_say_that_it_is_leaving() {
    in_namespace(|| {
        let intents = intents(ForwardingBackend::Auto, true);
        let mut firewall = kill_last_del(&intents);
        run("nft list set inet cnm firewalld_subnets >/run/saved");
        install(&mut firewall, &attachment("b"), &intents).unwrap();
        run("nft -f /run/saved");
        assert!(ruleset().contains("leaving"), "{}", ruleset());

        firewall.remove_from_zones("web").unwrap();
        assert_eq!(run("ls /run/zone"), "10.1.2.0_24\nfd00:1::_64\n");
        assert!(!ruleset().contains("leaving"), "{}", ruleset());
    });
}

#[test]
fn concurrent_adds_call_firewalld_once_for_each_subnet() {
    in_namespace(|| {
        start(true);
        run("nft add table inet firewalld");
        std::fs::write("/run/busctl", BUSCTL.replace("\naddSource) ", "\naddSource) sleep 0.3; ")).unwrap();
        std::thread::scope(|scope| {
            for name in ["a", "b", "c", "d"] {
                let intents = intents(ForwardingBackend::Auto, true);
                scope.spawn(move || {
                    install(&mut HostFirewall::new(linux::is_own_address), &attachment(name), &intents).unwrap()
                });
            }
        });
        assert_eq!(calls(), ["addSource ss trusted 10.1.2.0/24", "addSource ss trusted fd00:1::/64"]);
    });
}

#[test]
fn a_repair_that_the_last_del_overtakes_leaves_no_subnet_in_the_zone() {
    in_namespace(|| {
        start(true);
        run("nft add table inet firewalld");
        let mut repair = HostFirewall::new(linux::is_own_address);
        repair.install(&attachment("a"), &intents(ForwardingBackend::Auto, true)).unwrap();
        remove_shared(&mut HostFirewall::new(linux::is_own_address), "web");

        repair.add_to_zones().unwrap();
        assert_eq!(run("ls /run/zone"), "");
        assert!(!ruleset().contains("trusted"), "{}", ruleset());
    });
}

#[test]
fn a_subnet_stays_in_the_zone_that_the_administrator_has_chosen() {
    in_namespace(|| {
        start(true);
        run("nft add table inet firewalld && echo internal >/run/zone/10.1.2.0_24");
        let intents = intents(ForwardingBackend::Auto, true);
        let mut firewall = HostFirewall::new(linux::is_own_address);
        install(&mut firewall, &attachment("a"), &intents).unwrap();
        assert_eq!(run("cat /run/zone/*"), "internal\ntrusted\n");
        assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new());

        remove_shared(&mut firewall, "web");
        assert_eq!(run("grep -r . /run/zone"), "/run/zone/10.1.2.0_24:internal\n");
    });
}

/// Each backend has an accept rule of its own for the subnet, but firewalld has the subnet only once.
#[test]
fn a_subnet_of_two_networks_is_in_the_zone_until_both_are_deleted() {
    in_namespace(|| {
        start(true);
        run("nft add table inet firewalld");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for (network, backend) in [("web", ForwardingBackend::Nftables), ("db", ForwardingBackend::Iptables)] {
            install(&mut firewall, &AttachmentId::new(network, "c0ffee", "eth0"), &intents(backend, true)).unwrap();
        }
        remove_shared(&mut firewall, "web");
        assert_eq!(run("ls /run/zone"), "10.1.2.0_24\nfd00:1::_64\n");
        remove_shared(&mut firewall, "db");
        assert_eq!(run("ls /run/zone"), "");
    });
}

#[test]
fn an_error_of_firewalld_names_the_address_and_the_next_del_tries_again() {
    in_namespace(|| {
        start(true);
        let intents = intents(ForwardingBackend::Firewalld, false);
        let mut firewall = HostFirewall::new(linux::is_own_address);
        std::fs::write("/run/refuse", "INVALID_ZONE: trusted").unwrap();
        let error = install(&mut firewall, &attachment("a"), &intents).unwrap_err().to_string();
        assert!(error.starts_with("firewalld failed to add the address 10.1.2.3/32 to trusted zone"), "{error}");
        assert!(error.contains("D-Bus: ") && error.contains("INVALID_ZONE"), "{error}");
        let error = firewall.compare(&attachment("a"), &intents).unwrap_err().to_string();
        assert!(error.starts_with("firewalld failed to look up the address 10.1.2.3/32"), "{error}");
        run("rm /run/refuse");
        install(&mut firewall, &attachment("a"), &intents).unwrap();
        std::fs::write("/run/refuse", "COMMAND_FAILED").unwrap();
        let error = firewall.remove(PluginRules::Firewall, &attachment("a"), None).unwrap_err().to_string();
        assert!(error.starts_with("firewalld failed to remove the address 10.1.2.3/32 from its zone"), "{error}");
        run("rm /run/refuse");
        firewall.remove(PluginRules::Firewall, &attachment("a"), None).unwrap();
        assert_eq!(run("ls /run/zone"), "");
    });
}

/// After an upgrade, or if another attachment has the address already.
#[test]
fn del_removes_addresses_that_the_reference_plugin_has_added() {
    in_namespace(|| {
        start(true);
        let known = intents(ForwardingBackend::Firewalld, false);
        let mut firewall = HostFirewall::new(linux::is_own_address);
        run("touch /run/zone/10.1.2.3_32 /run/zone/fd00:1::3_128");
        firewall.remove(PluginRules::Firewall, &attachment("a"), Some(&known)).unwrap();
        assert_eq!(run("ls /run/zone"), "");
        install(&mut firewall, &attachment("b"), &known).unwrap();
        firewall.remove(PluginRules::Firewall, &attachment("a"), Some(&known)).unwrap();
        assert_eq!(run("ls /run/zone"), "10.1.2.3_32\nfd00:1::3_128\n", "b has the address now");
        calls();
        std::fs::write("/run/is-running", "false").unwrap();
        HostFirewall::new(linux::is_own_address).remove(PluginRules::Firewall, &attachment("b"), Some(&known)).unwrap();
        assert!(calls().iter().all(|call| call.starts_with("NameHasOwner")), "firewalld has ended");
    });
}

#[test]
fn firewalld_must_be_on_the_bus_and_busctl_is_only_started_if_there_is_one() {
    in_namespace(|| {
        start(false);
        let refused =
            || HostFirewall::new(linux::is_own_address).can_forward(ForwardingBackend::Firewalld).unwrap_err();
        assert!(refused().to_string().contains("systemctl start firewalld"), "{}", refused());
        assert_eq!(calls(), ["NameHasOwner s org.fedoraproject.FirewallD1"]);
        run("rm /run/dbus/system_bus_socket && echo true > /run/is-running");
        assert!(refused().to_string().contains("systemctl start firewalld"), "{}", refused());
        assert_eq!(calls(), Vec::<String>::new());
        let mut firewall = HostFirewall::new(linux::is_own_address);
        install(&mut firewall, &attachment("a"), &intents(ForwardingBackend::Auto, true)).unwrap();
        assert_eq!(calls(), Vec::<String>::new());
    });
}

#[test]
fn a_removal_stays_pending_while_firewalld_cannot_be_reached() {
    for (damage, remedy) in [
        ("sed -i 's/^shift 6$/exit 1/' /run/copy", "true"),
        ("rm /run/dbus/system_bus_socket", "touch /run/dbus/system_bus_socket"),
    ] {
        in_namespace(move || {
            let mut firewall = kill_last_del(&intents(ForwardingBackend::Auto, true));
            run(&format!("cp /run/busctl /run/copy && {damage} && cat /run/copy >/run/busctl"));
            firewall.remove_from_zones("web").unwrap();
            let error = firewall.finish_zone_removals().unwrap_err().to_string();
            assert!(error.starts_with("remove the address 10.1.2.0/24 from its firewalld zone"), "{error}");
            let error = firewall.delete_tables().unwrap_err();
            assert!(error.to_string().contains("from its firewalld zone"), "{error}");
            assert_eq!(firewall.pending_zone_removals().unwrap(), ["10.1.2.0/24", "fd00:1::/64"]);

            std::fs::write("/run/busctl", BUSCTL).unwrap();
            run(remedy);
            assert_eq!(firewall.finish_zone_removals().unwrap(), ["10.1.2.0/24", "fd00:1::/64"]);
            assert_eq!(run("ls /run/zone"), "");
            assert_eq!(firewall.pending_zone_removals().unwrap(), Vec::<String>::new());
        });
    }
}

#[test]
fn a_subnet_that_firewalld_adds_after_the_timeout_leaves_the_zone() {
    in_namespace(|| {
        start(true);
        run("nft add table inet firewalld && echo 'Connection timed out' >/run/refuse");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let error = install(&mut firewall, &attachment("a"), &intents(ForwardingBackend::Auto, true)).unwrap_err();
        assert!(error.to_string().contains("Connection timed out"), "{error}");

        run("rm /run/refuse && echo trusted >/run/zone/10.1.2.0_24");
        remove_shared(&mut firewall, "web");
        assert_eq!(run("ls /run/zone"), "");
    });
}

#[test]
fn del_fails_if_the_reference_plugins_addresses_may_stay_in_the_zone() {
    in_namespace(|| {
        start(true);
        std::fs::write("/run/busctl", "#!/bin/sh\nexit 1\n").unwrap();
        let known = intents(ForwardingBackend::Auto, false);
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.remove(PluginRules::Firewall, &attachment("a"), Some(&known)).unwrap();

        run("nft add table inet firewalld && touch /run/zone/10.1.2.3_32");
        let error = firewall.remove(PluginRules::Firewall, &attachment("a"), Some(&known)).unwrap_err();
        assert!(error.to_string().contains("D-Bus"), "{error}");
        std::fs::write("/run/busctl", BUSCTL).unwrap();
        firewall.remove(PluginRules::Firewall, &attachment("a"), Some(&known)).unwrap();
        assert_eq!(run("ls /run/zone"), "");
    });
}
