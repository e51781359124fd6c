//! Plans for forwarding, applied to a simple iptables.

use model::{AttachmentId, Family, ForwardingBackend, KernelNames};

use super::*;

fn forwarding(addresses: &[&str], ingress: Ingress) -> Forwarding {
    Forwarding {
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        device: Some("cni0".into()),
        shared: false,
        ingress,
        forwarding_backend: ForwardingBackend::Iptables,
        accepts_published: None,
        admin_chain: "CNI-ADMIN".into(),
        zone: "trusted".into(),
    }
}

fn of_family(forwarding: &Forwarding) -> FamilyForwarding<'_> {
    FamilyForwarding { forwarding, family: Family::V4 }
}

fn create(tables: &mut Tables<'_>, attachment: &AttachmentId, forwarding: &Forwarding) {
    let changes = of_family(forwarding).install(tables, attachment, Some(&FirewallSettings::default())).unwrap();
    tables.apply(changes);
}

fn remove(tables: &mut Tables<'_>, attachment: Option<&AttachmentId>, known: &[FamilyForwarding<'_>]) {
    let changes =
        plan_deletion(tables, known, &|tag| attachment.is_some_and(|attachment| attachment.tag() == *tag)).unwrap();
    tables.apply(changes);
}

/// Deletes the rules of all chains whose text contains `what`.
fn lose(tables: &mut Tables<'_>, what: &str) {
    let lost = tables.all_rules(FILTER, &|rule| rule.to_string().contains(what)).unwrap();
    tables.apply(lost.into_iter().map(|listed| Change::Delete(FILTER, listed)).collect());
}

fn all(tables: &mut Tables<'_>) -> Vec<String> {
    let rules = tables.all_rules(FILTER, &|_| true).unwrap();
    rules.iter().map(|listed| format!("{}{}", listed.chain, listed.rule)).collect()
}

#[test]
fn chains_and_their_order_are_those_of_the_reference() {
    let attachment = AttachmentId::new("web", "c0ffee", "eth0");
    let isolated = forwarding(&["10.1.2.3/24", "fd00::3/64"], Ingress::Isolated);
    let mut tables = Tables::parse("");
    create(&mut tables, &attachment, &isolated);
    let all = "-m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge|isolated)\"";
    let own = "-m comment --comment \"CNI firewall plugin rules (ingressPolicy: isolated)\"";
    assert_eq!(
        tables.texts(FILTER, "FORWARD"),
        [
            &format!("{all} -j CNI-ISOLATION-STAGE-1")[..],
            "-m comment --comment \"CNI firewall plugin rules\" -j CNI-FORWARD"
        ]
    );
    assert_eq!(
        tables.texts(FILTER, "CNI-FORWARD"),
        [
            "-m comment --comment \"CNI firewall plugin admin overrides\" -j CNI-ADMIN",
            "-d 10.1.2.3/32 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
            "-s 10.1.2.3/32 -j ACCEPT",
        ]
    );
    assert_eq!(
        tables.texts(FILTER, "CNI-ISOLATION-STAGE-1"),
        [
            format!("-i cni0 -o cni0 {own} -j DROP"),
            format!("-i cni0 ! -o cni0 {own} -j CNI-ISOLATION-STAGE-2"),
            format!("{all} -j RETURN"),
        ]
    );
    assert_eq!(
        tables.texts(FILTER, "CNI-ISOLATION-STAGE-2"),
        [format!("-o cni0 {all} -j DROP"), format!("{all} -j RETURN")]
    );
    assert_eq!(
        tables.texts(FILTER, "CNM-FORWARD"),
        ["-s 10.1.2.3/32 -o cni0 -m comment --comment \"cbead8fe640f4d4a-a9bcd915bbe82469, net: web, if: eth0, \
             id: c0ffee\""]
    );
    assert_eq!(of_family(&isolated).install(&mut tables, &attachment, Some(&FirewallSettings::default())).unwrap(), []);
    assert_eq!(of_family(&isolated).compare(&mut tables).unwrap(), [""; 0]);
    lose(&mut tables, "-o cni0 -m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge|isolated)");
    assert_eq!(of_family(&isolated).compare(&mut tables).unwrap().len(), 1);
}

