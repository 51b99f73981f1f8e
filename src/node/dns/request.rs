//! Parses a DNS query (RFC 1035, 4.1).
//!
//! hickory's codec is not used here or for responses: the profile `release` leaves it unoptimised, and it cannot reuse
//! encoded records. The tests compare both directions with it.

use hickory_proto::{op::ResponseCode, rr::RecordType};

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
        let mut reader = Reader(message);
        let id = reader.number()?;
        let flags = reader.number()?;
        if message.len() < HEADER_LENGTH || flags & RESPONSE_FLAG != 0 {
            return None;
        }

        let (question, edns) = reader.sections().unwrap_or_default();
        Some(Self {
            id,
            flags,
            question,
            edns,
        })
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

/// The unread part of a message. Each method returns `None` if the message is malformed.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Reads the header's four counts, and the sections that follow.
    fn sections(&mut self) -> Option<(Option<Question<'a>>, Option<Edns>)> {
        let questions = self.number()?;
        let mut records = 0;
        for _ in 0..3 {
            records += usize::from(self.number()?);
        }

        let question = match questions {
            0 => None,
            1 => Some(self.question()?),
            _ => return None,
        };

        let mut edns = None;
        for _ in 0..records {
            self.skip_name()?;
            let kind = RecordType::from(self.number()?);
            // These take the place of another record's class and TTL.
            let max_payload = self.number()?;
            let [_, version] = self.number()?.to_be_bytes();
            let flags = self.number()?;
            let data_length = self.number()?;
            self.bytes(data_length.into())?;

            if kind != RecordType::OPT {
                continue;
            }
            if edns.is_some() {
                return None;
            }
            edns = Some(Edns {
                max_payload,
                version,
                flags,
            });
        }
        Some((question, edns))
    }

    /// Reads the first question, whose name has nothing before it to point to.
    fn question(&mut self) -> Option<Question<'a>> {
        let start = self.0;

        let mut name = Vec::with_capacity(MAX_NAME_LENGTH);
        loop {
            let label = self.label()?;
            if label.is_empty() {
                break;
            }
            name.extend_from_slice(label);
            name.push(b'.');
        }
        if name.len() >= MAX_NAME_LENGTH {
            return None;
        }

        let kind = RecordType::from(self.number()?);
        let class = self.number()?;
        Some(Question {
            encoded: &start[..start.len() - self.0.len()],
            name: String::from_utf8_lossy(&name).to_ascii_lowercase(),
            kind,
            class,
        })
    }

    fn skip_name(&mut self) -> Option<()> {
        loop {
            let next = Self(self.0).number()?;
            if next & POINTER_BITS == POINTER_BITS {
                self.number()?;
                return Some(());
            }
            if self.label()?.is_empty() {
                return Some(());
            }
        }
    }

    fn label(&mut self) -> Option<&'a [u8]> {
        let length = usize::from(self.bytes(1)?[0]);
        if length > MAX_LABEL_LENGTH {
            return None;
        }
        self.bytes(length)
    }

    fn number(&mut self) -> Option<u16> {
        let bytes = self.bytes(2)?;
        Some(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(bytes)
    }
}
