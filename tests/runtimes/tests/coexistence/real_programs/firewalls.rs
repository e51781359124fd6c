//! Firewalls of the host.

use cnm_tests::{Firewalld, Root};

use crate::{DIRECT_ACCESS, Neighbour, Stage, assert_good_neighbours};

const RULES: &str = "
table inet filter {
    chain input {
        type filter hook input priority filter; policy drop;
        iifname lo accept
        ct state established,related accept
        meta l4proto { icmp, ipv6-icmp } accept
        tcp dport 22 accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop;
    }
}
";

/// Rules of nftables that drop everything that is not allowed.
struct PolicyDrop;

impl Neighbour for PolicyDrop {
    fn start(stage: &Stage<'_>) -> Self {
        stage.host.allow_accept_rules(&["inet filter"]);
        stage.host.write_file("/run/rules.nft", RULES);
        stage.host.run("nft -f /run/rules.nft");
        Self
    }
}

#[test]
fn containers_are_connected_beside_a_firewall_that_drops() {
    assert_good_neighbours::<PolicyDrop>(&[DIRECT_ACCESS]);
}

/// The firewall of Red Hat and SUSE, in a version that refuses rules of other programs in its table.
struct FirewallDaemon {
    _firewalld: Firewalld,
}

impl Neighbour for FirewallDaemon {
    fn root() -> Option<Root> {
        Some(Root::debian_13())
    }

    fn start(stage: &Stage<'_>) -> Self {
        Self { _firewalld: Firewalld::start(stage.host) }
    }
}

#[test]
fn containers_are_connected_beside_firewalld() {
    assert_good_neighbours::<FirewallDaemon>(&[DIRECT_ACCESS]);
}

/// The firewall of Ubuntu.
struct Ufw;

impl Neighbour for Ufw {
    fn root() -> Option<Root> {
        Some(Root::debian_13())
    }

    fn start(stage: &Stage<'_>) -> Self {
        for command in ["allow 22/tcp", "route allow to any port 80", "--force enable"] {
            stage.host.run(&format!("ufw {command}"));
        }
        Self
    }
}

#[test]
fn containers_are_connected_beside_ufw() {
    assert_good_neighbours::<Ufw>(&[DIRECT_ACCESS]);
}