/// Only cnm has a rule for published ports, so the reference plugin's attachments are complete without that rule.
#[test]
fn the_rule_for_published_ports_is_missing_only_for_our_attachments() {
    let attachment = AttachmentId::new("web", "c0ffee", "eth0");
    let open = Forwarding { accepts_published: Some(true), ..forwarding(&["10.1.2.3/24"], Ingress::Open) };
    let mut tables = Tables::parse("*filter\n:FORWARD DROP [0:0]\nCOMMIT\n");
    create(&mut tables, &attachment, &open);
    assert!(!of_family(&open).is_by_reference(&mut tables).unwrap());
    lose(&mut tables, "DNAT");
    assert_eq!(of_family(&open).compare(&mut tables).unwrap().len(), 1);
    assert!(!of_family(&open).is_by_reference(&mut tables).unwrap());
    lose(&mut tables, "id: c0ffee");
    assert!(of_family(&open).is_by_reference(&mut tables).unwrap());
    lose(&mut tables, "-s 10.1.2.3");
    assert!(!of_family(&open).is_by_reference(&mut tables).unwrap());
}

/// Versions of the reference plugin differ in their comments.
#[test]
fn rules_of_an_older_reference_plugin_are_used_and_deleted() {
    let saved = "*filter\n:FORWARD DROP [0:0]\n:CNI-ADMIN - [0:0]\n:CNI-FORWARD - [0:0]\n:CNI-ISOLATION-STAGE-1 - [0:0]\n\
         :CNI-ISOLATION-STAGE-2 - [0:0]\n\
         -A FORWARD -m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge)\" -j CNI-ISOLATION-STAGE-1\n\
         -A FORWARD -m comment --comment \"CNI firewall plugin rules\" -j CNI-FORWARD\n\
         -A CNI-FORWARD -m comment --comment \"CNI firewall plugin admin overrides\" -j CNI-ADMIN\n\
         [12:345] -A CNI-FORWARD -d 10.1.2.3/32 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
         -A CNI-FORWARD -s 10.1.2.3/32 -j ACCEPT\n\
         -A CNI-ISOLATION-STAGE-1 -i cni0 ! -o cni0 -m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge)\" -j CNI-ISOLATION-STAGE-2\n\
         -A CNI-ISOLATION-STAGE-1 -m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge)\" -j RETURN\n\
         -A CNI-ISOLATION-STAGE-2 -o cni0 -m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge)\" -j DROP\n\
         -A CNI-ISOLATION-STAGE-2 -m comment --comment \"CNI firewall plugin rules (ingressPolicy: same-bridge)\" -j RETURN\n\
         COMMIT\n";
    let attachment = AttachmentId::new("web", "a", "eth0");
    let first = forwarding(&["10.1.2.3/24"], Ingress::SameBridge);
    let second = Forwarding { accepts_published: Some(true), ..forwarding(&["10.1.2.4/24"], Ingress::SameBridge) };
    let mut tables = Tables::parse(saved);
    let old = all(&mut tables);
    assert!(of_family(&first).is_by_reference(&mut tables).unwrap());
    create(&mut tables, &attachment, &second);
    assert_eq!(all(&mut tables).len(), old.len() + 6, "three rules, two jumps and the owner: {:?}", all(&mut tables));
    // The policy stays for the attachment of the reference plugin, which has no owner.
    remove(&mut tables, Some(&attachment), &[]);
    assert_eq!(all(&mut tables), old);
    assert!(!tables.has_chain(FILTER, CNM_FORWARD).unwrap());
    // Its address is known from prevResult.
    remove(&mut tables, None, &[of_family(&first)]);
    let left = all(&mut tables);
    assert!(left.iter().all(|rule| !rule.contains("10.1.2.3") && !rule.contains("cni0")), "{left:?}");
    assert_eq!(plan_deletion(&mut tables, &[of_family(&first)], &|_| false).unwrap(), []);
}

#[test]
fn rules_that_another_attachment_needs_stay() {
    let (a, b) = (AttachmentId::new("web", "a", "eth0"), AttachmentId::new("web", "b", "eth0"));
    // The address was given to another container.
    let same = forwarding(&["10.1.2.3/24"], Ingress::SameBridge);
    let mut tables = Tables::parse("");
    create(&mut tables, &a, &same);
    create(&mut tables, &b, &same);
    remove(&mut tables, Some(&a), &[of_family(&same)]);
    assert_eq!(of_family(&same).compare(&mut tables).unwrap(), [""; 0]);
    assert_eq!(tables.texts(FILTER, CNM_FORWARD).len(), 1);
    remove(&mut tables, Some(&b), &[]);
    assert!(!tables.has_chain(FILTER, CNM_FORWARD).unwrap());
    let left = all(&mut tables);
    assert!(left.iter().all(|rule| !rule.contains("cni0") && !rule.contains("10.1.2.3")), "{left:?}");
}
