//! The rules by which musl, the C library of Alpine, queries DNS servers. They differ from glibc's in four ways:
//!
//! - All servers are queried at once, and the first final answer counts.
//! - The lookup fails if the query for one family fails.
//! - A name that exists in a search domain ends the search, even if it has no address.
//! - A name with enough dots is not looked up in the search domains.

use std::net::IpAddr;
use std::time::Duration;

use model::Family;

use super::exchange::{self, Answer, Query, Timing};
use super::{DEFAULT_TIMEOUT_SECONDS, Lookup, Resolution};

const MAX_TIMEOUT_SECONDS: u64 = 60;
/// If two servers contradict each other within this time, it is chance which of them counts.
const RACE_TIME: Duration = Duration::from_millis(300);

pub(super) fn resolve(lookup: &Lookup<'_>, name: &str) -> Resolution {
    let mut names = lookup.names_in_search_domains(name);
    let mut untried = Vec::new();
    if lookup.has_enough_dots(name) {
        untried = std::mem::take(&mut names);
    }
    names.push(name.to_owned());

    let mut names = names.into_iter();
    let mut resolution = Resolution::Failed(lookup.servers[0], Answer::NoName);
    let mut reason =
        format!("skips the search domains, because of the option ndots:{}", lookup.conf.ndots.unwrap_or(1));
    let mut discarded = None;
    for full_name in names.by_ref() {
        let answers = collect_answers(lookup, &full_name);
        if let Some((knowing, denying)) = find_contradiction(lookup, &full_name) {
            return Resolution::Unknown(format!(
                "its C library, musl, takes the faster of two DNS servers, and {knowing} knows the name, but {denying} \
                 does not"
            ));
        }
        resolution = judge(&answers, name);
        match resolution {
            // NXDOMAIN for one family counts for both, and the search goes on.
            Resolution::Rejected { .. } if answers.iter().all(|(_, answer)| answer.is_final()) => {
                discarded.get_or_insert(resolution.clone());
            }
            Resolution::Failed(_, Answer::NoName) => {}
            Resolution::Failed(server, Answer::NoAddress) => {
                reason = format!("stops searching at {full_name}, for which the DNS server {server} has no address");
                break;
            }
            _ => return resolution,
        }
    }

    // musl has given up. Tell the user if glibc would have found the name.
    let is_found = |name: &String| matches!(judge(&collect_answers(lookup, name), name), Resolution::Found { .. });
    match names.chain(untried).find(is_found) {
        Some(full_name) => Resolution::Rejected {
            reason: format!("its C library, musl, {reason}"),
            advice: format!("use the full name with a final dot: {}.", full_name.trim_end_matches('.')),
        },
        None => discarded.unwrap_or(resolution),
    }
}

/// Returns a server that knows a name, and one that denies it, if both respond at once.
fn find_contradiction(lookup: &Lookup<'_>, name: &str) -> Option<(IpAddr, IpAddr)> {
    if lookup.servers.len() < 2 {
        return None;
    }
    let queries = lookup.queries();
    let timing = Timing { interval: RACE_TIME, total: RACE_TIME };
    let answers = exchange::by_udp(lookup.namespace, &queries, name, timing, &|_| false);
    let knowing = answers.iter().position(|answer| !answer.addresses().is_empty())?;
    let denying = answers.iter().position(|answer| *answer == Answer::NoName)?;
    Some((queries[knowing].server, queries[denying].server)).filter(|(knowing, denying)| knowing != denying)
}

/// Combines the answers for all families. `name` is the name without a search domain.
fn judge(answers: &[(Query, Answer)], name: &str) -> Resolution {
    let addresses = Vec::from_iter(answers.iter().flat_map(|(_, answer)| answer.addresses()).copied());
    let failure = answers.iter().find(|(_, answer)| !matches!(answer, Answer::Addresses(_) | Answer::NoAddress));
    let server = answers[0].0.server;
    match failure {
        None if addresses.is_empty() => Resolution::Failed(server, Answer::NoAddress),
        None => Resolution::Found { addresses, server: Some(server) },
        Some((query, answer)) if addresses.is_empty() => Resolution::Failed(query.server, answer.clone()),
        Some((query, answer)) => reject_partial_answer(query.server, query.family, answer, addresses[0], name),
    }
}

/// Returns one answer for each family: a final answer of any server, or else the first server's failure.
fn collect_answers(lookup: &Lookup<'_>, name: &str) -> Vec<(Query, Answer)> {
    let seconds = lookup.number("timeout").unwrap_or(DEFAULT_TIMEOUT_SECONDS).min(MAX_TIMEOUT_SECONDS);
    // musl repeats its queries within this time, whereas glibc waits this long for each attempt.
    let total = lookup.limit(Duration::from_secs(seconds));
    let timing = Timing { interval: total / 2, total };
    let queries = lookup.queries();
    let choose = |answers: &[Answer], family: Family| {
        let of_family = queries.iter().zip(answers).filter(|(query, _)| query.family == family);
        of_family.min_by_key(|(_, answer)| !answer.is_final()).map(|(query, answer)| (*query, answer.clone()))
    };
    let choose_all =
        |answers: &[Answer]| Vec::from_iter(lookup.families.iter().filter_map(|family| choose(answers, *family)));
    let is_complete = |answers: &[Answer]| choose_all(answers).iter().all(|(_, answer)| answer.is_final());

    choose_all(&exchange::by_udp(lookup.namespace, &queries, name, timing, &is_complete))
}

/// Explains why musl discards the `address` that it has received: the query for the other `family` has failed.
fn reject_partial_answer(server: IpAddr, family: Family, answer: &Answer, address: IpAddr, name: &str) -> Resolution {
    let kind = if family.is_v6() { "AAAA" } else { "A" };
    Resolution::Rejected {
        reason: format!(
            "the DNS server {server} {answer} when asked for {kind} records, and so its C library, musl, discards the \
             address {address}"
        ),
        advice: format!("correct the DNS server, or start the container with `--add-host {name}:{address}`"),
    }
}
