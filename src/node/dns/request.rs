//! Parses a DNS query (RFC 1035, 4.1).
//!
//! Responses are not written by hickory, because it cannot reuse encoded records. The tests compare them with its codec.

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::RecordType,
};

pub(super) const HEADER_LENGTH: usize = 12;
pub(super) const MAX_LABEL_LENGTH: usize = 63;
pub(super) const MAX_NAME_LENGTH: usize = 255;
pub(super) const RESPONSE_FLAG: u16 = 0x8000;
pub(super) const OPCODE_BITS: u16 = 0x7800;
/// The bits that mark two bytes of a name as a pointer to an earlier one.
pub(super) const POINTER_BITS: u16 = 0xc000;
pub(super) const CLASS_IN: u16 = 1;
/// Java's JNDI asks for this class unless it is given record types.
pub(super) const CLASS_ANY: u16 = 255;

/// As much of a query as could be parsed.
#[derive(Debug)]
pub(super) struct Request<'a> {
    pub(super) id: u16,
    pub(super) flags: u16,
    /// `None` unless the message is well-formed and has exactly one question.
    pub(super) question: Option<Question<'a>>,
    pub(super) edns: Option<Edns>,
}

#[derive(Debug)]
pub(super) struct Question<'a> {
    /// The question as it was sent. Some resolvers check that the response keeps its capitals.
    pub(super) encoded: &'a [u8],
    /// The name in lower case, with a dot after each label.
    pub(super) name: String,
    pub(super) kind: RecordType,
    pub(super) class: u16,
}

/// The fixed part of an OPT record (RFC 6891, 6.1).
#[derive(Debug, Clone, Copy)]
pub(super) struct Edns {
    pub(super) max_payload: u16,
    version: u8,
    pub(super) flags: u16,
}

impl<'a> Request<'a> {
    /// Returns `None` if the message is not a query, and so must get no response.
    pub(super) fn parse(message: &'a [u8]) -> Option<Self> {
        let header: &[u8; HEADER_LENGTH] = message.first_chunk()?;
        let id = u16::from_be_bytes([header[0], header[1]]);
        let flags = u16::from_be_bytes([header[2], header[3]]);
        if flags & RESPONSE_FLAG != 0 {
            return None;
        }

        let mut request = Self {
            id,
            flags,
            question: None,
            edns: None,
        };
        let Ok(parsed) = Message::from_vec(message) else {
            return Some(request);
        };

        if let [query] = parsed.queries.as_slice() {
            request.question = Question::of(query, &message[HEADER_LENGTH..]);
        }
        request.edns = parsed.edns.map(|edns| Edns {
            max_payload: edns.max_payload(),
            version: edns.version(),
            flags: (*edns.flags()).into(),
        });
        Some(request)
    }

    /// Returns the question, or the code with which to reject the request.
    pub(super) fn valid_question(&self) -> Result<&Question<'a>, ResponseCode> {
        if self.edns.is_some_and(|edns| edns.version > 0) {
            return Err(ResponseCode::BADVERS);
        }
        if self.flags & OPCODE_BITS != 0 {
            return Err(ResponseCode::NotImp);
        }
        self.question.as_ref().ok_or(ResponseCode::FormErr)
    }
}

impl<'a> Question<'a> {
    /// `section` begins with the encoded `query`. Returns `None` if its name is compressed, because a first question has
    /// nothing before it to point to.
    fn of(query: &Query, section: &'a [u8]) -> Option<Self> {
        /// The root label, the type and the class.
        const FIXED_LENGTH: usize = 5;

        let mut name = Vec::with_capacity(MAX_NAME_LENGTH);
        for label in query.name().iter() {
            if usize::from(*section.get(name.len())?) != label.len() {
                return None;
            }
            name.extend_from_slice(label);
            name.push(b'.');
        }
        if section.get(name.len()) != Some(&0) {
            return None;
        }

        Some(Self {
            encoded: section.get(..name.len() + FIXED_LENGTH)?,
            name: String::from_utf8_lossy(&name).to_ascii_lowercase(),
            kind: query.query_type(),
            class: query.query_class().into(),
        })
    }
}
