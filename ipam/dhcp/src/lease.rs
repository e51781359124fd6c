//! A lease: the address that a DHCP server has given to an attachment for some time, and the JSON of its file.

use std::net::{IpAddr, Ipv4Addr};

use cni::Error;
use cni::json::{Json, Node};
use model::{Mac, OwnerTag, Route};

use crate::binding::Binding;
use crate::clock::{boot_time, now};
use crate::message::Options;

/// An attachment of a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attachment {
    pub(crate) network: String,
    pub(crate) container: String,
    pub(crate) ifname: String,
}

impl Attachment {
    /// The identifier by which servers know the client (option 61), as the reference plugin sends it: the first byte
    /// says that it is no MAC address.
    pub(crate) fn client_id(&self) -> Vec<u8> {
        let mut text = format!("\0{}/{}/{}", self.container, self.network, self.ifname).into_bytes();
        text.truncate(255);
        text
    }

    /// The name of the file with its lease.
    pub(crate) fn file_name(&self) -> String {
        OwnerTag::short_hash(&format!("{}\n{}\n{}", self.network, self.container, self.ifname))
    }

    pub(crate) fn parse(node: &Node<'_>) -> Result<Self, Error> {
        let text = |key| node.required_text(key).map(str::to_owned);
        Ok(Self { network: text("network")?, container: text("container")?, ifname: text("ifname")? })
    }

    /// The members of a JSON object that [`Attachment::parse`] reads.
    pub(crate) fn members(&self) -> Vec<(String, Json)> {
        let Self { network, container, ifname } = self;
        [("network", network), ("container", container), ("ifname", ifname)]
            .map(|(key, value)| (key.to_owned(), Json::from(value.as_str())))
            .into()
    }
}

/// Whether the address of a lease may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// A server has acknowledged it.
    Bound,
    /// The server has refused it, or it has expired. The interface must not have the address.
    Ended,
    /// Its file was lost, so its end is unknown. The interface keeps the address until a server answers.
    Unconfirmed,
}

impl State {
    const fn name(self) -> &'static str {
        match self {
            Self::Bound => "bound",
            Self::Ended => "ended",
            Self::Unconfirmed => "unconfirmed",
        }
    }
}

/// What an interface had before its lease ended or changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Former {
    pub(crate) binding: Binding,
    /// Its IPv4 routes, which the kernel deletes with the address. `None` if it did not have the address: KubeVirt
    /// gives that to a virtual machine.
    pub(crate) routes: Option<Vec<Route>>,
}

/// A lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) attachment: Attachment,
    /// `CNI_NETNS` of ADD.
    pub(crate) netns: String,
    /// Inode of the network namespace: the path may be used again, for example that of a process.
    pub(crate) inode: u64,
    /// The index of the interface, and its MAC address at ADD. The files of 22bfaad do not have them.
    pub(crate) link: Option<(u32, Mac)>,
    /// The metric of the routes.
    pub(crate) priority: u32,
    /// What the client sends with each message.
    pub(crate) sent: Options,
    pub(crate) state: State,
    pub(crate) binding: Binding,
    /// The server, and the MAC address by which it is reached.
    pub(crate) server: (Ipv4Addr, Mac),
    /// When the server gave or extended it, by [`now`].
    pub(crate) since: i64,
    /// Whether the address or the routes are not those of ADD any more.
    pub(crate) has_changed: bool,
    /// Set until the interface and the container's names follow a new binding.
    pub(crate) former: Option<Former>,
}

impl Lease {
    /// When the client asks its server to extend the lease (T1).
    pub(crate) fn renewal(&self) -> i64 {
        self.since + self.binding.renewal_time()
    }

    /// When the client asks any server (T2).
    pub(crate) fn rebinding(&self) -> i64 {
        self.since + self.binding.rebinding_time()
    }

    /// When the address must not be used any more.
    pub(crate) fn end(&self) -> i64 {
        self.since + self.binding.duration()
    }

    /// Whether a server has given the address, and its time is not over.
    pub(crate) fn is_valid(&self) -> bool {
        self.state == State::Bound && now() < self.end()
    }

