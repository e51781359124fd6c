//! DNS messages (RFC 1035): answers questions for containers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;

use rand::seq::SliceRandom;
use simple_dns::rdata::{A, AAAA, OPT, PTR, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, ResourceRecord, TYPE};

use crate::networks::{Address, Network};

/// The longest answer by UDP, if the question does not say more.
pub(crate) const UDP: usize = 512;
/// The longest answer by UDP that is not split on its way. It is sent if the question accepts it (EDNS).
const LONG_UDP: usize = 1232;
/// The longest answer by TCP.
pub(crate) const TCP: usize = 65_535;
/// The length of the header.
const HEADER: usize = 12;
/// Bytes of a record before its data: name (a reference to the question), type, class, time to live, length.
const RECORD: usize = 12;
/// Answers are not stored: containers come and go.
const TIME_TO_LIVE: u32 = 0;

/// What to do with a question.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// Send this answer.
    Answer(Vec<u8>),
    /// Ask another DNS server.
    Forward,
    /// It is no question.
    Nothing,
}

/// Answers a question from the names in `networks`.
pub(crate) fn reply(message: &[u8], networks: &[Rc<Network>], longest: usize) -> Reply {
    let is_question = message.get(2).is_some_and(|flags| flags & 0x80 == 0);
    if message.len() < HEADER || !is_question {
        return Reply::Nothing;
    }
    // What the library cannot read is no question for a container, and other servers may know it.
    let Ok(packet) = Packet::parse(message) else { return Reply::Forward };
    let [question] = packet.questions.as_slice() else { return Reply::Forward };
    if !matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY) {
        return Reply::Forward;
    }
    let name = question.qname.to_string().to_ascii_lowercase();
    let records = match records(&name, question, networks) {
        Some(records) => Ok(records),
        None if networks.iter().any(|network| network.has_domain_of(&name)) => Err(RCODE::NameError),
        None => return Reply::Forward,
    };
    answer(&packet, question, records, longest).map_or(Reply::Nothing, Reply::Answer)
}

/// The records for a name. `None` if no container has it. A container without an address of the wanted family has no
/// records.
fn records<'a>(name: &str, question: &Question<'a>, networks: &[Rc<Network>]) -> Option<Vec<RData<'a>>> {
    if let Some(address) = reverse_address(name) {
        let name = networks.iter().find_map(|network| network.name_of(address))?;
        let is_wanted = matches!(question.qtype, QTYPE::TYPE(TYPE::PTR) | QTYPE::ANY);
        let record = Name::new(name).ok()?.into_owned();
        return Some(is_wanted.then_some(RData::PTR(PTR(record))).into_iter().collect());
    }
    let mut found: Vec<Address> =
        networks.iter().filter_map(|network| network.resolve(name)).flatten().copied().collect();
    if found.is_empty() {
        return None;
    }
    found.retain(|address| match question.qtype {
        QTYPE::TYPE(TYPE::A) => address.ip.is_ipv4(),
        QTYPE::TYPE(TYPE::AAAA) => address.ip.is_ipv6(),
        QTYPE::ANY => true,
        _ => false,
    });
    // Clients use the first address. So the containers of this host share the work, and the others follow.
    found.shuffle(&mut rand::rng());
    found.sort_by_key(|address| !address.is_local);
    let record = |address: Address| match address.ip {
        IpAddr::V4(ip) => RData::A(A::from(ip)),
        IpAddr::V6(ip) => RData::AAAA(AAAA::from(ip)),
    };
    Some(found.into_iter().map(record).collect())
}

/// Builds an answer. If it is too long, it has as many records as fit, and the container asks again by TCP.
fn answer(
    packet: &Packet<'_>,
    question: &Question<'_>,
    records: Result<Vec<RData<'_>>, RCODE>,
    longest: usize,
) -> Option<Vec<u8>> {
    let mut answer = Packet::new_reply(packet.id());
    answer.set_flags(PacketFlag::RECURSION_AVAILABLE | PacketFlag::AUTHORITATIVE_ANSWER);
    if packet.has_flags(PacketFlag::RECURSION_DESIRED) {
        answer.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    answer.questions.push(question.clone());
    let mut longest = longest;
    if let Some(options) = packet.opt() {
        if longest < TCP {
            longest = usize::from(options.udp_packet_size).clamp(UDP, LONG_UDP);
        }
        *answer.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size: LONG_UDP as u16, version: 0 });
    }
    match records {
        Err(code) => *answer.rcode_mut() = code,
        Ok(mut records) => {
            let left = longest.saturating_sub(answer.build_bytes_vec_compressed().ok()?.len());
            let length = records.iter().map(|record| RECORD + if matches!(record, RData::A(_)) { 4 } else { 16 }).max();
            let most = length.map_or(0, |length| left / length);
            if records.len() > most && !matches!(records.first(), Some(RData::PTR(_))) {
                records.truncate(most);
                answer.set_flags(PacketFlag::TRUNCATION);
            }
            let record = |data| ResourceRecord::new(question.qname.clone(), CLASS::IN, TIME_TO_LIVE, data);
            answer.answers.extend(records.into_iter().map(record));
        }
    }
    answer.build_bytes_vec_compressed().ok()
}

/// The address in a name for reverse lookups: `2.0.1.10.in-addr.arpa`, or 32 digits and `ip6.arpa`.
fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<u8> = octets.rsplit('.').map(|octet| octet.parse().ok()).collect::<Option<_>>()?;
        return <[u8; 4]>::try_from(octets).ok().map(|octets| Ipv4Addr::from(octets).into());
    }
    let digits = name.strip_suffix(".ip6.arpa")?;
    let digits = digits.rsplit('.').map(|digit| (digit.len() == 1).then_some(digit)).collect::<Option<String>>()?;
    (digits.len() == 32)
        .then(|| u128::from_str_radix(&digits, 16).ok())
        .flatten()
        .map(|bits| Ipv6Addr::from(bits).into())
}

/// The answer "server failure" to a question: the servers do not answer, or the network is internal.
pub(crate) fn failure(question: &[u8]) -> Option<Vec<u8>> {
    let packet = Packet::parse(question).ok()?;
    let mut answer = Packet::new_reply(packet.id());
    answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
    if packet.has_flags(PacketFlag::RECURSION_DESIRED) {
        answer.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    answer.questions = packet.questions;
    *answer.rcode_mut() = RCODE::ServerFailure;
    answer.build_bytes_vec_compressed().ok()
}

/// Whether a message of another server is the answer to a question.
pub(crate) fn is_answer_to(message: &[u8], question: &[u8]) -> bool {
    message.len() >= HEADER && message[..2] == question[..2] && message[2] & 0x80 != 0
}

/// Whether another server may know more: the answer is "server failure", "not implemented" or "refused".
pub(crate) fn has_failed(answer: &[u8]) -> bool {
    matches!(answer[3] & 15, 2 | 4 | 5)
}

#[cfg(test)]
mod tests;
