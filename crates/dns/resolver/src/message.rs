//! DNS messages (RFC 1035): parses queries, builds responses, and checks the responses of upstream servers.
//!
//! Of a query, only the header, the question section and the OPT record (EDNS) are read. No compression pointer is ever
//! followed, and unknown record types do no harm.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The length of the DNS header, in bytes.
const HEADER_LENGTH: usize = 12;
/// The longest accepted query, in bytes. Only dynamic updates and key exchanges exceed a few hundred bytes.
const MAX_QUERY: usize = 16 << 10;
/// The maximum length of an encoded domain name, in bytes.
const MAX_NAME: usize = 255;
const MAX_LABEL: u8 = 63;
/// The maximum size of a UDP response without EDNS.
const PLAIN_UDP_SIZE: u16 = 512;
/// The maximum size of a UDP response with EDNS. This size avoids IP fragmentation.
const EDNS_UDP_SIZE: u16 = 1232;
/// The length of a resource record without its RDATA: a compressed name, the type, the class, the TTL and RDLENGTH.
const RECORD_OVERHEAD: usize = 12;
/// The length of an OPT record without options.
const OPT_RECORD_LENGTH: usize = 11;

// The offsets of the header's 16-bit fields (RFC 1035, section 4.1.1).
const FLAGS: usize = 2;
const QDCOUNT: usize = 4;
const ANCOUNT: usize = 6;
const NSCOUNT: usize = 8;
const ARCOUNT: usize = 10;

// The bits of the header's 16-bit flags field.
const RESPONSE: u16 = 0x8000;
const OPCODE: u16 = 0x7800;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;
const RECURSION_AVAILABLE: u16 = 0x0080;
const CHECKING_DISABLED: u16 = 0x0010;

/// The bits of the response code in the low byte of the header's flags.
const RCODE_MASK: u8 = 0x0f;
/// The DO bit in the high byte of an OPT record's flags.
const DNSSEC_OK: u8 = 0x80;

// The record types.
pub(crate) const A: u16 = 1;
pub(crate) const PTR: u16 = 12;
pub(crate) const AAAA: u16 = 28;
const OPT: u16 = 41;
pub(crate) const SVCB: u16 = 64;
pub(crate) const HTTPS: u16 = 65;
/// The wildcard for the record type or the class in a query.
pub(crate) const ANY: u16 = 255;
/// The record class IN (Internet).
const IN: u16 = 1;

/// The transport protocol of a DNS message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// The response code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rcode(u8);

impl Rcode {
    pub(crate) const NOERROR: Self = Self(0);
    const FORMERR: Self = Self(1);
    pub(crate) const SERVFAIL: Self = Self(2);
    pub(crate) const NXDOMAIN: Self = Self(3);
    const NOTIMP: Self = Self(4);
    const REFUSED: Self = Self(5);
    const BADVERS: Self = Self(16);

    /// Reads the RCODE from the header of a response.
    pub(crate) fn of(response: &[u8]) -> Self {
        Self(response.get(FLAGS + 1).map_or(Self::FORMERR.0, |flags| flags & RCODE_MASK))
    }

    /// Whether the code reports a failure of the server, so that another server should be tried.
    pub(crate) const fn is_failure(self) -> bool {
        matches!(self, Self::SERVFAIL | Self::NOTIMP | Self::REFUSED)
    }
}

/// A record in the answer section of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    /// A or AAAA.
    Address(IpAddr),
    /// PTR, with a valid domain name.
    Name(&'a str),
}

/// Why a message is not handled.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    /// The message is not a query, and gets no response.
    NoQuery,
    /// The query is malformed or unsupported.
    Rejected(Vec<u8>),
}

/// The EDNS parameters from a query's OPT record (RFC 6891).
#[derive(Debug, Clone, Copy)]
struct Edns {
    udp_size: u16,
    version: u8,
    /// The DO (DNSSEC OK) bit, which the response must copy.
    dnssec_ok: u8,
}

/// A query with one question.
#[derive(Debug, Clone)]
pub(crate) struct Query {
    message: Vec<u8>,
    pub(crate) transport: Transport,
    /// The queried name in lower case, without the final dot. Inside a label, a dot or any byte that is not a visible
    /// ASCII character becomes `?`.
    pub(crate) name: String,
    /// The record type.
    pub(crate) kind: u16,
    class: u16,
    /// The offset of the first byte after the question section.
    question_end: usize,
    edns: Option<Edns>,
}

