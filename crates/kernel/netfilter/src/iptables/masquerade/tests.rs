//! Plans for masquerading, applied to a simple iptables.

use model::AttachmentId;

use super::*;

const CHAIN: &str = "CNI-6fa081a84f4feb16e3c81d3f";

fn nets(list: &[&str]) -> Vec<IpNet> {
    list.iter().map(|text| text.parse().unwrap()).collect()
}

fn attachment() -> AttachmentId {
    AttachmentId::new("web", "c0ffee", "eth0")
}

fn create(tables: &mut Tables<'_>, attachment: &AttachmentId, addresses: &[&str]) {
    let missing = tables.missing(required_rules(attachment, &nets(addresses), None)).unwrap();
    let changes = tables.create(missing).unwrap();
    tables.apply(changes);
}

#[test]
fn accepts_come_before_masquerade() {
    let mut tables = Tables::parse("");
    create(&mut tables, &attachment(), &["10.1.2.3/24", "10.9.0.3/16", "10.1.2.4/24"]);
    let comment = "-m comment --comment \"name: \\\"web\\\" id: \\\"c0ffee\\\"\"";
    let own = [
        format!("-d 10.1.2.0/24 {comment} -j ACCEPT"),
        format!("-d 10.9.0.0/16 {comment} -j ACCEPT"),
        format!("! -d 224.0.0.0/4 {comment} -j MASQUERADE"),
    ];
    assert_eq!(tables.texts(NAT, CHAIN), own);
    let jumps = ["10.1.2.3/32", "10.9.0.3/32", "10.1.2.4/32"].map(|source| format!("-s {source} {comment} -j {CHAIN}"));
    assert_eq!(tables.texts(NAT, POSTROUTING), jumps);
    let mut tables = Tables::parse("");
    create(&mut tables, &attachment(), &["fd00::3/64"]);
    assert!(tables.texts(NAT, CHAIN)[1].starts_with("! -d ff00::/8 "));
    assert!(tables.texts(NAT, POSTROUTING)[0].starts_with("-s fd00::3/128 "));
}

#[test]
fn an_outbound_address_replaces_that_of_the_interface() {
    let masqueraded =
        Masqueraded { addresses: nets(&["10.1.2.3/24", "fd00::3/64"]), outbound: vec!["192.0.2.7".parse().unwrap()] };
    let attachment = attachment();
    let rules = by_family(&attachment, &masqueraded).map(|(_, rules)| rules[1].to_string());
    let rules: Vec<String> = rules.collect();
    assert!(rules[0].contains("-j SNAT --to-source 192.0.2.7") && rules[1].contains("-j MASQUERADE"), "{rules:?}");
}

#[test]
fn a_second_interface_uses_the_same_chain() {
    let mut tables = Tables::parse("");
    create(&mut tables, &attachment(), &["10.1.2.3/24"]);
    let second = required_rules(&attachment(), &nets(&["10.9.0.3/16"]), None);
    assert_eq!(tables.missing(second.clone()).unwrap().len(), 2);
    create(&mut tables, &attachment(), &["10.9.0.3/16"]);
    assert_eq!(tables.missing(second).unwrap(), []);
    let own = tables.texts(NAT, CHAIN);
    assert_eq!(own.iter().filter(|rule| rule.ends_with("-j ACCEPT")).count(), 2, "{own:?}");
    assert!(own.len() == 3 && own[2].ends_with("-j MASQUERADE"), "{own:?}");
    assert_eq!(tables.texts(NAT, POSTROUTING).len(), 2);
}

#[test]
fn the_chain_is_deleted_with_the_last_interface() {
    let mut tables = Tables::parse("");
    create(&mut tables, &attachment(), &["10.1.2.3/24", "10.9.0.3/16"]);
    let first = Selection::Only(nets(&["10.1.2.3/24"]));
    let changes = plan_deletion(&mut tables, CHAIN, &first).unwrap();
    assert!(matches!(&changes[..], [Change::Delete(..)]), "{changes:?}");
    tables.apply(changes);
    assert_eq!((tables.texts(NAT, CHAIN).len(), tables.texts(NAT, POSTROUTING).len()), (3, 1));
    let changes = plan_deletion(&mut tables, CHAIN, &Selection::ALL).unwrap();
    tables.apply(changes);
    assert!(!tables.has_chain(NAT, CHAIN).unwrap() && tables.texts(NAT, POSTROUTING).is_empty());
    assert_eq!(plan_deletion(&mut tables, CHAIN, &first).unwrap(), []);
    // The chain alone, after a crash of the reference plugin.
    let saved = format!("*nat\n:{CHAIN} - [0:0]\nCOMMIT\n");
    let changes = plan_deletion(&mut Tables::parse(&saved), CHAIN, &first).unwrap();
    assert_eq!(changes, [Change::DeleteChain(NAT, CHAIN.into())]);
}

#[test]
fn rules_of_old_reference_plugins_are_deleted() {
    let saved = format!(
        "*nat\n:{CHAIN} - [0:0]\n\
         -A POSTROUTING -s 10.1.2.0/24 -m comment --comment x -j {CHAIN}\n\
         -A POSTROUTING -s 10.1.2.30/32 -j {CHAIN}\nCOMMIT\n"
    );
    let mut tables = Tables::parse(&saved);
    assert_eq!(plan_deletion(&mut tables, CHAIN, &Selection::Only(nets(&["10.1.3.3/24"]))).unwrap(), []);
    let changes = plan_deletion(&mut tables, CHAIN, &Selection::Only(nets(&["10.1.2.3/24"]))).unwrap();
    tables.apply(changes);
    assert_eq!(tables.texts(NAT, POSTROUTING), [format!("-s 10.1.2.30/32 -j {CHAIN}")]);
}

#[test]
fn containers_are_found_by_their_comments() {
    let saved =
        "*nat\n-A POSTROUTING -m comment --comment \"name: \\\"web\\\" id: \\\"forged\\\"\" -j ACCEPT\nCOMMIT\n";
    let mut tables = Tables::parse(saved);
    create(&mut tables, &attachment(), &["10.1.2.3/24"]);
    create(&mut tables, &AttachmentId::new("other", "x", "eth0"), &["10.1.2.4/24"]);
    assert_eq!(list_containers(&mut tables, "web").unwrap(), BTreeSet::from(["c0ffee".to_owned()]));
}
