//! Turns a query into its answer, or into the decision to forward it. No I/O.

use std::net::Ipv4Addr;
use std::sync::Arc;

use simple_dns::rdata::{OPT, PTR, RData};
use simple_dns::{CLASS, Name, OPCODE, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE, header_buffer};

use super::zone::{Forwarding, Record, View, Zone};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

#[derive(Debug)]
pub enum Decision {
    Answer(Vec<u8>),
    Forward(Forward),
    /// It is not a query.
    Ignore,
}

#[derive(Debug)]
pub struct Forward {
    pub to: Arc<Forwarding>,
    /// For a name that exists here: the answer if it does not exist outside, or no server answers.
    pub otherwise: Option<Vec<u8>>,
}

impl Forward {
    /// What the client gets. `found` is the useful answer of a server.
    pub fn conclude(&self, query: &[u8], found: Option<Vec<u8>>) -> Vec<u8> {
        let is_denial = |answer: &Vec<u8>| matches!(header_buffer::rcode(answer), Ok(RCODE::NameError));
        let found = found.filter(|answer| self.otherwise.is_none() || !is_denial(answer));
        found.or_else(|| self.otherwise.clone()).unwrap_or_else(|| failure(query, RCODE::ServerFailure))
    }
}

/// `turn` rotates a list of addresses, because most clients use the first.
pub fn decide(zone: &Zone, view: Option<&View>, query: &[u8], transport: Transport, turn: usize) -> Decision {
    if query.len() < HEADER_BYTES || header_buffer::has_flags(query, PacketFlag::RESPONSE).unwrap_or(true) {
        return Decision::Ignore;
    }
    let Some(view) = view else { return Decision::Answer(failure(query, RCODE::Refused)) };
    let forward = |otherwise| Decision::Forward(Forward { to: view.forwarding.clone(), otherwise });
    let is_closed = view.is_closed();
    let elsewhere = |code| if is_closed { Decision::Answer(failure(query, code)) } else { forward(None) };
    // The parser refuses record types that it does not know. An upstream server may know them.
    let Ok(packet) = Packet::parse(query) else { return elsewhere(RCODE::FormatError) };
    let ([question], OPCODE::StandardQuery) = (packet.questions.as_slice(), packet.opcode()) else {
        return Decision::Answer(failure(query, RCODE::NotImplemented));
    };
    let Some(record) = zone.find(view, &question.qname.to_string().to_ascii_lowercase()) else {
        return elsewhere(RCODE::NameError);
    };
    let wants = |kind: TYPE| question.qtype == QTYPE::TYPE(kind) || question.qtype == QTYPE::ANY;
    // As in Swarm. An alias may be a public name, whose TXT and SOA records are needed for SPF and ACME. An empty answer to MX
    // sends mail to the address.
    if !is_closed && ![TYPE::A, TYPE::AAAA, TYPE::MX, TYPE::PTR].into_iter().any(wants) {
        let code = if record == Record::Missing { RCODE::NameError } else { RCODE::NoError };
        return forward(Some(failure(query, code)));
    }
    let data = match &record {
        Record::Missing => return Decision::Answer(failure(query, RCODE::NameError)),
        Record::Addresses(addresses) if wants(TYPE::A) => {
            let rotated = addresses.iter().cycle().skip(turn % addresses.len().max(1)).take(addresses.len());
            rotated.map(|address: &Ipv4Addr| RData::A((*address).into())).collect()
        }
        Record::Pointer(name) if wants(TYPE::PTR) && is_encodable(name) => {
            vec![RData::PTR(PTR(Name::new_unchecked(name)))]
        }
        // The name exists, so AAAA and other types get an empty answer and no error.
        Record::Addresses(_) | Record::Pointer(_) => Vec::new(),
    };
    let mut reply = reply_to(&packet);
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    let record = |data| ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_SECONDS, data);
    reply.answers = data.into_iter().map(record).collect();
    let limit_bytes = match transport {
        Transport::Udp => packet.opt().map_or(0, |opt| opt.udp_packet_size).clamp(PLAIN_UDP_BYTES, EDNS_UDP_BYTES),
        Transport::Tcp => u16::MAX,
    };
    Decision::Answer(encode(reply, limit_bytes.into()))
}

/// Whether a message is a response with the id of the query.
pub fn is_answer_to(query: &[u8], message: &[u8]) -> bool {
    message.len() >= HEADER_BYTES
        && message.get(..2) == query.get(..2)
        && header_buffer::has_flags(message, PacketFlag::RESPONSE).unwrap_or(false)
}

/// False if the next server should be asked.
pub fn is_useful(answer: &[u8]) -> bool {
    header_buffer::rcode(answer).is_ok_and(|code| !matches!(code, RCODE::ServerFailure | RCODE::Refused))
}

/// An answer without records.
pub fn failure(query: &[u8], code: RCODE) -> Vec<u8> {
    let bare = || Packet::new_reply(header_buffer::id(query).unwrap_or_default());
    let mut reply = Packet::parse(query).map_or_else(|_| bare(), |packet| reply_to(&packet));
    *reply.rcode_mut() = code;
    encode(reply, PLAIN_UDP_BYTES.into())
}

fn reply_to<'a>(query: &Packet<'a>) -> Packet<'a> {
    let mut reply = Packet::new_reply(query.id());
    reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
    if query.has_flags(PacketFlag::RECURSION_DESIRED) {
        reply.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    reply.questions.extend(query.questions.first().cloned());
    *reply.opt_mut() =
        query.opt().map(|_| OPT { opt_codes: Vec::new(), udp_packet_size: EDNS_UDP_BYTES, version: 0, flags: 0 });
    reply
}

/// Keeps the records that fit, for clients that do not ask again over TCP.
fn encode(mut reply: Packet<'_>, limit_bytes: usize) -> Vec<u8> {
    loop {
        let bytes = reply.build_bytes_vec_compressed().unwrap_or_default();
        if bytes.len() <= limit_bytes || reply.answers.is_empty() {
            return bytes;
        }
        let excess = (bytes.len() - limit_bytes).div_ceil(ADDRESS_RECORD_BYTES);
        reply.answers.truncate(reply.answers.len().saturating_sub(excess));
        reply.set_flags(PacketFlag::TRUNCATION);
    }
}

fn is_encodable(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(|label| label.len() <= 63)
}

const HEADER_BYTES: usize = 12;
/// With a compressed name.
const ADDRESS_RECORD_BYTES: usize = 16;
const PLAIN_UDP_BYTES: u16 = 512;
/// Fits a packet on any link that carries IPv6.
const EDNS_UDP_BYTES: u16 = 1232;
/// A task ends 2 s after it has left the answers. nginx keeps an answer until the end of the second in which it expires, so even 1 is
/// too long. The server is on the client's own node.
const TTL_SECONDS: u32 = 0;