impl Query {
    /// Parses a query, after checking its size and its record counts.
    pub(crate) fn parse(message: &[u8], transport: Transport) -> Result<Self, Invalid> {
        let flags = read_u16(message, FLAGS).ok_or(Invalid::NoQuery)?;
        if flags & RESPONSE != 0 || message.len() < HEADER_LENGTH {
            return Err(Invalid::NoQuery);
        }

        let query = if has_plausible_counts(message, flags) { Self::parse_question(message, transport) } else { None };
        match query {
            None => Err(Invalid::Rejected(start_response(message, Rcode::FORMERR, 0))),
            Some(query) if query.edns.is_some_and(|edns| edns.version != 0) => {
                Err(Invalid::Rejected(query.response(Rcode::BADVERS, &[])))
            }
            Some(query) => Ok(query),
        }
    }

    /// Parses the question section, and the OPT record if it directly follows the question.
    fn parse_question(message: &[u8], transport: Transport) -> Option<Self> {
        let (name, name_end) = read_name(message)?;
        let kind = read_u16(message, name_end)?;
        let class = read_u16(message, name_end + 2)?;
        let question_end = name_end + 4;

        let has_only_additional_records =
            message[ANCOUNT..ARCOUNT] == [0; 4] && message[ARCOUNT..HEADER_LENGTH] != [0; 2];
        let edns = match message[question_end..] {
            // An OPT record: root name, type, UDP size, extended RCODE, version, flags, data length.
            [0, 0, kind, high, low, _, version, flags, _, _, _, ..]
                if u16::from(kind) == OPT && has_only_additional_records =>
            {
                Some(Edns { udp_size: u16::from_be_bytes([high, low]), version, dnssec_ok: flags & DNSSEC_OK })
            }
            _ => None,
        };
        Some(Self { message: message.to_vec(), transport, name, kind, class, question_end, edns })
    }

    /// Whether this is a standard query for the class IN. The resolver answers only such queries itself.
    pub(crate) fn is_standard(&self) -> bool {
        read_u16(&self.message, FLAGS).is_some_and(|flags| flags & OPCODE == 0) && matches!(self.class, IN | ANY)
    }

    /// Returns the transaction id that the client has chosen.
    pub(crate) fn id(&self) -> [u8; 2] {
        [self.message[0], self.message[1]]
    }

    /// Returns a copy of the query's bytes with the transaction id `id`.
    pub(crate) fn with_id(&self, id: [u8; 2]) -> Vec<u8> {
        [&id, &self.message[2..]].concat()
    }

    /// Returns a copy of the query that asks for the record type `kind`.
    pub(crate) fn with_kind(&self, kind: u16) -> Self {
        let mut query = Self { kind, ..self.clone() };
        // The question ends with two bytes each for the type and the class.
        query.message[self.question_end - 4..self.question_end - 2].copy_from_slice(&kind.to_be_bytes());
        query
    }

    /// Returns a query for the name of `address`, with the transaction id and the transport of this query.
    pub(crate) fn reverse(&self, address: Ipv4Addr) -> Self {
        self.with_question(format!("{}.in-addr.arpa", Ipv4Addr::from_bits(address.to_bits().swap_bytes())), PTR)
    }

    /// Returns a query for a valid domain name, with the transaction id and the transport of this query.
    pub(crate) fn with_question(&self, name: String, kind: u16) -> Self {
        let mut message = self.id().to_vec();
        // The flags, and the counts of the four sections.
        message.extend([RECURSION_DESIRED, 1, 0, 0, 0].map(u16::to_be_bytes).as_flattened());
        write_name(&mut message, &name);
        message.extend([kind, IN].map(u16::to_be_bytes).as_flattened());

        let question_end = message.len();
        Self { message, transport: self.transport, name, kind, class: IN, question_end, edns: None }
    }

    /// Returns the size of the largest UDP response that the client accepts.
    pub(crate) fn udp_size(&self) -> u16 {
        self.edns.map_or(PLAIN_UDP_SIZE, |edns| edns.udp_size.max(PLAIN_UDP_SIZE))
    }

    /// Returns the maximum size of a response that the resolver builds for this query, in bytes.
    fn max_response(&self) -> usize {
        match self.transport {
            Transport::Udp => self.udp_size().min(EDNS_UDP_SIZE).into(),
            Transport::Tcp => u16::MAX.into(),
        }
    }

    /// Returns how many addresses the caller should collect for the response, at most.
    ///
    /// The limit is deliberately higher than the number that fits. If a name has too many addresses, [`Self::response`]
    /// thus notices that some are left out, and sets the TC (truncated) bit.
    pub(crate) fn address_limit(&self) -> usize {
        // The shortest address record is an A record, with 4 bytes of RDATA.
        self.max_response() / (RECORD_OVERHEAD + 4)
    }

