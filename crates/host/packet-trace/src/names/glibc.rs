//! The rules by which glibc resolves a name: `nsswitch.conf` orders the sources, and a DNS server counts only if
//! those before it fail.

use std::time::{Duration, Instant};

use model::Family;

use super::exchange::{self, Answer, Timing};
use super::{DEFAULT_TIMEOUT_SECONDS, Lookup, Resolution, RootDirectory};

const MAX_TIMEOUT_SECONDS: u64 = 30;
const DEFAULT_ATTEMPTS: u64 = 2;
const MAX_ATTEMPTS: u64 = 5;
/// The socket through which the NSS module `resolve` asks systemd-resolved.
const RESOLVED_SOCKET: &str = "run/systemd/resolve/io.systemd.Resolve";

/// Resolves a name. `from_hosts` is what `/etc/hosts` says about it.
pub(super) fn resolve(
    lookup: &mut Lookup<'_>,
    root: &RootDirectory,
    name: &str,
    mut from_hosts: Option<Resolution>,
) -> Resolution {
    let Some(sources) = list_sources(&root.read_etc("nsswitch.conf").unwrap_or_default()) else {
        return Resolution::Unknown("/etc/nsswitch.conf has an action after files or dns".into());
    };
    if lookup.has_flag("no-aaaa") {
        lookup.families = vec![Family::V4];
    }
    let mut failure = None;
    let mut other_module = None;
    for source in sources {
        let has_resolved = source == "resolve" && root.has(RESOLVED_SOCKET);
        let resolution = match source.as_str() {
            "files" => from_hosts.take(),
            // On the host, `resolv.conf` leads to systemd-resolved, or lists the same servers.
            _ if source == "dns" || has_resolved && lookup.namespace.is_host() => {
                Some(search_in_any_order(lookup, name))
            }
            _ if has_resolved || may_know(&source, name) => {
                return Resolution::Unknown(format!("/etc/nsswitch.conf passes the name to the module {source}"));
            }
            // Modules like `libvirt` and `mymachines` know short names of the host's own guests.
            _ if lookup.namespace.is_host()
                && !name.contains('.')
                && !source.starts_with("mdns")
                && source != "resolve" =>
            {
                other_module = Some(source);
                None
            }
            _ => None,
        };
        match resolution {
            Some(found @ Resolution::Found { .. }) => return found,
            other => failure = failure.or(other),
        }
    }
    if let Some(module) = other_module {
        return Resolution::Unknown(format!(
            "DNS does not know it, but /etc/nsswitch.conf also has the module {module}"
        ));
    }
    failure.unwrap_or_else(|| Resolution::Rejected {
        reason: "its /etc/nsswitch.conf does not use DNS".into(),
        advice: "add the word dns to the line `hosts:` of that file".into(),
    })
}

/// Returns the sources in the line `hosts:` of an `nsswitch.conf`, or the default. `None` if one that is imitated has
/// an action like `[NOTFOUND=return]`, and is not the last.
fn list_sources(nsswitch: &str) -> Option<Vec<String>> {
    let line = nsswitch.lines().find_map(|line| line.split('#').next()?.trim_start().strip_prefix("hosts:"));
    let words = Vec::from_iter(line.unwrap_or("files dns").split_whitespace());
    if words.windows(3).any(|words| ["files", "dns"].contains(&words[0]) && words[1].starts_with('[')) {
        return None;
    }
    Some(words.into_iter().filter(|word| !word.contains(['[', ']', '='])).map(str::to_owned).collect())
}

/// Whether an NSS module that cnm does not imitate is responsible for a name.
fn may_know(module: &str, name: &str) -> bool {
    match name.trim_end_matches('.').rsplit('.').next() {
        Some("local") => module.starts_with("mdns"),
        Some("localhost" | "_gateway") => module == "myhostname",
        _ => false,
    }
}

/// With the option `rotate`, any server may be the first one.
fn search_in_any_order(lookup: &mut Lookup<'_>, name: &str) -> Resolution {
    let resolution = search(lookup, name);
    let is_found = |resolution: &Resolution| matches!(resolution, Resolution::Found { .. });
    if lookup.has_flag("rotate") {
        for _ in 1..lookup.servers.len() {
            lookup.servers.rotate_left(1);
            if is_found(&search(lookup, name)) != is_found(&resolution) {
                let reason = "its /etc/resolv.conf has the option rotate, and only some of its servers know the name";
                return Resolution::Unknown(reason.into());
            }
        }
    }
    resolution
}

/// Tries the name itself and the name in each search domain.
fn search(lookup: &Lookup<'_>, name: &str) -> Resolution {
    let is_tried_first = name.ends_with('.') || lookup.has_enough_dots(name);
    let first_result = is_tried_first.then(|| query(lookup, name));
    if let Some(found @ Resolution::Found { .. }) = first_result {
        return found;
    }

    for full_name in lookup.names_in_search_domains(name) {
        match query(lookup, &full_name) {
            found @ Resolution::Found { .. } => return found,
            Resolution::Failed(_, answer) if answer.is_final() || answer == Answer::ServerFailure => {}
            // A timeout or a refusal ends the search list.
            _ => break,
        }
    }
    first_result.unwrap_or_else(|| query(lookup, name))
}

/// Queries the servers for one name. The first server with a final answer for any family decides.
///
/// glibc asks each server when the one before it has failed or timed out. Asking all at once gives the same result, and
/// ends sooner if all servers fail.
fn query(lookup: &Lookup<'_>, name: &str) -> Resolution {
    let timeout =
        Duration::from_secs(lookup.number("timeout").unwrap_or(DEFAULT_TIMEOUT_SECONDS).min(MAX_TIMEOUT_SECONDS));
    let attempts = lookup.number("attempts").unwrap_or(DEFAULT_ATTEMPTS).min(MAX_ATTEMPTS) as u32;
    let total = lookup.limit(timeout * attempts * lookup.servers.len() as u32);
    let queries = lookup.queries();

    let start = Instant::now();
    let is_decided = |answers: &[Answer]| {
        for of_server in answers.chunks(lookup.families.len()) {
            if of_server.contains(&Answer::timeout()) && start.elapsed() < timeout {
                return false;
            }
            if of_server.iter().any(Answer::is_final) {
                return true;
            }
        }
        false
    };
    let answers = if lookup.has_flag("use-vc") {
        queries.iter().map(|query| exchange::by_tcp(lookup.namespace, *query, name, lookup.limit(timeout))).collect()
    } else {
        exchange::by_udp(lookup.namespace, &queries, name, Timing { interval: timeout, total }, &is_decided)
    };

    for (&server, of_server) in lookup.servers.iter().zip(answers.chunks(lookup.families.len())) {
        let addresses = Vec::from_iter(of_server.iter().flat_map(Answer::addresses).copied());
        if !addresses.is_empty() {
            return Resolution::Found { addresses, server: Some(server) };
        }
        if let Some(answer) = of_server.iter().find(|answer| answer.is_final()) {
            return Resolution::Failed(server, answer.clone());
        }
    }
    Resolution::Failed(lookup.servers[0], answers[0].clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sources_are_read_without_their_actions() {
        let nsswitch = "#hosts: dns\r\npasswd: files\r\n hosts:\tfiles mdns4_minimal [NOTFOUND=return] dns # wins\r\n";
        assert_eq!(list_sources(nsswitch).unwrap(), ["files", "mdns4_minimal", "dns"]);
        assert_eq!(list_sources("").unwrap(), ["files", "dns"]);
        assert_eq!(list_sources("hosts: files [NOTFOUND=return] dns"), None);
    }
}
