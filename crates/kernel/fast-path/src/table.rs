//! The table `inet cnm-fast-path`, with the flowtable and the rules that add connections to it.
//!
//! The kernel adds both directions of a connection at once. A rule that drops only one direction would then be
//! bypassed by a packet of the other. So the table records each direction at the end of the hook `postrouting`, where a
//! packet has passed all rules, and adds a connection only if it has both records.

use std::collections::BTreeMap;

use model::{KernelError, Protocol};
use nf_tables::definition::{Chain, FAST_PATH_TABLE, set};
use nf_tables::modules::kernel_version;
use nf_tables::wire::DataType::{Ifindex, Mark};
use nf_tables::wire::{
    Element, Expression, Hook, HookPoint, Key, MAX_STEPS, Nft, Operator, Request, Rule, Selector, Set, SetOperation,
    Step, Table, TableFamily, Value, Verdict,
};
use nix::libc::{ENOENT, EOPNOTSUPP};

use crate::interfaces::{Interface, Interfaces};

const TABLE: Table = Table { family: TableFamily::Inet, name: FAST_PATH_TABLE };
const FLOWTABLE: &str = "connections";
const RECORD_CHAIN: &str = "record";
/// Older kernels check a cached route only once a second, and some let conntrack forget an idle connection that has
/// left the flowtable.
const OLDEST_KERNEL: (u32, u32) = (5, 18);
/// The rules examine one in this many packets, so that a short connection rarely pays for a flow.
const SAMPLING: u32 = 32;
/// How long a record lasts. A connection whose samples are further apart gains nothing from the fast path.
const RECORD_SECONDS: u64 = 4;
/// How many deleted interfaces may stay in the table.
const MAX_DELETED_INTERFACES: usize = 1024;

static INTERFACES: Set = Set { table: TABLE, ..set("interfaces", &[Ifindex]) };
static CONTAINER_INTERFACES: Set = Set { table: TABLE, ..set("container_interfaces", &[Ifindex]) };
/// The connections whose requests have passed the firewall: their id, the client's interface and the server's.
static REQUESTS: Set =
    Set { table: TABLE, value: Value::Timeout(RECORD_SECONDS), ..set("requests", &[Mark, Ifindex, Ifindex]) };
/// The connections whose responses have passed the firewall, with the key of [`REQUESTS`]. So a connection that is
/// routed asymmetrically is never in both sets.
static RESPONSES: Set = Set { name: "responses", ..REQUESTS };

/// The table in the kernel, which exists as long as this value.
pub(crate) struct FastTable {
    /// The socket that owns the table.
    nft: Nft,
    members: BTreeMap<u32, Interface>,
}

impl FastTable {
    /// Creates the table, without interfaces.
    pub(crate) fn create() -> Result<Self, KernelError> {
        let (mut nft, _) = Nft::open(&[])?;
        nft.commit(&plan_creation())?;
        Ok(Self { nft, members: BTreeMap::new() })
    }

    pub(crate) fn has_interface(&self, index: u32) -> bool {
        self.members.contains_key(&index)
    }

    /// Whether the table must be created again. The kernel cannot remove the connections of single interfaces.
    pub(crate) fn is_outdated(&self, interfaces: &Interfaces) -> bool {
        let deleted = self.members.keys().filter(|index| !interfaces.suitable.contains_key(index));
        deleted.count() > MAX_DELETED_INTERFACES || interfaces.unsuitable.iter().any(|index| self.has_interface(*index))
    }

    /// Adds the suitable interfaces that the table lacks. Returns `false` if one of them has been deleted meanwhile.
    pub(crate) fn add(&mut self, interfaces: Interfaces) -> Result<bool, KernelError> {
        let new = Vec::from_iter(interfaces.suitable.into_iter().filter(|(index, _)| !self.has_interface(*index)));
        for chunk in new.chunks(MAX_STEPS / 2) {
            let devices = chunk.iter().map(|(_, interface)| interface.name.clone()).collect();
            let mut steps = vec![Step::AddFlowtable { table: TABLE, name: FLOWTABLE, devices }];
            for (index, interface) in chunk {
                let add_to = |set| Step::AddElement(Element::new(set, Key::default().bytes(&index.to_ne_bytes())));
                steps.push(add_to(&INTERFACES));
                if interface.has_containers {
                    steps.push(add_to(&CONTAINER_INTERFACES));
                }
            }
            match self.nft.commit(&steps) {
                Err(error) if error.errno == ENOENT => return Ok(false),
                result => result?,
            }
            self.members.extend(chunk.iter().cloned());
        }
        Ok(true)
    }
}