    /// Builds the response to this query. If not all records fit, sets the TC bit, so that the client retries by TCP.
    pub(crate) fn response(&self, rcode: Rcode, records: &[Record<'_>]) -> Vec<u8> {
        let mut response = start_response(&self.message, rcode, 1);
        response.extend(&self.message[HEADER_LENGTH..self.question_end]);

        let max_length = self.max_response() - self.edns.map_or(0, |_| OPT_RECORD_LENGTH);
        let mut count = 0u16;
        for record in records {
            let record_start = response.len();
            write_record(&mut response, record);
            if response.len() > max_length {
                response.truncate(record_start);
                response[FLAGS] |= TRUNCATED.to_be_bytes()[0];
                break;
            }
            count += 1;
        }
        response[ANCOUNT..NSCOUNT].copy_from_slice(&count.to_be_bytes());

        if let Some(edns) = self.edns {
            // Append an OPT record as the only additional record. Its fields are: root name, type, UDP size, upper bits
            // of the RCODE, version, flags (two bytes), data length (two bytes).
            response[ARCOUNT + 1] = 1;
            response.push(0);
            response.extend([OPT.to_be_bytes(), EDNS_UDP_SIZE.to_be_bytes()].as_flattened());
            response.extend([rcode.0 >> 4, 0, edns.dnssec_ok, 0, 0, 0]);
        }
        response
    }

    /// Checks an upstream server's response, and restores the client's transaction id in it. `id` is the id with which
    /// the query was forwarded. Returns `None` if the message does not belong to this query.
    pub(crate) fn accept_response(&self, id: [u8; 2], mut message: Vec<u8>) -> Option<Vec<u8>> {
        let flags = read_u16(&message, FLAGS)?;
        if message.len() < HEADER_LENGTH || message[..2] != id || flags & RESPONSE == 0 {
            return None;
        }

        // The question ends with two bytes each for the type and the class.
        let name_end = self.question_end - 4;
        let is_for_question = match read_u16(&message, QDCOUNT)? {
            // Some servers omit the question section in errors, truncated responses and responses to updates. Accept a
            // response without a question only if it has no answer records.
            0 => message[ANCOUNT..NSCOUNT] == [0; 2],
            1 => {
                message.get(HEADER_LENGTH..name_end)?.eq_ignore_ascii_case(&self.message[HEADER_LENGTH..name_end])
                    && message.get(name_end..self.question_end)? == &self.message[name_end..self.question_end]
            }
            _ => false,
        };
        message[..2].copy_from_slice(&self.id());
        is_for_question.then_some(message)
    }
}

/// Returns the address in a response's first answer, if that is an A record for the queried name.
pub(crate) fn first_address(response: &[u8]) -> Option<Ipv4Addr> {
    const POINTER_BITS: u8 = 0xc0;
    if read_u16(response, ANCOUNT)? == 0 {
        return None;
    }
    let (_, name_end) = read_name(response)?;
    let record = name_end + 4;
    // The record's name is a pointer to the question, or repeats it.
    let is_pointer = response.get(record)? & POINTER_BITS == POINTER_BITS;
    let fields = record + if is_pointer { 2 } else { name_end - HEADER_LENGTH };
    // The type, the class, the TTL and the data's length take 10 bytes.
    let address: &[u8; 4] = response.get(fields + 10..)?.first_chunk()?;
    (read_u16(response, fields)? == A).then(|| Ipv4Addr::from(*address))
}

/// Returns the addresses of all A and AAAA records in a response's answer section, up to the first incomplete record.
pub(crate) fn answer_addresses(response: &[u8]) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    let mut rest = response.get(HEADER_LENGTH..).and_then(skip_name).and_then(|rest| rest.get(4..));
    for _ in 0..read_u16(response, ANCOUNT).unwrap_or(0) {
        let Some((fields, tail)) = rest.and_then(skip_name).and_then(<[u8]>::split_first_chunk::<10>) else { break };
        let [kind, class, length] = [0, 2, 8].map(|offset| read_u16(fields, offset).unwrap_or(0));
        let Some((data, tail)) = tail.split_at_checked(length.into()) else { break };
        match (kind, class) {
            (A, IN) => addresses.extend(<[u8; 4]>::try_from(data).map(IpAddr::from)),
            (AAAA, IN) => addresses.extend(<[u8; 16]>::try_from(data).map(IpAddr::from)),
            _ => {}
        }
        rest = Some(tail);
    }
    addresses
}

/// Parses the address in the name of a reverse lookup: `2.0.1.10.in-addr.arpa`, or 32 hex digits and `ip6.arpa`.
pub(crate) fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<u8> = octets.rsplit('.').map(|octet| octet.parse().ok()).collect::<Option<_>>()?;
        return <[u8; 4]>::try_from(octets).ok().map(|octets| Ipv4Addr::from(octets).into());
    }
    let digits = name.strip_suffix(".ip6.arpa")?;
    let digits = digits.rsplit('.').map(|digit| (digit.len() == 1).then_some(digit)).collect::<Option<String>>()?;
    if digits.len() != 32 {
        return None;
    }
    let bits = u128::from_str_radix(&digits, 16).ok()?;
    Some(Ipv6Addr::from(bits).into())
}

