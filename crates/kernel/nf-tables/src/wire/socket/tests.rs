//! Refused transactions, in new network namespaces.

use super::*;
use crate::testing::run_in_new_netns;
use crate::wire::{DataType, Key, TableFamily, Value};

const TABLE: Table = Table { family: TableFamily::Inet, name: "t" };

/// Runs a test in a namespace with an empty table.
fn with_table(test: fn(&mut Nft)) {
    run_in_new_netns(move || {
        let mut nft = Nft::open(&[]).unwrap().0;
        nft.commit(&[Step::AddTable(TABLE, "")]).unwrap();
        test(&mut nft);
    });
}

fn create(chain: &str) -> Step {
    Step::AddChain(TABLE, chain.into(), None)
}

fn delete(chain: &str) -> Step {
    Step::DeleteChain(TABLE, chain.into())
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_an_error_names_the_first_step_that_was_refused() {
    with_table(|nft| {
        let error = nft.commit(&[create("a"), delete("b"), delete("c"), delete("d")]).unwrap_err();
        assert_eq!((error.what.as_str(), error.errno), ("delete chain b of table inet t", ENOENT));
        assert_eq!(*nft.chains(Some(TABLE)).unwrap(), [], "all or nothing");
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_change_is_planned_again_only_after_errors_that_races_cause() {
    with_table(|nft| {
        let mut plans_until_error = |step: Step| {
            let mut plans = 0;
            let refused = nft.transact(|_| {
                plans += 1;
                Ok((None, vec![step.clone()]))
            });
            (plans, refused.unwrap_err().errno)
        };
        assert_eq!(plans_until_error(delete("missing")), (MAX_RACE_RETRIES + 1, ENOENT));
        assert_eq!(plans_until_error(create(&"long".repeat(99))), (1, ERANGE));
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_change_succeeds_although_other_programs_keep_changing_something() {
    with_table(|nft| {
        let before = nft.generation().unwrap();
        let mut plans = 0;
        nft.transact(|nft| {
            plans += 1;
            let stale = nft.generation()?;
            nft.commit(&[create(&format!("other{plans}"))])?;
            Ok((Some(stale), vec![create("own")]))
        })
        .unwrap();
        assert!(nft.chains(Some(TABLE)).unwrap().iter().any(|chain| chain.name == "own"));
        assert!(plans > 1, "the first plan was outdated");
        assert_eq!(nft.generation().unwrap(), before + plans + 1);
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_an_error_names_the_request_that_was_refused() {
    static SET: Set = Set {
        table: TABLE,
        name: "s",
        key: &[DataType::Ifname],
        value: Value::None,
        intervals: false,
        anonymous_id: 0,
    };
    with_table(|nft| {
        nft.commit(&[Step::AddSet(&SET)]).unwrap();
        let [unknown, too_short] =
            [Key::default().ifname("eth0"), Key::default().bytes(&[1])].map(|key| Element::new(&SET, key));
        let requests = [Request::Chain(TABLE, "missing"), Request::Element(&unknown)];
        assert_eq!(nft.ask(&requests).unwrap().replies, [Reply::Absent, Reply::Absent]);
        let error = nft.ask(&[requests[0], requests[1], Request::Element(&too_short)]).unwrap_err();
        assert_eq!((error.what, error.errno), (format!("look for element {too_short} in {SET}"), EINVAL));
    });
}

/// The transaction needs a larger socket buffer than a user namespace may have.
mod real_root {
    use super::*;

    /// The kernel enlarges the set's hash table in the background, while the first listing runs.
    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_a_set_that_has_just_grown_is_listed_completely() {
        static SET: Set = Set {
            table: TABLE,
            name: "s",
            key: &[DataType::Ipv4],
            value: Value::None,
            intervals: false,
            anonymous_id: 0,
        };
        with_table(|nft| {
            nft.commit(&[Step::AddSet(&SET)]).unwrap();
            let add = |number: u32| Step::AddElement(Element::new(&SET, Key::default().bytes(&number.to_be_bytes())));
            // A hash table is enlarged when it is more than three quarters full.
            let mut count = 0;
            for buckets in [2048, 4096, 8192, 16384, 32768] {
                let too_many = buckets / 4 * 3 + 1;
                nft.commit(&Vec::from_iter((count..too_many).map(add))).unwrap();
                count = too_many;
                assert_eq!(nft.elements(&[&SET]).unwrap().len(), count as usize);
            }
        });
    }
}