    /// The lease as JSON, for its file.
    pub(crate) fn to_json(&self) -> Json {
        let mut json = Json::Object(self.attachment.members());
        json.set("netns", self.netns.as_str().into());
        json.set("inode", self.inode.into());
        if let Some((index, mac)) = self.link {
            json.set("link", u64::from(index).into());
            json.set("mac", mac.to_string().into());
        }
        json.set("priority", u64::from(self.priority).into());
        json.set("sent", options_to_json(&self.sent));

        json.set("state", self.state.name().into());
        set_binding(&mut json, &self.binding);
        json.set("server", self.server.0.to_string().into());
        json.set("serverMac", self.server.1.to_string().into());
        json.set("since", u64::try_from(boot_time() + self.since).unwrap_or_default().into());
        if let Ok(since) = u64::try_from(self.since) {
            json.set("sinceBoot", since.into());
        }

        json.set("changed", self.has_changed.into());
        if let Some(Former { binding, routes }) = &self.former {
            let mut former = Json::Object(Vec::new());
            set_binding(&mut former, binding);
            if let Some(routes) = routes {
                former.set("routes", Json::Array(routes.iter().map(route_to_json).collect()));
            }
            json.set("former", former);
        }
        json
    }

    /// Reads a lease from its file.
    ///
    /// # Errors
    /// The key that is missing or invalid.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Error> {
        let json = Json::parse(text)?;
        let node = Node::root(&json);
        let mac = |key| node.required_text(key)?.parse::<Mac>().map_err(|error| node.invalid_value(key, error));
        let seconds = |key| node.number(key, 0..=1i64 << 40);

        let state = node.text("state")?;
        // The files of 22bfaad have only the time of day.
        let since = seconds("sinceBoot")?.unwrap_or(seconds("since")?.unwrap_or_default() - boot_time());
        Ok(Self {
            attachment: Attachment::parse(&node)?,
            netns: node.required_text("netns")?.to_owned(),
            inode: node.number("inode", 0..=u64::MAX >> 1)?.unwrap_or_default(),
            link: match node.number("link", 1..=u32::MAX)? {
                Some(index) => Some((index, mac("mac")?)),
                None => None,
            },
            priority: node.number("priority", 0..=u32::MAX)?.unwrap_or_default(),
            sent: parse_options(&node, "sent")?,
            state: [State::Ended, State::Unconfirmed]
                .into_iter()
                .find(|known| state == Some(known.name()))
                .unwrap_or(State::Bound),
            binding: parse_binding(&node)?,
            server: (parse_ipv4(&node, "server")?, mac("serverMac")?),
            since: since.min(now()),
            has_changed: node.flag("changed")?,
            former: node.object("former")?.as_ref().map(parse_former).transpose()?,
        })
    }
}

fn parse_ipv4(node: &Node<'_>, key: &str) -> Result<Ipv4Addr, Error> {
    match node.ip(key)? {
        Some(IpAddr::V4(address)) => Ok(address),
        _ => Err(node.missing(key, "expected an IPv4 address")),
    }
}

fn set_binding(json: &mut Json, binding: &Binding) {
    json.set("address", binding.address.to_string().into());
    json.set("received", options_to_json(&binding.options));
}

fn parse_binding(node: &Node<'_>) -> Result<Binding, Error> {
    Ok(Binding { address: parse_ipv4(node, "address")?, options: parse_options(node, "received")? })
}

fn parse_former(node: &Node<'_>) -> Result<Former, Error> {
    let routes = node.list("routes")?.iter().map(parse_route).collect::<Result<_, _>>()?;
    Ok(Former { binding: parse_binding(node)?, routes: node.get("routes")?.map(|_| routes) })
}

fn route_to_json(route: &Route) -> Json {
    let mut json = Json::Object(vec![("dst".into(), route.dst.to_string().into())]);
    for (key, address) in [("gw", route.gateway), ("src", route.source)] {
        if let Some(address) = address {
            json.set(key, address.to_string().into());
        }
    }
    let numbers = [
        ("link", Some(route.link)),
        ("priority", Some(route.priority)),
        ("table", route.table),
        ("scope", route.scope.map(u32::from)),
        ("mtu", Some(route.mtu)),
        ("advmss", Some(route.advmss)),
    ];
    for (key, number) in numbers {
        if let Some(number) = number {
            json.set(key, u64::from(number).into());
        }
    }
    json.set("onlink", route.onlink.into());
    json
}