/// Returns what follows the name with which `bytes` begin. A name ends with an empty label, or with a pointer.
fn skip_name(mut bytes: &[u8]) -> Option<&[u8]> {
    loop {
        match *bytes.first()? {
            0 => return bytes.get(1..),
            length @ 1..=MAX_LABEL => bytes = bytes.get(1 + usize::from(length)..)?,
            _ => return bytes.get(2..),
        }
    }
}

/// Whether a message's size and record counts are plausible for a query.
fn has_plausible_counts(message: &[u8], flags: u16) -> bool {
    let [questions, answers, authorities, additionals] =
        [QDCOUNT, ANCOUNT, NSCOUNT, ARCOUNT].map(|offset| read_u16(message, offset).unwrap_or(0));
    // A standard query has at most one authority record (the SOA in an IXFR request) and two additional records (OPT
    // and TSIG). Other opcodes, such as dynamic updates, may have more records.
    let has_few_records = answers == 0 && authorities <= 1 && additionals <= 2;
    message.len() <= MAX_QUERY && questions == 1 && (has_few_records || flags & OPCODE != 0)
}

fn read_u16(message: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_be_bytes([*message.get(offset)?, *message.get(offset + 1)?]))
}

/// Returns the name in the question section, and the offset after it. Compression pointers need no handling: this is
/// the first name in the message, so there is no earlier name to point to.
fn read_name(message: &[u8]) -> Option<(String, usize)> {
    let mut name = String::with_capacity(64);
    let mut offset = HEADER_LENGTH;
    loop {
        let length = *message.get(offset)?;
        let label = message.get(offset + 1..offset + 1 + usize::from(length))?;
        offset += 1 + label.len();
        if length > MAX_LABEL || offset - HEADER_LENGTH > MAX_NAME {
            return None;
        }
        if label.is_empty() {
            // The empty label ends the name.
            name.pop();
            return Some((name, offset));
        }
        let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'.';
        name.extend(label.iter().map(|&byte| if is_plain(byte) { byte.to_ascii_lowercase().into() } else { '?' }));
        name.push('.');
    }
}

/// Builds the header of the response to `query`, which must have a complete header.
fn start_response(query: &[u8], rcode: Rcode, questions: u16) -> Vec<u8> {
    let copied_flags = read_u16(query, FLAGS).unwrap_or(0) & (OPCODE | RECURSION_DESIRED | CHECKING_DISABLED);
    let authority = if matches!(rcode, Rcode::NOERROR | Rcode::NXDOMAIN) { AUTHORITATIVE } else { 0 };
    let flags = RESPONSE | RECURSION_AVAILABLE | copied_flags | authority | u16::from(rcode.0 & RCODE_MASK);

    let mut response = Vec::with_capacity(PLAIN_UDP_SIZE.into());
    response.extend(&query[..2]);
    response.extend([flags, questions, 0, 0, 0].map(u16::to_be_bytes).as_flattened());
    response
}

/// Appends an answer record for the queried name. The TTL is 0, because containers come and go.
fn write_record(response: &mut Vec<u8>, record: &Record<'_>) {
    // The record's name is a compression pointer to the queried name, which directly follows the header.
    const POINTER_TO_QUESTION: u16 = 0xc000 | HEADER_LENGTH as u16;
    let (kind, length) = match record {
        Record::Address(IpAddr::V4(_)) => (A, 4),
        Record::Address(IpAddr::V6(_)) => (AAAA, 16),
        // Each dot becomes a length byte. The first label's length and the final zero add two bytes.
        Record::Name(name) => (PTR, name.len() as u16 + 2),
    };
    // The two zeros are the 32-bit TTL.
    response.extend([POINTER_TO_QUESTION, kind, IN, 0, 0, length].map(u16::to_be_bytes).as_flattened());

    match record {
        Record::Address(IpAddr::V4(ip)) => response.extend(ip.octets()),
        Record::Address(IpAddr::V6(ip)) => response.extend(ip.octets()),
        Record::Name(name) => write_name(response, name),
    }
}

/// Appends a valid domain name, without compression.
fn write_name(message: &mut Vec<u8>, name: &str) {
    // The empty label writes the zero byte that ends the name.
    for label in name.split('.').chain([""]) {
        message.push(label.len() as u8);
        message.extend(label.as_bytes());
    }
}

#[cfg(test)]
mod tests;
