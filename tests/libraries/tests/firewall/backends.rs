//! Which backends a host can use, and when the host lock must be exclusive.

use model::{Backend, Firewall, ForwardingBackend, Ingress, Intent, PluginRules, Publication};
use netfilter::HostFirewall;
use nix::sys::personality::{self, Persona};

use crate::foreign::forwarding::forward;
use crate::namespace::{attachment, in_namespace, masquerade, run, use_variant};
use crate::ports::publish;

/// `iptables-save` and `iptables-restore` are separate steps, so a change in between would be lost.
#[test]
fn the_lock_is_exclusive_if_programs_of_iptables_may_write_rules() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let by = |backend| forward(3, backend, Ingress::Open, true);
        let Intent::Publish(publication) = publish("10.1.2.3/24", "cni0", &["80/tcp"]) else { unreachable!() };
        let by_iptables = Intent::Publish(Publication { backend: Backend::Iptables, ..publication.clone() });
        let rest = [Intent::Publish(publication), masquerade("10.1.2.3/24", Backend::Iptables)];
        assert!(firewall.needs_exclusive_lock(&[by(ForwardingBackend::Iptables)]));
        assert!(firewall.needs_exclusive_lock(&[by_iptables]));
        assert!(!firewall.needs_exclusive_lock(&[by(ForwardingBackend::Nftables)]));
        assert!(!firewall.needs_exclusive_lock(&rest));
        // Now the accept rules must also be in the legacy iptables.
        run("ip6tables-legacy -P FORWARD ACCEPT");
        assert!(firewall.needs_exclusive_lock(&[by(ForwardingBackend::Nftables)]));
        assert!(!firewall.needs_exclusive_lock(&rest));
    });
}

/// With this personality, uname(2) reports Linux 2.6.
#[test]
fn iptables_is_preferred_on_kernels_that_are_too_old_for_our_rules() {
    in_namespace(|| {
        let before = personality::get().unwrap();
        personality::set(before | Persona::UNAME26).unwrap();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let error = firewall.usable(Backend::Nftables).unwrap_err().to_string();
        assert!(error.contains("kernel 5.8 or newer is needed"), "{error}");
        assert_eq!(firewall.preferred(), Backend::Iptables);
        firewall.usable(Backend::Iptables).unwrap();
        personality::set(before).unwrap();
        assert_eq!(firewall.preferred(), Backend::Nftables);
    });
}

#[test]
fn without_iptables_the_error_says_how_to_install_it() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.usable(Backend::Iptables).unwrap();
        run("iptables-legacy -t nat -S && mkdir /run/empty && mount --bind /run/empty /usr/sbin");
        let error = firewall.usable(Backend::Iptables).unwrap_err().to_string();
        assert!(error.contains("apt-get install iptables"), "{error}");
        assert_eq!(firewall.can_forward(ForwardingBackend::Iptables).unwrap_err().to_string(), error);
        let intents = [masquerade("10.1.2.3/24", Backend::Iptables)];
        let error = firewall.compare(&attachment("a"), &intents).unwrap_err().to_string();
        assert!(error.contains("apt-get install iptables"), "{error}");
        // Another program has created the legacy table, so cnm has no rules in it.
        firewall.remove(PluginRules::Driver, &attachment("a"), None).unwrap();
    });
}

#[test]
fn each_port_is_published_by_its_own_backend() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let Intent::Publish(other) = publish("10.1.2.3/24", "cni0", &["81/tcp"]) else { unreachable!() };
        let intents = [
            publish("10.1.2.3/24", "cni0", &["80/tcp"]),
            Intent::Publish(Publication { backend: Backend::Iptables, ..other }),
        ];
        firewall.install(&attachment("a"), &intents).unwrap();
        let (nft, iptables) = (run("nft list map inet cnm ports4"), run("iptables-save -t nat"));
        assert!(nft.contains("tcp . 80 ") && !nft.contains("tcp . 81 "), "{nft}");
        assert!(iptables.contains("--dport 81 ") && !iptables.contains("--dport 80 "), "{iptables}");
    });
}

/// `iptables-restore` has waited ten seconds for the lock, so another attempt would not help.
#[test]
fn an_error_about_the_lock_of_iptables_says_how_to_find_the_process_that_has_it() {
    for (error, attempts) in [("Another app is currently holding the xtables lock.", 1), ("line 2 failed", 3)] {
        in_namespace(move || {
            use_variant("legacy");
            let program = format!(
                "#!/bin/sh\ncase $0 in *-restore) echo x >>/run/attempts; echo '{error}' >&2; exit 4 ;; esac\n"
            );
            std::fs::write("/run/program", program).unwrap();
            run("chmod +x /run/program && mount --bind /run/program /usr/sbin/xtables-legacy-multi");
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let refused =
                firewall.install(&attachment("a"), &[masquerade("10.1.2.3/24", Backend::Iptables)]).unwrap_err();
            assert!(refused.message.contains(error), "{refused}");
            assert_eq!(refused.message.contains("fuser -v /run/xtables.lock"), attempts == 1, "{refused}");
            assert_eq!(run("wc -l </run/attempts").trim(), attempts.to_string());
        });
    }
}
