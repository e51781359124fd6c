//! A lease: the address that a DHCP server has given to an attachment for some time, and the settings that came with
//! it.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{SystemTime, UNIX_EPOCH};

use cni::json::{Json, Node};
use cni::{AddResult, Dns, Error, Ip, Route};
use ipnet::{IpNet, Ipv4Net};
use model::{Mac, OwnerTag};

use crate::client::Acquired;
use crate::message::{
    CLASSLESS_ROUTES, DOMAIN_NAME, LEASE_TIME, NAME_SERVERS, Options, REBINDING_TIME, RENEWAL_TIME, ROUTERS,
    STATIC_ROUTES, SUBNET_MASK, addresses,
};

/// The time of a lease whose server does not tell it, in seconds, as in the reference plugin.
const DEFAULT_TIME: u64 = 3600;
/// `RT_SCOPE_LINK`
const SCOPE_LINK: u8 = 253;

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

/// A lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) attachment: Attachment,
    /// `CNI_NETNS` of ADD.
    pub(crate) netns: String,
    /// Inode of the network namespace: the path may be used again, for example that of a process.
    pub(crate) inode: u64,
    pub(crate) address: Ipv4Addr,
    /// The server, and the MAC address by which it is reached.
    pub(crate) server: (Ipv4Addr, Mac),
    /// When the server gave or extended it, in seconds since 1970.
    pub(crate) since: u64,
    /// What the server has sent.
    pub(crate) received: Options,
    /// What the client sends with each message.
    pub(crate) sent: Options,
}

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Lease {
    /// Takes over the server's answer.
    pub(crate) fn update(&mut self, acquired: Acquired) {
        let Acquired { message, server_mac } = acquired;
        self.address = message.address;
        self.server = (message.server().unwrap_or(self.server.0), server_mac);
        self.received = message.options;
        self.since = now();
    }

    fn seconds(&self, option: u8) -> Option<u64> {
        let bytes: [u8; 4] = self.received.get(&option)?[..].try_into().ok()?;
        Some(u32::from_be_bytes(bytes).into())
    }

    fn time(&self) -> u64 {
        self.seconds(LEASE_TIME).unwrap_or(DEFAULT_TIME)
    }

    /// When the client asks its server to extend the lease (T1).
    pub(crate) fn renewal(&self) -> u64 {
        self.since + self.seconds(RENEWAL_TIME).unwrap_or(self.time() / 2)
    }

    /// When the client asks any server (T2).
    pub(crate) fn rebinding(&self) -> u64 {
        self.since + self.seconds(REBINDING_TIME).unwrap_or(self.time() * 85 / 100)
    }

    /// When the address must not be used any more.
    pub(crate) fn end(&self) -> u64 {
        self.since + self.time()
    }

    /// The result of ADD.
    pub(crate) fn result(&self) -> AddResult {
        let mask = self.received.get(&SUBNET_MASK).and_then(|mask| addresses(mask).next());
        let net = mask.and_then(|mask| Ipv4Net::with_netmask(self.address, mask).ok());
        let list =
            |option| self.received.get(&option).map(|value| addresses(value).collect::<Vec<_>>()).unwrap_or_default();
        let gateway = list(ROUTERS).first().copied().map(IpAddr::from);
        let domain =
            self.received.get(&DOMAIN_NAME).map(|text| String::from_utf8_lossy(text).trim_end_matches('\0').to_owned());
        AddResult {
            ips: vec![Ip { address: net.unwrap_or_else(|| self.address.into()).into(), gateway, interface: None }],
            routes: self.routes(gateway),
            dns: Dns {
                nameservers: list(NAME_SERVERS).iter().map(ToString::to_string).collect(),
                domain: domain.unwrap_or_default(),
                ..Dns::default()
            },
            ..AddResult::default()
        }
    }

    /// Classless routes replace all others (RFC 3442).
    fn routes(&self, gateway: Option<IpAddr>) -> Vec<Route> {
        if let Some(value) = self.received.get(&CLASSLESS_ROUTES) {
            let routes = classless_routes(value);
            if !routes.is_empty() {
                return routes;
            }
        }
        let value = self.received.get(&STATIC_ROUTES).map(Vec::as_slice).unwrap_or_default();
        let pairs = value.chunks_exact(8).map(|pair| addresses(pair).collect::<Vec<_>>());
        let mut routes: Vec<Route> =
            pairs.filter_map(|pair| Some(Route::new(classful_network(pair[0])?, Some(pair[1].into())))).collect();
        let everything = IpNet::V4(Ipv4Net::default());
        routes.extend(gateway.map(|gateway| Route::new(everything, Some(gateway))));
        routes
    }

    /// The lease as JSON, for its file.
    pub(crate) fn to_json(&self) -> Json {
        let mut members = self.attachment.members();
        let (server, mac) = self.server;
        let texts = [
            ("netns", self.netns.clone()),
            ("address", self.address.to_string()),
            ("server", server.to_string()),
            ("serverMac", mac.to_string()),
        ];
        members.extend(texts.map(|(key, value)| (key.to_owned(), Json::from(value))));
        members.push(("inode".into(), self.inode.into()));
        members.push(("since".into(), self.since.into()));
        members.push(("received".into(), options_to_json(&self.received)));
        members.push(("sent".into(), options_to_json(&self.sent)));
        Json::Object(members)
    }

    /// Reads a lease from its file.
    ///
    /// # Errors
    /// The key that is missing or invalid.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Error> {
        let json = Json::parse(text)?;
        let node = Node::root(&json);
        let address = |key| match node.ip(key)? {
            Some(IpAddr::V4(address)) => Ok(address),
            _ => Err(node.missing(key, "expected an IPv4 address")),
        };
        let mac = node.required_text("serverMac")?.parse().map_err(|error| node.invalid_value("serverMac", error))?;
        Ok(Self {
            attachment: Attachment::parse(&node)?,
            netns: node.required_text("netns")?.to_owned(),
            address: address("address")?,
            server: (address("server")?, mac),
            inode: node.number("inode", 0..=u64::MAX >> 1)?.unwrap_or_default(),
            since: node.number("since", 0..=u64::MAX >> 1)?.unwrap_or_default(),
            received: parse_options(&node, "received")?,
            sent: parse_options(&node, "sent")?,
        })
    }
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

