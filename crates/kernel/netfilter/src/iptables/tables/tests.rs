//! The script for `iptables-restore`, and a simple iptables for the tests of the plans.

use super::*;

impl Tables<'_> {
    /// Makes changes as `iptables-restore` does: it refuses to use a chain that does not exist, and to delete a rule
    /// that does not exist or a chain that rules jump to.
    pub(crate) fn apply(&mut self, changes: Vec<Change>) {
        for change in changes {
            let Self::Saved { chains, rules } = self else { unreachable!() };
            let has = |chains: &[SavedChain<'_>], table: &str, name: &str| {
                hook(table, name).is_some() || chains.iter().any(|chain| (chain.table, chain.name) == (table, name))
            };
            let table = change.table();
            let first = |rules: &[(&str, ListedRule)], chain: &str| {
                rules.iter().position(|(of, listed)| *of == table && listed.chain == chain).unwrap_or(rules.len())
            };
            match change {
                Change::CreateChain(_, name) => {
                    assert!(!has(chains, table, &name), "{name}");
                    chains.push(SavedChain { table, name: name.leak(), policy: "-" });
                }
                Change::Flush(_, chain) => rules.retain(|(of, listed)| *of != table || listed.chain != chain),
                Change::DeleteChain(_, chain) => {
                    rules.retain(|(of, listed)| *of != table || listed.chain != chain);
                    assert!(rules.iter().all(|(_, listed)| listed.rule.jump() != Some(&chain)), "{chain} is used");
                    chains.retain(|one| (one.table, one.name) != (table, &*chain));
                }
                Change::InsertAfter { previous, number, rule, .. } => {
                    rules.insert(first(rules, &previous.chain) + number, (table, ListedRule { rule, ..previous }));
                }
                Change::Append(_, ref chain, ref rule) | Change::Insert(_, ref chain, ref rule) => {
                    let jump = rule.jump().filter(|to| !has(chains, table, to));
                    assert!(has(chains, table, chain) && jump.is_none(), "{chain} {jump:?}");
                    let at = if matches!(change, Change::Insert(..)) { first(rules, chain) } else { rules.len() };
                    rules.insert(at, (table, ListedRule { chain: chain.clone(), handle: 0, rule: rule.clone() }));
                }
                Change::Delete(_, listed) => {
                    let at = rules.iter().position(|one| *one == (table, listed.clone()));
                    rules.remove(at.expect("the rule exists"));
                }
            }
        }
    }

    /// Returns the rules of a chain as text.
    pub(crate) fn texts(&mut self, table: &'static str, chain: &str) -> Vec<String> {
        let rules = self.rules(table, chain, &|_| true).unwrap();
        rules.iter().map(|listed| listed.rule.to_string().trim_start().to_owned()).collect()
    }
}

const SAVED: &str = "*raw\n:PREROUTING ACCEPT [0:0]\nCOMMIT\n*nat\n:POSTROUTING ACCEPT [0:0]\n:A - [0:0]\n\
                     [1:60] -A POSTROUTING -m limit --limit 5/sec -j A\n-A A -j ACCEPT\nCOMMIT\n\
                     *filter\n:FORWARD DROP [0:0]\n:A - [0:0]\nCOMMIT\n";

#[test]
fn what_iptables_save_prints_is_parsed() {
    let mut tables = Tables::parse(SAVED);
    assert!(tables.has_chain("nat", "A").unwrap() && !tables.has_chain("raw", "A").unwrap());
    assert_eq!(tables.texts("nat", "A"), ["-j ACCEPT"]);
    assert_eq!(tables.texts("filter", "A"), Vec::<String>::new());
    assert_eq!(tables.all_rules("nat", &|_| true).unwrap().len(), 2);
    assert_eq!(tables.jumps("nat", "", "A").unwrap()[0].rule.to_string(), " -m limit --limit 5/sec -j A");
    assert!(tables.may_drop("filter", "FORWARD") && tables.may_drop("nat", "POSTROUTING"));
    assert!(!tables.may_drop("raw", "PREROUTING") && !tables.may_drop("mangle", "FORWARD"));
}

#[test]
fn missing_rules_are_created_with_their_chains() {
    let mut tables = Tables::parse(SAVED);
    let required = vec![
        RequiredRule::last("nat", "A", "-m comment --comment other -j ACCEPT"),
        RequiredRule::first("nat", "POSTROUTING", "-s 10.0.0.0/8 -j NEW"),
        RequiredRule::last("nat", "NEW", "-j RETURN"),
        RequiredRule::last("raw", "PREROUTING", "-i lo -j ACCEPT"),
    ];
    let same_name = RequiredRule::last("filter", "A", "-j ACCEPT");
    assert_eq!(tables.missing(vec![required[0].clone(), same_name.clone()]).unwrap(), [same_name]);
    let missing = tables.missing(required.clone()).unwrap();
    assert_eq!(missing, required[1..]);
    let changes = tables.create(missing).unwrap();
    assert_eq!(
        Change::script(&changes),
        "*raw\n-A PREROUTING -i lo -j ACCEPT\nCOMMIT\n\
         *nat\n-N NEW\n-I POSTROUTING 1 -s 10.0.0.0/8 -j NEW\n-A NEW -j RETURN\nCOMMIT\n"
    );
    tables.apply(changes);
    assert_eq!(tables.missing(required).unwrap(), []);
    let jump = tables.jumps("nat", "", "NEW").unwrap().remove(0);
    let changes = [Change::Delete("nat", jump), Change::DeleteChain("nat", "NEW".into())];
    assert_eq!(Change::script(&changes), "*nat\n-D POSTROUTING -s 10.0.0.0/8 -j NEW\n-F NEW\n-X NEW\nCOMMIT\n");
}
