//! Writes a DNS response of the size that its client can receive.

use std::net::IpAddr;

use hickory_proto::{op::ResponseCode, rr::RecordType};

use super::{
    record::{NamedRecord, Record},
    request::{HEADER_LENGTH, OPCODE_BITS, POINTER_BITS, RESPONSE_FLAG, Request},
};

/// The largest query, and the largest datagram to another host. No path fragments one of this size.
pub(super) const MAX_PAYLOAD: u16 = 1232;
/// What every client accepts (RFC 1035, 2.3.4).
const MIN_PAYLOAD: u16 = 512;
/// The MTU of Linux's loopback interface, less the headers of IPv6 and UDP.
const MAX_LOOPBACK_PAYLOAD: u16 = 65_488;

const AUTHORITATIVE_FLAG: u16 = 0x0400;
const TRUNCATED_FLAG: u16 = 0x0200;
const RECURSION_DESIRED_FLAG: u16 = 0x0100;
const CHECKING_DISABLED_FLAG: u16 = 0x0010;
const DNSSEC_OK_FLAG: u16 = 0x8000;

const OPT_LENGTH: usize = 11;
const QUESTION_POINTER: [u8; 2] = (POINTER_BITS | HEADER_LENGTH as u16).to_be_bytes();

/// How a query arrived.
#[derive(Debug, Clone, Copy)]
pub(super) enum Transport {
    Udp { client: IpAddr },
    Tcp,
}

impl Transport {
    fn size_limit(self, request: &Request<'_>) -> u16 {
        let Self::Udp { client } = self else {
            return u16::MAX;
        };

        let accepted = request.edns.map_or(MIN_PAYLOAD, |edns| edns.max_payload);
        if client.to_canonical().is_loopback() {
            accepted.clamp(MIN_PAYLOAD, MAX_LOOPBACK_PAYLOAD)
        } else {
            accepted.clamp(MIN_PAYLOAD, MAX_PAYLOAD)
        }
    }
}

/// A response that is being written. Add the answers or the authority, and then call [`Self::finish`].
pub(super) struct Response<'a> {
    request: &'a Request<'a>,
    message: Vec<u8>,
    /// The size limit, less the room for the OPT record.
    limit: usize,
    flags: u16,
    answers: u16,
    authorities: u16,
    additionals: u16,
}

impl<'a> Response<'a> {
    pub(super) fn new(request: &'a Request<'a>, transport: Transport) -> Self {
        let mut message = Vec::with_capacity(MIN_PAYLOAD.into());
        message.resize(HEADER_LENGTH, 0);
        if let Some(question) = &request.question {
            message.extend_from_slice(question.encoded);
        }

        let mut limit = usize::from(transport.size_limit(request));
        if request.edns.is_some() {
            limit -= OPT_LENGTH;
        }

        let copied_flags = OPCODE_BITS | RECURSION_DESIRED_FLAG | CHECKING_DISABLED_FLAG;
        Self {
            request,
            message,
            limit,
            flags: RESPONSE_FLAG | (request.flags & copied_flags),
            answers: 0,
            authorities: 0,
            additionals: 0,
        }
    }

    /// Adds as many of the `records` as fit, of which there must be at least one.
    pub(super) fn add_answers(&mut self, mut records: Vec<&Record>) {
        // HAProxy takes a truncated SRV answer for the whole list, so each must have the same records.
        if records[0].kind == RecordType::SRV {
            self.keep_fitting(&mut records);
        }
        if records.is_empty() {
            return;
        }

        // Many clients take the first answer, so the query's random id chooses it.
        let first = usize::from(self.request.id) % records.len();
        records.rotate_left(first);
        self.keep_fitting(&mut records);

        let mut targets = Vec::new();
        for record in records {
            self.write(&QUESTION_POINTER, record);
            self.answers += 1;
            if let Some(target) = &record.target {
                targets.push((self.message.len() - target.name.len(), &**target));
            }
        }
        self.add_targets(&targets);
    }

    /// Adds the SOA record of a negative answer. It fits even beside the longest question.
    pub(super) fn add_authority(&mut self, soa: &NamedRecord) {
        self.write(&soa.name, &soa.record);
        self.authorities += 1;
    }

    pub(super) fn finish(mut self, code: ResponseCode) -> Vec<u8> {
        if matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
            self.flags |= AUTHORITATIVE_FLAG;
        }

        if let Some(edns) = self.request.edns {
            let root_name = 0;
            let code_and_version = u16::from_be_bytes([code.high(), 0]);
            // The DO bit is copied even by an unsigned zone (RFC 3225, 3).
            let flags = edns.flags & DNSSEC_OK_FLAG;
            let fields = [
                RecordType::OPT.into(),
                MAX_PAYLOAD,
                code_and_version,
                flags,
                0,
            ];

            self.message.push(root_name);
            self.message
                .extend_from_slice(fields.map(u16::to_be_bytes).as_flattened());
            self.additionals += 1;
        }

        let header = [
            self.request.id,
            self.flags | u16::from(code.low()),
            u16::from(self.request.question.is_some()),
            self.answers,
            self.authorities,
            self.additionals,
        ];
        self.message[..HEADER_LENGTH].copy_from_slice(header.map(u16::to_be_bytes).as_flattened());
        self.message
    }

    /// Drops the answers that do not fit, and marks the response as truncated if there are any.
    fn keep_fitting(&mut self, records: &mut Vec<&Record>) {
        let mut length = self.message.len();
        for (count, record) in records.iter().enumerate() {
            length += QUESTION_POINTER.len() + record.encoded.len();
            if length > self.limit {
                records.truncate(count);
                self.flags |= TRUNCATED_FLAG;
                return;
            }
        }
    }

    /// Adds the addresses of all targets, or of none if they do not fit, which is no reason to truncate (RFC 2181, 9).
    /// Each target comes with the offset of its name in the message.
    fn add_targets(&mut self, targets: &[(usize, &NamedRecord)]) {
        let end_of_answers = self.message.len();
        for &(offset, target) in targets {
            if offset <= usize::from(!POINTER_BITS) {
                let pointer = POINTER_BITS | offset as u16;
                self.write(&pointer.to_be_bytes(), &target.record);
            } else {
                self.write(&target.name, &target.record);
            }

            if self.message.len() > self.limit {
                self.message.truncate(end_of_answers);
                return;
            }
        }
        self.additionals += targets.len() as u16;
    }

    fn write(&mut self, owner: &[u8], record: &Record) {
        self.message.extend_from_slice(owner);
        self.message.extend_from_slice(&record.encoded);
    }
}
