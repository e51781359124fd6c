//! Deletes each rule, chain, set, element and table in turn. CHECK must report the loss, and a repair must restore the
//! object and the traffic.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;

use cnm_tests::Plugins;
use cnm_tests::damage::{Object, list_iptables, list_nftables};

use super::site::Site;
use super::{NFTABLES, SITUATIONS, Setup};

/// Selects objects by their descriptions.
type Selection = fn(&str) -> bool;

/// Whether an object is the rule that leaves a subnet's own packets unmarked. CHECK must pass without it, because 0.8.0
/// does not write it. Only `cnm repair` and `cnm upgrade` restore it.
fn only_saves_time(description: &str) -> bool {
    description.starts_with("inet cnm rule in mark-responses")
        && description.contains("saddr")
        && description.ends_with(r#"{"return":null}]"#)
}

/// Deletes the selected objects that are not in `tested`, one after another. Returns a message for each failure.
fn delete_each(site: &Site, traffic: &str, selection: Selection, tested: &mut HashSet<(usize, String)>) -> Vec<String> {
    let host = &site.host;
    let listings: [&dyn Fn() -> Vec<Object>; 3] =
        [&|| list_nftables(host, "cnm"), &|| list_iptables(host, "iptables"), &|| list_iptables(host, "ip6tables")];
    let mut failures = Vec::new();
    for list in listings {
        // The number of interfaces shows roughly who shares an object.
        let mut is_next = |object: &Object| {
            selection(&object.description)
                && !only_saves_time(&object.description)
                && tested.insert((site.interface_count(), object.description.clone()))
        };
        // List the objects again each time, because a repair changes their handles.
        let mut objects = list();
        while let Some(object) = objects.into_iter().find(&mut is_next) {
            let description = &object.description;
            object.delete(host);
            match site.repair() {
                Err(error) => return [failures, vec![format!("{description}: {error}")]].concat(),
                Ok(reports) if reports.is_empty() => failures.push(format!("{description}: CHECK succeeds")),
                Ok(_) => {}
            }
            objects = list();
            if objects.iter().all(|other| other.description != *description) {
                failures.push(format!("{description}: is missing after the repair"));
            }
            // Stop at wrong traffic, which all later objects would be blamed for.
            if let Some(failure) = site.unexpected_traffic(traffic).first() {
                return [failures, vec![format!("{description}: after the repair: {failure}")]].concat();
            }
        }
    }
    failures
}

fn assert_each_object_is_restored(setup: Setup, situations: &[fn(&mut Site)], selection: Selection) {
    let tested = Rc::new(RefCell::new(HashSet::new()));
    for situation in situations {
        let mut site = Site::new(setup);
        let tested = Rc::clone(&tested);
        site.examination = Some(Box::new(move |site, traffic| {
            let failures = delete_each(site, traffic, selection, &mut tested.borrow_mut());
            assert!(failures.is_empty(), "{}", failures.join("\n"));
        }));
        situation(&mut site);
        site.disconnect_all(&Plugins::under_test());
    }
    assert!(!tested.borrow().is_empty());
}

#[test]
fn objects_that_no_traffic_needs() {
    let selection = |description: &str| {
        ["bridge cnm table", "bridge cnm rule", "inet cnm chain layout-4", "inet cnm chain layout-5"]
            .iter()
            .any(|start| description.starts_with(start))
    };
    assert_each_object_is_restored(Setup::uniform(NFTABLES), &SITUATIONS[1..2], selection);
}

#[test]
fn a_dormant_table_is_woken() {
    let mut site = Site::new(Setup::uniform(NFTABLES));
    site.examination = Some(Box::new(|site, traffic| {
        for family in ["inet", "bridge"] {
            site.host.run(&format!("nft add table {family} cnm {{ flags dormant ; }}"));
            assert!(!site.repair().expect("a repair").is_empty(), "CHECK succeeds with a dormant table {family} cnm");
            assert!(!site.host.run("nft list ruleset").contains("dormant"));
        }
        site.expect_traffic(traffic);
    }));
    SITUATIONS[1](&mut site);
}

mod slow {
    use super::super::{IPTABLES, NFTABLES, SITUATIONS, Setup};
    use super::assert_each_object_is_restored;

    /// The number of tests among which the objects are divided, so that no test takes too long.
    const PARTS: usize = 6;

    fn is_in_part<const PART: usize>(description: &str) -> bool {
        description.bytes().map(usize::from).sum::<usize>() % PARTS + 1 == PART
    }

    macro_rules! in_parts {
        ($name:ident: $backends:expr) => {
            in_parts!($name: $backends; part_1 = 1, part_2 = 2, part_3 = 3, part_4 = 4, part_5 = 5, part_6 = 6);
        };
        ($name:ident: $backends:expr; $($test:ident = $part:literal),*) => {
            mod $name {
                use super::*;
                $(
                    #[test]
                    fn $test() {
                        assert_each_object_is_restored(Setup::uniform($backends), SITUATIONS, is_in_part::<$part>);
                    }
                )*
            }
        };
    }

    in_parts!(with_nftables: NFTABLES);
    in_parts!(with_iptables: IPTABLES);

    #[test]
    fn whole_maps() {
        let selection = |description: &str| description.contains(" map ") && description.ends_with('4');
        assert_each_object_is_restored(Setup::uniform(NFTABLES), &SITUATIONS[1..2], selection);
    }

    #[test]
    fn first_situation_with_legacy_iptables() {
        assert_each_object_is_restored(Setup::uniform(IPTABLES).legacy(), &SITUATIONS[..1], |_| true);
    }
}