impl Drop for FastTable {
    fn drop(&mut self) {
        // A child process may still have the socket open. Ignore errors: closing the socket deletes the table, too.
        let _ = self.nft.commit(&[Step::DeleteTable(TABLE)]);
    }
}

/// Whether any process has created the table.
pub(crate) fn exists(nft: &mut Nft) -> Result<bool, KernelError> {
    Ok(nft.ask(&[Request::Table(TABLE)])?.replies[0].exists())
}

/// Whether the kernel has all that the table needs. The test changes nothing.
pub(crate) fn is_supported(nft: &mut Nft) -> Result<bool, KernelError> {
    if kernel_version().is_none_or(|version| version < OLDEST_KERNEL) {
        return Ok(false);
    }
    Ok(!matches!(nft.dry_run(&plan_creation())?, Some((_, ENOENT | EOPNOTSUPP))))
}

fn plan_creation() -> Vec<Step> {
    let mut steps = vec![Step::AddOwnedTable(TABLE)];
    steps.push(Step::AddFlowtable { table: TABLE, name: FLOWTABLE, devices: Vec::new() });
    steps.extend([&INTERFACES, &CONTAINER_INTERFACES, &REQUESTS, &RESPONSES].map(Step::AddSet));
    steps.extend(chains().iter().flat_map(Chain::create));
    steps
}

const REQUEST_KEY: [Selector; 3] = [Selector::CT_ID, Selector::IIF, Selector::OIF];
const RESPONSE_KEY: [Selector; 3] = [Selector::CT_ID, Selector::OIF, Selector::IIF];

fn chains() -> [Chain; 3] {
    let mask = (SAMPLING - 1).to_ne_bytes().to_vec();
    let sample = Rule::default().compare_masked(Selector::RANDOM, mask, Operator::Equal, vec![0; 4]);
    let to_record = sample.clone().verdict(Verdict::Goto(RECORD_CHAIN.into()));
    // Only a request adds its connection. That keeps IPVS out, whose requests do not pass the hook `forward`.
    let recorded = sample.original().lookup(&REQUEST_KEY, &RESPONSES).lookup(&REQUEST_KEY, &REQUESTS);
    // A record may be older than the routes. Without a route, the kernel would send the responses to the client anyway.
    let add = recorded.by_reverse_path().then([Expression::AddFlow(FLOWTABLE)]);

    let last = |point| Some(Hook::filter(point, i32::MAX));
    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    [
        chain(RECORD_CHAIN, None, record_rules()),
        chain("postrouting", last(HookPoint::Postrouting), vec![to_record.comment("examine a sample of the packets")]),
        chain("forward", last(HookPoint::Forward), vec![add.comment("both directions have passed the firewall")]),
    ]
}

fn record_rules() -> Vec<Rule> {
    let rule = Rule::default;
    let marked = netfilter::ACCEPT_MARKS
        .iter()
        .fold(rule().differs(Selector::MARK, [0; 4]), |rule, mark| rule.differs(Selector::MARK, mark.to_ne_bytes()));
    let bridge = Key::default().ifname("bridge").into_bytes();
    let is_encrypted = [Expression::RouteIpsec, Expression::Compare { operator: Operator::NotEqual, bytes: vec![0] }];
    let exclusions = [
        (rule().differs(Selector::L4PROTO, [Protocol::Tcp.number()]), "a UDP flow would outlive its container"),
        (rule().not_in(&[Selector::IIF], &INTERFACES), "the input interface needs every packet"),
        (rule().not_in(&[Selector::OIF], &INTERFACES), "the output interface needs every packet"),
        (
            rule().not_in(&[Selector::IIF], &CONTAINER_INTERFACES).not_in(&[Selector::OIF], &CONTAINER_INTERFACES),
            "no container of cnm takes part",
        ),
        (rule().is(Selector::IIFKIND, bridge.clone()).is(Selector::OIFKIND, bridge), "the frame may be bridged"),
        (rule().not_established(), "the connection is not established"),
        (marked, "the packet's mark may choose its route"),
        (rule().differs(Selector::CT_MARK, [0; 4]), "the connection's mark may choose its route"),
        (rule().then(is_encrypted), "IPsec must check every packet"),
    ];
    let mut rules = Vec::from(exclusions.map(|(rule, reason)| rule.verdict(Verdict::Return).comment(reason)));

    let request = rule().original().change_set(SetOperation::Update, &REQUEST_KEY, &REQUESTS);
    let response = rule().reply().change_set(SetOperation::Update, &RESPONSE_KEY, &RESPONSES);
    rules.push(request.comment("a request has passed the firewall"));
    rules.push(response.comment("a response has passed the firewall"));
    rules
}