fn parse_route(node: &Node<'_>) -> Result<Route, Error> {
    let cni::Route { dst, gw, mtu, advmss, priority, table, scope } = cni::Route::parse(node)?;
    let link = node.number("link", 0..=u32::MAX)?.unwrap_or_default();
    let (onlink, source) = (node.flag("onlink")?, node.ip("src")?);
    Ok(Route { dst, gateway: gw, onlink, source, link, priority, table, scope, mtu, advmss })
}

/// Options as an object: the number, and the value in hexadecimal digits.
pub(crate) fn options_to_json(options: &Options) -> Json {
    let hex = |value: &[u8]| value.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    Json::Object(options.iter().map(|(number, value)| (number.to_string(), Json::from(hex(value)))).collect())
}

/// Parses what [`options_to_json`] has made.
pub(crate) fn parse_options(node: &Node<'_>, key: &str) -> Result<Options, Error> {
    let Some(object) = node.object(key)? else { return Ok(Options::new()) };
    let mut options = Options::new();
    for (number, value) in object.entries()? {
        let text = value.as_str()?;
        let bytes = (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok());
        let (Ok(number), Some(bytes)) = (number.parse(), bytes.collect()) else {
            return Err(value.invalid("expected hexadecimal digits"));
        };
        options.insert(number, bytes);
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    // The released daemons have written these files.
    const BOUND_22BFAAD: &str = include_str!("../tests/golden/22bfaad/bound.json");
    const BOUND_A10C115D: &str = include_str!("../tests/golden/a10c115d/bound.json");
    const ENDED_A10C115D: &str = include_str!("../tests/golden/a10c115d/ended.json");

    /// The file with another number for a key.
    fn with_number(file: &str, key: &str, number: i64) -> String {
        let key = format!("\"{key}\":");
        let (before, after) = file.split_once(&key).unwrap();
        format!("{before}{key}{number}{}", after.trim_start_matches(|digit: char| digit.is_ascii_digit()))
    }

    /// A file of 22bfaad, whose lease of an hour began at this time.
    fn released_file(since: i64) -> String {
        with_number(BOUND_22BFAAD, "since", since)
    }

    #[test]
    fn files_of_a10c115d_are_written_as_they_were_read() {
        for file in [BOUND_A10C115D, ENDED_A10C115D] {
            let file = with_number(file, "sinceBoot", 1);
            let written = Lease::parse(file.as_bytes()).unwrap().to_json().to_string();
            assert_eq!(with_number(&written, "since", 0), with_number(&file, "since", 0));
        }
    }

    #[test]
    fn a_file_of_22bfaad_is_read_with_its_time_of_day() {
        let started_before = |seconds| Lease::parse(released_file(boot_time() + now() - seconds).as_bytes()).unwrap();
        let lease = started_before(3000);
        assert!(lease.is_valid() && lease.renewal() < now() && lease.link.is_none(), "{lease:?}");
        assert!(!started_before(3700).is_valid());
        assert!(started_before(-9000).end() <= now() + 3600, "the clock was set back");
    }

    #[test]
    fn a_lease_is_read_from_its_file_whatever_the_time_of_day() {
        let released = Lease::parse(released_file(0).as_bytes()).unwrap();
        let route = Route {
            link: 2,
            table: Some(100),
            scope: Some(0),
            source: "192.168.7.20".parse().ok(),
            ..Route::new("10.0.0.0/8".parse().unwrap(), "192.168.7.1".parse().ok())
        };
        for routes in [None, Some(Vec::new()), Some(vec![route])] {
            let former = Some(Former { binding: released.binding.clone(), routes });
            let link = Some((2, Mac([2, 0, 0, 0, 0, 7])));
            let lease = Lease { link, state: State::Ended, since: 1, has_changed: true, former, ..released.clone() };
            let mut json = lease.to_json();
            json.set("since", 5.into());
            assert_eq!(Lease::parse(json.to_string().as_bytes()), Ok(lease));
        }
        assert!(Lease::parse(b"{}").is_err() && Lease::parse(b"").is_err());
    }
}