/// Parses option 121: for each route the prefix length, as many bytes of the destination as it needs, and the router.
fn classless_routes(mut value: &[u8]) -> Vec<Route> {
    let mut routes = Vec::new();
    while let Some((&length, rest)) = value.split_first() {
        let significant = usize::from(length.div_ceil(8));
        if length > 32 || rest.len() < significant + 4 {
            break;
        }
        let mut destination = [0; 4];
        destination[..significant].copy_from_slice(&rest[..significant]);
        let router = addresses(&rest[significant..significant + 4]).next().unwrap_or(Ipv4Addr::UNSPECIFIED);
        value = &rest[significant + 4..];
        let Ok(net) = Ipv4Net::new(destination.into(), length) else { break };
        let gateway = Some(IpAddr::from(router)).filter(|router| !router.is_unspecified());
        // Without a router, the destination is on the link.
        let scope = gateway.is_none().then_some(SCOPE_LINK);
        routes.push(Route { scope, ..Route::new(net.into(), gateway) });
    }
    routes
}

/// The network of an address by its class, as option 33 has it. `None` for multicast addresses.
fn classful_network(address: Ipv4Addr) -> Option<IpNet> {
    let length = match address.octets()[0] {
        0..=127 => 8,
        128..=191 => 16,
        192..=223 => 24,
        _ => return None,
    };
    Ipv4Net::new(address, length).ok().map(|net| net.trunc().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(received: &[(u8, &[u8])]) -> Lease {
        Lease {
            attachment: Attachment { network: "lan".into(), container: "one".into(), ifname: "eth0".into() },
            netns: "/run/netns/one".into(),
            inode: 4_026_532_000,
            address: Ipv4Addr::new(192, 168, 7, 20),
            server: (Ipv4Addr::new(192, 168, 7, 1), Mac([2, 0, 0, 0, 0, 1])),
            since: 1000,
            received: received.iter().map(|(option, value)| (*option, value.to_vec())).collect(),
            sent: Options::from([(12, b"web".to_vec())]),
        }
    }

    fn routes(received: &[(u8, &[u8])]) -> Vec<String> {
        let text = |route: Route| match (route.gw, route.scope) {
            (Some(gateway), None) => format!("{} via {gateway}", route.dst),
            (None, Some(SCOPE_LINK)) => format!("{} on the link", route.dst),
            other => panic!("{other:?}"),
        };
        lease(received).result().routes.into_iter().map(text).collect()
    }

    const MASK: (u8, &[u8]) = (SUBNET_MASK, &[255, 255, 255, 0]);
    const ROUTER: (u8, &[u8]) = (ROUTERS, &[192, 168, 7, 1, 192, 168, 7, 2]);

    #[test]
    fn the_result_has_the_settings_of_the_server() {
        let dns: (u8, &[u8]) = (NAME_SERVERS, &[192, 168, 7, 1, 9, 9, 9, 9]);
        let result = lease(&[MASK, ROUTER, dns, (DOMAIN_NAME, b"home\0")]).result();
        assert_eq!(result.ips[0].address.to_string(), "192.168.7.20/24");
        assert_eq!(result.ips[0].gateway, Some(Ipv4Addr::new(192, 168, 7, 1).into()));
        assert_eq!((result.dns.nameservers.len(), result.dns.domain.as_str()), (2, "home"));
    }

    #[test]
    fn classless_routes_replace_the_others() {
        let old: (u8, &[u8]) = (STATIC_ROUTES, &[10, 1, 2, 3, 192, 168, 7, 9]);
        assert_eq!(routes(&[MASK, ROUTER, old]), ["10.0.0.0/8 via 192.168.7.9", "0.0.0.0/0 via 192.168.7.1"]);
        let new: (u8, &[u8]) = (CLASSLESS_ROUTES, &[0, 192, 168, 7, 3, 12, 172, 16, 0, 0, 0, 0]);
        assert_eq!(routes(&[MASK, ROUTER, old, new]), ["0.0.0.0/0 via 192.168.7.3", "172.16.0.0/12 on the link"]);
        let cut: (u8, &[u8]) = (CLASSLESS_ROUTES, &[24, 10, 1]);
        assert_eq!(routes(&[MASK, ROUTER, cut]), ["0.0.0.0/0 via 192.168.7.1"]);
    }

    #[test]
    fn times_follow_from_the_length_of_the_lease() {
        let times = |lease: &Lease| (lease.renewal(), lease.rebinding(), lease.end());
        assert_eq!(times(&lease(&[])), (2800, 4060, 4600));
        assert_eq!(times(&lease(&[(LEASE_TIME, &[0, 0, 0, 100])])), (1050, 1085, 1100));
        let own = [(LEASE_TIME, &[0, 0, 0, 100][..]), (RENEWAL_TIME, &[0, 0, 0, 7]), (REBINDING_TIME, &[0, 0, 0, 9])];
        assert_eq!(times(&lease(&own)), (1007, 1009, 1100));
    }

    #[test]
    fn a_lease_is_read_from_its_file() {
        let lease = lease(&[MASK, ROUTER]);
        assert_eq!(Lease::parse(lease.to_json().to_string().as_bytes()), Ok(lease));
        assert!(Lease::parse(b"{}").is_err());
    }
}
