//! Rules of nftables as in the files of Red Hat: the policy is accept, and the last rule rejects.

use super::{DIRECT_ACCESS, Neighbour, Stage, assert_good_neighbours};

const RULES: &str = "
table inet filter {
    chain input {
        type filter hook input priority filter; policy accept;
        iifname lo accept
        ct state established,related accept
        meta l4proto { icmp, ipv6-icmp } accept
        tcp dport 22 accept
        reject with icmpx type admin-prohibited
    }
    chain forward {
        type filter hook forward priority filter; policy accept;
        reject with icmpx type admin-prohibited
    }
}
";

struct FinalReject;

impl Neighbour for FinalReject {
    fn start(stage: &Stage<'_>) -> Self {
        stage.host.allow_accept_rules(&["inet filter"]);
        stage.host.write_file("/run/rules.nft", RULES);
        stage.host.run("nft -f /run/rules.nft");
        Self
    }
}

#[test]
fn containers_are_connected_beside_a_chain_that_rejects_at_its_end() {
    assert_good_neighbours::<FinalReject>(&[DIRECT_ACCESS]);
}
