//! Rules as text.

use super::*;

/// The rules of cnm and the reference plugins, as `iptables-save` prints them.
pub(crate) const RULES: [&str; 25] = [
    " -s 10.1.2.3/32 -m comment --comment \"name: \\\"web\\\" id: \\\"c0ffee\\\"\" -j CNI-6fa081a84f4feb16e3c81d3f",
    " -d 10.1.2.0/24 -m comment --comment plain_text-1 -j ACCEPT",
    " ! -d 224.0.0.0/4 -m comment --comment \"it\\'s \\\\ quoted\" -j MASQUERADE",
    " ! -d ff00::/8 -m comment --comment \"a.b\" -j MASQUERADE",
    " -s fd00:1::3/128 -j ACCEPT",
    " -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT",
    " -i cni0 -p tcp -m comment --comment \"dnat name\" -m multiport --dports 8080,9090 -j CNI-DN-x",
    " -s 10.1.2.0/24 -p tcp -m tcp --dport 8080 -j CNI-HOSTPORT-SETMARK",
    " -d 127.0.0.1/32 -p udp -m udp --dport 53 -j DNAT --to-destination 10.1.2.3:53",
    " -p sctp -m sctp --dport 9 -j DNAT --to-destination [fd00::2]:9",
    " -m comment --comment \"CNI portfwd masquerade mark\" -j MARK --set-xmark 0x2000/0x2000",
    " -m mark --mark 0x2000/0x2000 -j MASQUERADE",
    " ! -d 224.0.0.0/4 -j SNAT --to-source 192.0.2.7",
    " ! -d ff00::/8 -j SNAT --to-source 2001:db8::7",
    " -m mark --mark 0x1 -j DROP",
    " -m mark ! --mark 0x106c -j RETURN",
    " -d 127.0.0.0/8 ! -i lo -m comment --comment \"a guard\" -j DROP",
    " -i cni0 ! -o cni0 -j CNI-ISOLATION-STAGE-2",
    " -i cni0 -o cni0 -j DROP",
    " -j RETURN",
    " -m comment --comment reason -m iprange --dst-range 127.0.0.2-127.255.255.255 -j RETURN",
    " -d 10.1.2.3/32 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
    " -d 10.1.2.3/32 -m conntrack --ctstate DNAT -j ACCEPT",
    " -p tcp",
    " -d 10.1.2.3/32 -g CNI-DN-x",
];

#[test]
fn rules_are_printed_as_they_were_read() {
    for text in RULES {
        let rule = Rule::parse(text);
        assert_eq!(rule.to_string(), text);
        assert!(!is_other(&rule), "{rule:?}");
    }
}

fn is_other(rule: &Rule) -> bool {
    matches!(rule.target, Some(Target::Other(_))) || rule.matches.iter().any(|one| matches!(one, Match::Other(_)))
}

#[test]
fn unknown_options_are_kept_as_they_are_written() {
    for text in [
        " -m limit --limit 1/sec -j ACCEPT",
        " -p icmp -j ACCEPT",
        " ! -p tcp -j ACCEPT",
        " -p tcp -m tcp ! --dport 80 -j ACCEPT",
        " -p tcp -m tcp --dport 80:90 -j ACCEPT",
        " -p tcp -m tcp --sport 80 -j ACCEPT",
        " -m multiport --dports 80:90 -j ACCEPT",
        " -m conntrack --ctstate NEW -j ACCEPT",
        " -m addrtype --dst-type UNICAST -j ACCEPT",
        " -j DNAT --to-destination 10.1.2.3",
        " -j DNAT --random --to-destination 10.1.2.3:80",
        " -i eth+ -j ACCEPT",
        " -s 172.17.0.0/255.255.0.255 -m statistic --mode random --probability 0.5 -j ACCEPT",
        " -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j LOG --log-prefix \"a \\\"quoted\\\" -j word\" --log-level 4",
        " -m length --length 100 -g CHAIN",
        " -f -j DROP",
        " !",
        " -s",
    ] {
        let rule = Rule::parse(text);
        assert_eq!(rule.to_string(), text);
        assert!(is_other(&rule), "{rule:?}");
    }
    // Other options may come later than they were written. iptables takes any order.
    assert_eq!(Rule::parse("-i eth+ -o cni0 -j DROP").to_string(), " -o cni0 -i eth+ -j DROP");
}

/// A target's options follow its name, so the target must stay at the end of the rule.
#[test]
fn an_unknown_target_is_printed_last() {
    let mut rule = Rule::parse("-m length --length 100 -j LOG --log-level 4");
    assert_eq!(rule.target, Some(Target::Other("-j LOG --log-level 4".into())));
    rule.matches.push(Match::Redirected);
    assert_eq!(rule.to_string(), " -m length --length 100 -m conntrack --ctstate DNAT -j LOG --log-level 4");
}

#[test]
fn a_comment_can_look_like_an_option() {
    let rule = Rule::parse("-m comment --comment -j -j ACCEPT");
    assert_eq!((rule.comment(), &rule.target), (Some("-j"), &Some(Target::Accept)));
}

#[test]
fn a_long_comment_is_cut() {
    let text = "ä".repeat(200);
    assert_eq!(Rule::parse(&comment(&text)).comment(), Some(&*"ä".repeat(127)));
    assert_eq!(Rule::parse(&comment_with_ellipsis(&text)).comment(), Some(&*("ä".repeat(126) + "...")));
}

#[test]
fn comments_are_read_unquoted() {
    let comment = |text: &str| Rule::parse(text).comment().map(str::to_owned);
    assert_eq!(comment("-m comment --comment \"a \\\"b\\\" \\\\\" -j B").as_deref(), Some("a \"b\" \\"));
    assert_eq!(comment("-m comment --comment plain -j B").as_deref(), Some("plain"));
    assert_eq!(comment("-j B"), None);
    // The closing quotation mark is missing.
    assert_eq!(comment("-m comment --comment \"a b").as_deref(), Some("a b"));
}

#[test]
fn quoted_names_cannot_add_options() {
    let rule = Rule::parse(&format!("-i {} -j DROP", quote("a\" -j ACCEPT")));
    assert_eq!(rule.in_interface.map(|interface| interface.value).as_deref(), Some("a\" -j ACCEPT"));
    assert_eq!(rule.target, Some(Target::Drop));
}
