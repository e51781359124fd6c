//! The part of a rule that chooses a container for a new connection. Ingress ports and virtual addresses share it.
//!
//! The rule hashes the client's address and port, and looks the hash up in an anonymous map of the targets. Because the
//! choice depends only on that hash, a connection reaches the same container even after `conntrack --flush`.

use model::Family;

use crate::wire::{DataType, Element, Expression, FIRST_REGISTER, Key, Selector, Set, Step, register};

/// The maximum number of targets of one rule. Further containers get no connections. The limit exists because the map
/// of targets is written in a single nftables transaction, which must fit into the netlink socket's buffer.
const MAX_TARGETS: usize = 800;

/// A choice between targets.
pub struct Choice {
    /// The steps that create the anonymous map. They must come before the step that adds the rule.
    pub steps: Vec<Step>,
    /// `jhash ip saddr . th sport mod <slots> map <targets>`. It leaves the target in the first register, where DNAT
    /// reads it.
    pub expressions: [Expression; 4],
}

/// Returns the choice between `targets`, which are values of the anonymous `map`. `None` if there are no targets.
pub fn choose(family: Family, map: &'static Set, targets: impl Iterator<Item = Key>) -> Option<Choice> {
    let targets: Vec<Vec<u8>> = targets.take(MAX_TARGETS).map(Key::into_bytes).collect();
    if targets.is_empty() {
        return None;
    }

    // The map needs an element for each number below `slots`. The kernel requires a modulus of at least 2, so a single
    // target gets two elements.
    let slots = targets.len().max(2) as u32;
    let mut steps = vec![Step::AddSet(map)];
    for (target, slot) in targets.iter().cycle().zip(0..slots) {
        let key = Key::default().bytes(&slot.to_ne_bytes());
        steps.push(Step::AddElement(Element { data: target.clone(), ..Element::new(map, key) }));
    }

    let address_length = if family.is_v6() { DataType::Ipv6 } else { DataType::Ipv4 }.length();
    let expressions = [
        Expression::Load(Selector::saddr(family), FIRST_REGISTER),
        Expression::Load(Selector::SPORT, register(address_length)),
        Expression::Hash { length: (address_length + DataType::Port.length()) as u32, modulus: slots },
        Expression::Lookup(map),
    ];
    Some(Choice { steps, expressions })
}
