//! Which copies of a network a removal applies to.

use agent_protocol::OverlayDefinition;

use crate::cluster::catalog::{Edit, Entry, Removal};

#[tokio::test(start_paused = true)]
async fn a_removal_spares_a_copy_that_was_created_just_before_it() {
    let network = OverlayDefinition { options: Some([].into()), ..OverlayDefinition::default() };
    let mut entry = Entry::default();
    entry.apply(Edit::Remove(Removal { network: network.clone(), exempt: [].into() }));

    let removed = entry.written.unwrap().0;
    for (age, is_removed) in [(0, false), (2, false), (3, true)] {
        let copy = OverlayDefinition { created: Some(removed - age), ..network.clone() };
        assert_eq!(entry.removes(&copy, Some(7)), is_removed, "{age} s");
    }
}
