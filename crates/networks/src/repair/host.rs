//! Repairs what belongs to no container: stale firewall rules, and uplinks that ignore router advertisements.

use std::collections::BTreeSet;

use cni::Error;
use linux::Linux;
use model::{Kernel, Netns, RuleOwnerId};
use netfilter::GatewayRedirection;

use crate::daemon_socket::Listener;

/// Repairs the host. Returns one sentence for each change.
pub fn repair() -> Result<Vec<String>, Error> {
    let mut changes = accept_advertisements()?;
    changes.extend(delete_stale_rules(&|_| true)?);
    Ok(changes)
}

/// Returns one sentence for each change that [`repair`] would make.
pub fn plan_repair() -> Result<Vec<String>, Error> {
    let uplinks =
        find_uplinks_without_advertisements()?.map(|names| format!("{names} would accept router advertisements"));
    let stale = find_stale_rules()?.map(|users| format!("stale firewall rules would be deleted: {users}"));
    Ok(uplinks.into_iter().chain(stale).collect())
}

/// Describes the users of stale firewall rules, if there are some.
pub(crate) fn find_stale_rules() -> Result<Option<String>, Error> {
    Ok(describe(&lifecycle::find_stale_rules(&mut Linux::open(None)?)?))
}

/// Deletes the stale firewall rules of the selected users. Returns a sentence if there were some.
pub(crate) fn delete_stale_rules(is_selected: &dyn Fn(&RuleOwnerId) -> bool) -> Result<Option<String>, Error> {
    // A running resolver replaces its table itself.
    if matches!(Listener::at(&dns::Directory::unlocked().socket()), Listener::Absent) {
        GatewayRedirection::delete()?;
    }
    let users = lifecycle::delete_selected_stale_rules(&mut Linux::open(None)?, is_selected)?;
    Ok(describe(&users).map(|users| format!("deleted stale firewall rules: {users}")))
}

fn describe(users: &[RuleOwnerId]) -> Option<String> {
    let names: BTreeSet<String> = users.iter().map(ToString::to_string).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

/// The names of the uplinks that ignore router advertisements because cnm has enabled forwarding, if there are some.
pub(crate) fn find_uplinks_without_advertisements() -> Result<Option<String>, Error> {
    let uplinks = lifecycle::uplinks_without_advertisements(&mut Linux::open(None)?)?;
    Ok((!uplinks.is_empty()).then(|| Vec::from_iter(uplinks.into_iter().map(|link| link.name)).join(", ")))
}

/// Lets new uplinks accept router advertisements. Returns a sentence for each.
pub(crate) fn accept_advertisements() -> Result<Vec<String>, Error> {
    let mut host = Linux::open(None)?;
    let mut changes = Vec::new();
    for link in lifecycle::uplinks_without_advertisements(&mut host)? {
        let sysctl = lifecycle::accept_advertisements(&link.name);
        host.set_sysctl(Netns::Host, &sysctl.key, &sysctl.value)?;
        // Ignore the error: a link that is not ready yet sends a solicitation when it is.
        let _ = linux::solicit_routers(link.index);
        changes.push(format!("{} accepts router advertisements: accept_ra is 2", link.name));
    }
    Ok(changes)
}
