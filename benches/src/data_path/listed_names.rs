//! What domain names in `allowTo` cost DNS queries and packets.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::allow_lists::{COPIES, to_further_address};
use super::{Site, medians_of_copies};
use crate::candidate::{Candidate, NumberedSandbox, Verb};
use crate::names::{RESOLVER, TIMEOUT};
use crate::network::{Chain, Implementation, Network};
use crate::statistics::Sample;
use crate::traffic::{self, heading, row};

/// The name of this benchmark case in the report.
const CASE: &str = "names in allowTo";
const ADDRESS_ENTRY: &str = "203.0.113.1:80";
/// The compared lists: none, an address, a name and a wildcard.
const ENTRIES: [Option<&str>; 4] = [None, Some(ADDRESS_ENTRY), Some("001.bench.test:80"), Some("*.bench.test:80")];
const ROUNDS: usize = 10;
const QUERIES: usize = 500;
/// The new addresses on each host, which stay below the rate limit.
const NEW_ADDRESSES: u8 = 80;

/// Measures cnm's plugins in the directory `ours`, and returns the tables.
///
/// # Errors
/// If a set-up fails, or a query is not answered.
pub fn run(ours: &Path) -> Result<String> {
    let sites =
        [ENTRIES; COPIES].as_flattened().iter().map(|entry| connect(ours, *entry)).collect::<Result<Vec<_>>>()?;
    let mut known: [Vec<Duration>; 4] = Default::default();
    for (index, site) in sites.iter().cycle().take(ROUNDS * sites.len()).enumerate() {
        let kind = index % ENTRIES.len();
        // A network whose list has only addresses forwards no query.
        if ENTRIES[kind] != Some(ADDRESS_ENTRY) {
            known[kind].extend(ask(site, vec![1; QUERIES])?);
        }
    }
    let mut new: [Vec<Duration>; 2] = Default::default();
    for copy in sites.chunks(ENTRIES.len()) {
        for (times, site) in new.iter_mut().zip([&copy[0], &copy[3]]) {
            times.extend(ask(site, (2..2 + NEW_ADDRESSES).collect())?);
        }
    }

    let [plain, _, name, wildcard] = known;
    let [plain, name, wildcard] = [plain, name, wildcard].map(|times| Sample::sequential(times).rate);
    let [unlisted, listed] = new.map(Sample::sequential);
    let [median, slow] = [50, 99].map(|percent| listed.percentile(percent) - unlisted.percentile(percent));
    let mut table = format!(
        "\n{CASE}: forwarded queries, against no list ({plain:.0} a second)\n  rate for a known name: {:.2}, with a \
         wildcard {:.2}\n  a new address adds {median:.2} ms, and {slow:.2} ms at the 99th percentile\n",
        name / plain,
        wildcard / plain
    );

    let paths =
        sites.iter().map(|site| to_further_address(site, Ipv4Addr::new(203, 0, 113, 1))).collect::<Result<_>>()?;
    let [_, address, name, wildcard] = medians_of_copies(&traffic::measure(paths)?);
    table += &heading(CASE);
    table += &row("a name, against an address", name, address);
    table += &row("a wildcard, against an address", wildcard, address);
    Ok(table)
}

/// Returns a host with one container, whose network has DNS and this entry in `allowTo`.
fn connect(ours: &Path, entry: Option<&str>) -> Result<Site> {
    let mut site = Site::new(2)?;
    site.host
        .run(|| fs::remove_file("/etc/resolv.conf").and(fs::write("/etc/resolv.conf", "nameserver 192.0.2.2\n")))??;
    let socket = site.outside.run(|| UdpSocket::bind("192.0.2.2:53"))??;
    thread::spawn(move || serve(&socket));

    let network = Network { chain: Chain::Names, ..Network::plain() };
    let candidate = Candidate { implementation: Implementation::Ours, path: ours.to_owned(), network };
    let endpoint = NumberedSandbox { number: 0, sandbox: site.host.sandboxes()[0].clone() };
    let mut add = candidate.operation(Verb::Add, &endpoint, None);
    let mut invocation = add.steps[1].0.clone();
    invocation.program = ours.join("firewall");
    let mut firewall = json!({"cniVersion": Chain::Names.version(), "name": "bench", "type": "firewall"});
    if let Some(entry) = entry {
        firewall["allowTo"] = json!([entry]);
    }
    add.steps.insert(1, (invocation, Some(firewall)));
    site.host.run(move || add.run())??;
    site.with_resolver.push((candidate, endpoint));
    Ok(site)
}

/// Answers `NNN.bench.test` with 203.0.113.NNN, until no query has come for a minute.
fn serve(socket: &UdpSocket) -> Result<()> {
    /// A record for the queried name, without the address's last byte.
    const RECORD: &[u8] = b"\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04\xcb\0\x71";
    socket.set_read_timeout(Some(Duration::from_secs(60)))?;
    let mut query = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut query)?;
        let number: u8 = str::from_utf8(&query[13..16])?.parse()?;
        socket.send_to(
            &[&query[..2], b"\x81\x80\0\x01\0\x01\0\0\0\0", &query[12..length], RECORD, &[number]].concat(),
            client,
        )?;
    }
}

/// Asks for the names with these `numbers`, one after the other. Returns the time of each query.
fn ask(site: &Site, numbers: Vec<u8>) -> Result<Vec<Duration>> {
    site.host.run_in_sandbox(0, move || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect((RESOLVER, 53))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut response = [0; 512];
        let ask_once = |number: u8| {
            let query = format!("id\x01\0\0\x01\0\0\0\0\0\0\x03{number:03}\x05bench\x04test\0\0\x01\0\x01");
            let begin = Instant::now();
            socket.send(query.as_bytes())?;
            let length = socket.recv(&mut response).context("the resolver does not respond")?;
            ensure!(response[..length].ends_with(&[203, 0, 113, number]), "no address: {:?}", &response[..length]);
            Ok(begin.elapsed())
        };
        numbers.into_iter().map(ask_once).collect()
    })?
}
