//! Finds the entry that the user means by an invalid one, for the error message.

use super::{AllowEntry, AllowedPeer, parse_entry, parse_peer, parse_ports};

/// Returns the entry for the server of a URL, of `example.com/path`, or of git's `user@example.com:path`.
pub(super) fn find_server_of_url(text: &str) -> Option<AllowEntry> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
    let authority = rest.split(['/', '?', '#']).next()?;
    let server = authority.rsplit('@').next()?;
    let port = match scheme.rsplit('+').next()? {
        "" if server != authority => return parse_entry(&format!("{}:22", server.split(':').next()?)).ok(),
        "" if rest.ends_with("/tcp") || rest.ends_with("/udp") || server.contains(':') => return None,
        "" => return parse_entry(&format!("{server}:443")).ok().filter(|entry| entry.name().is_some()),
        "udp" => return parse_entry(&format!("{server}/udp")).ok(),
        "https" | "wss" | "docker" | "oci" => "443",
        "http" | "ws" => "80",
        "ssh" | "sftp" => "22",
        "git" => "9418",
        _ => "",
    };
    let entry = parse_entry(server).ok()?;
    Some(AllowEntry { ports: entry.ports.or(parse_ports(port).ok()), ..entry })
}

/// Returns how to write what `*:443`, `tcp/443` or `internet:80,443` means. `previous` is the entry before `text`.
pub(super) fn respell(text: &str, previous: Option<&AllowEntry>) -> Option<String> {
    let mut previous = previous.cloned();
    let mut spellings = Vec::new();
    for part in text.split(',').map(str::trim) {
        let previous_peer = previous.as_ref().map_or(AllowedPeer::Internet, |entry| entry.peer.clone());
        let (peer, ports) = match part.rsplit_once(':') {
            Some(("*" | "any" | "all", ports)) => (AllowedPeer::Internet, ports),
            Some(("", ports)) => (previous_peer, ports),
            Some(("tcp" | "udp", _)) | None => (previous_peer, part),
            Some((peer, _)) if peer.contains(':') && !peer.contains(']') => return None,
            Some((peer, ports)) => (parse_peer(peer).ok()?, ports),
        };
        let ports = match ports.split_once(['/', ':']) {
            Some((protocol @ ("tcp" | "udp"), range)) => parse_ports(&format!("{range}/{protocol}")),
            _ => parse_ports(ports),
        };
        let entry = AllowEntry { peer, ports: Some(ports.ok()?) };
        if spellings.is_empty()
            && let Some(previous) = previous.filter(|previous| previous.peer == entry.peer && previous.ports.is_some())
        {
            spellings.push(previous.to_string());
        }
        spellings.push(entry.to_string());
        previous = Some(entry);
    }
    let separator = if text.contains(',') { " and " } else { "," };
    Some(spellings.join(separator))
}
