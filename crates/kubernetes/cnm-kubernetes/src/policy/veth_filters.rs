//! Maintains the tc filters that close the isolated pods while the firewall lacks the rules of their policies. The
//! filters are in the kernel, so they also work while this daemon is down.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use linux::Linux;
use model::pod_policy::{Direction as PolicyDirection, Ruleset};
use model::{ALL_LINKS, Change, IngressQdisc, Kernel, LinkName, Netns, Problem, QdiscChange};
use netfilter::stamp_filter::{Direction, StampFilters};
use pod_tables::policy_table::PolicyTable;

/// The filters of each veth that has any.
type FiltersByVeth = BTreeMap<String, Vec<Direction>>;

/// The tc filters of this node's pods.
#[derive(Default)]
pub(super) struct VethFilters {
    /// The filters that the veths may have. `None` until the kernel was asked for the filters of an earlier process.
    planned: Option<FiltersByVeth>,
    /// Why each veth could not get its filters. A veth is missing here until the attempt has been made.
    attempts: BTreeMap<String, Result<(), String>>,
    /// Whether a flowtable keeps isolated pods from getting their filters.
    is_hindered_by_flowtable: bool,
}

impl VethFilters {
    /// Gives exactly the pods that `ruleset` isolates their filters and stamps. `table` must have the ruleset.
    ///
    /// A filter that cannot be created is no error, because the pod's policies hold without it.
    /// [`VethFilters::problem`] reports it.
    pub(super) fn update(&mut self, table: &mut PolicyTable, ruleset: &Ruleset) -> anyhow::Result<()> {
        let mut wanted = plan(ruleset);
        self.is_hindered_by_flowtable = !wanted.is_empty() && table.has_foreign_flowtable()?;
        if self.is_hindered_by_flowtable {
            wanted.clear();
        }

        // A filter without its stamp would cut the pod off.
        self.delete_all_except(&wanted)?;
        table.write_stamps(ruleset)?;
        for (veth, directions) in &wanted {
            if !self.attempts.contains_key(veth) {
                self.attempts.insert(veth.clone(), create(veth, directions).map_err(|error| format!("{error:#}")));
            }
        }
        Ok(())
    }

    /// Deletes the filters of all pods.
    pub(super) fn delete_all(&mut self) -> anyhow::Result<()> {
        self.is_hindered_by_flowtable = false;
        self.delete_all_except(&FiltersByVeth::new())
    }

    fn delete_all_except(&mut self, wanted: &FiltersByVeth) -> anyhow::Result<()> {
        let planned = match &mut self.planned {
            Some(planned) => planned,
            None => self.planned.insert(list_filters()?),
        };
        for (veth, _) in planned.iter().filter(|(veth, directions)| wanted.get(*veth) != Some(directions)) {
            self.attempts.remove(veth);
            if let Some(filters) = StampFilters::of_pod(veth)? {
                let mut kept = filters.installed.clone();
                kept.retain(|direction| wanted.get(veth).is_some_and(|directions| directions.contains(direction)));
                filters.replace(&kept)?;
            }
        }
        planned.clone_from(wanted);
        Ok(())
    }

    /// Makes the next [`VethFilters::update`] look at `veth` again, because it may have been created since.
    pub(super) fn examine_again(&mut self, veth: &str) {
        self.attempts.remove(veth);
    }

    /// Makes the next [`VethFilters::update`] look at all veths again.
    pub(super) fn examine_all_again(&mut self) {
        self.attempts.clear();
    }

    /// Returns a problem if a flush of the firewall would not close all isolated pods.
    pub(super) fn problem(&self) -> Option<Problem> {
        const EFFECT: &str = "a flush of the firewall would open isolated pods until cnm has restored its rules";
        if self.is_hindered_by_flowtable {
            let msg = format!("{EFFECT}, because cnm's tc filters would drop the packets of this node's flowtable");
            return Some(Problem::warning(msg, "see `nft list flowtables`; cnm adds its filters if there is none"));
        }
        let error = self.attempts.values().find_map(|attempt| attempt.as_ref().err())?;
        Some(Problem::warning(format!("{EFFECT}: {error}"), "cnm tries again by itself"))
    }
}

/// Returns the filters that the pods of `ruleset` need.
fn plan(ruleset: &Ruleset) -> FiltersByVeth {
    let mut wanted = FiltersByVeth::new();
    for (veth, isolation) in ruleset.isolated_links() {
        // A pod that is isolated only for ingress can send, but gets no response.
        let is_sender_isolated = isolation.contains(&PolicyDirection::Egress);
        let directions = if is_sender_isolated { Direction::BOTH.into() } else { vec![Direction::ToContainers] };
        wanted.insert(veth.to_owned(), directions);
    }
    wanted
}

fn list_filters() -> anyhow::Result<FiltersByVeth> {
    let mut installed = FiltersByVeth::new();
    for link in Linux::open(None)?.links(Netns::Host, ALL_LINKS)? {
        if link.name.starts_with("veth")
            && let Some(filters) = StampFilters::of_pod(&link.name)?
            && !filters.installed.is_empty()
        {
            installed.insert(link.name, filters.installed);
        }
    }
    Ok(installed)
}

/// Creates the missing filters of a veth, if the veth exists.
fn create(veth: &str, directions: &[Direction]) -> anyhow::Result<()> {
    let Some(filters) = StampFilters::of_pod(veth)? else { return Ok(()) };
    if filters.installed == directions {
        return Ok(());
    }
    if filters.is_place_taken() {
        replace_bandwidth_qdisc(veth)?;
    } else if !filters.installed.contains(&Direction::ToContainers) {
        // This filter comes alone and first, because the kernel may refuse the other one's program.
        filters.replace(&[Direction::ToContainers])?;
    }
    Ok(StampFilters::of_pod(veth)?.map_or(Ok(()), |filters| filters.replace(directions))?)
}

/// Replaces the qdisc `ingress` of a pod's egress limit by a `clsact`, which also holds the filter for the packets to
/// the pod. The limit stays.
fn replace_bandwidth_qdisc(veth: &str) -> anyhow::Result<()> {
    let mut kernel = Linux::open(None)?;
    let Some(link) = kernel.link(Netns::Host, &LinkName::Name(veth.into()))? else { return Ok(()) };
    let Some(IngressQdisc { redirect: Some(ifb), others: 0, .. }) = kernel.qdiscs(link.index)?.ingress else {
        bail!("{veth} has another program's qdisc `ingress`");
    };
    // The plugin `bandwidth` names its devices so.
    let target = kernel.link(Netns::Host, &LinkName::Index(ifb))?;
    target.filter(|ifb| ifb.name.starts_with("bwp")).with_context(|| format!("another program redirects {veth}"))?;

    let mut apply = |change| {
        let change = Change::Qdisc(LinkName::Index(link.index), change);
        kernel.apply(Netns::Host, &[change]).into_iter().collect::<Result<(), _>>()
    };
    apply(QdiscChange::DeleteIngress)?;
    let created = StampFilters::of_pod(veth)
        .and_then(|filters| filters.map_or(Ok(()), |filters| filters.replace(&[Direction::ToContainers])));
    // The qdisc exists even if the kernel has refused the filter.
    apply(QdiscChange::RedirectInClsact(ifb))?;
    Ok(created?)
}
