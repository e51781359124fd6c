//! Which copies of a network a removal applies to.

use agent_protocol::OverlayDefinition;

use crate::cluster::catalog::{Catalog, Edit, Entry, Removal};

#[tokio::test(start_paused = true)]
async fn a_removal_spares_a_copy_that_was_created_just_before_it() {
    let network = OverlayDefinition { options: Some([].into()), ..OverlayDefinition::default() };
    let mut entry = Entry::default();
    entry.apply(Edit::Remove(Removal { network: network.clone(), exempt: [].into(), former_members: [].into() }));

    let removed = entry.written.unwrap().0;
    for (age, is_removed) in [(0, false), (2, false), (3, true)] {
        let copy = OverlayDefinition { created: Some(removed - age), ..network.clone() };
        assert_eq!(entry.removes(&copy, 7), is_removed, "{age} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_spares_no_copy_of_a_host_that_was_taken_out_of_the_cluster() {
    let network = OverlayDefinition { options: Some([].into()), ..OverlayDefinition::default() };
    let mut entry = Entry::default();
    entry.apply(Edit::Remove(Removal { network: network.clone(), exempt: [7].into(), former_members: [].into() }));
    let removed = entry.written.unwrap().0;
    let mut catalog = Catalog([("shop".to_owned(), entry)].into());

    // Host 7 is listed. Host 8 has failed so shortly before the removal that it is not.
    catalog.end_exemptions(7, removed - 100);
    catalog.end_exemptions(8, removed - 1);
    for host in [7, 8] {
        for (created, is_removed) in [(removed - 3, true), (removed - 1, true), (removed, true), (removed + 1, false)] {
            let copy = OverlayDefinition { created: Some(created), ..network.clone() };
            assert_eq!(catalog.0["shop"].removes(&copy, host), is_removed, "host {host} at {created}");
        }
    }

    let before = catalog.clone();
    catalog.end_exemptions(9, removed - 100);
    assert_eq!(catalog, before, "the entry does not grow with hosts that have nothing to do with it");
}
