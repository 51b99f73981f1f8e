//! Encodes resource records, so that a response only has to copy them.

use std::net::IpAddr;

use hickory_proto::rr::RecordType;

use super::request::{CLASS_IN, MAX_LABEL_LENGTH, MAX_NAME_LENGTH};

/// Seconds for which answers may be cached, including negative ones. The list follows a crash in about that time.
const TTL: u32 = 1;

/// A record without its owner's name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    /// The type, class, TTL and data.
    pub(super) encoded: Vec<u8>,
    pub(super) kind: RecordType,
    /// The address of the name with which the data ends, for the additional section.
    pub(super) target: Option<Box<NamedRecord>>,
}

/// A record whose owner is not the name in the question.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NamedRecord {
    pub(super) name: Vec<u8>,
    pub(super) record: Record,
}

impl Record {
    pub(super) fn address(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Self::new(RecordType::A, &ip.octets()),
            IpAddr::V6(ip) => Self::new(RecordType::AAAA, &ip.octets()),
        }
    }

    /// Returns an SRV record. RFC 2782 forbids compressing its target.
    pub(super) fn service(target: &[u8], port: u16) -> Self {
        const PRIORITY: u16 = 0;
        // HAProxy sends no traffic to a target with the weight 0.
        const WEIGHT: u16 = 1;

        let numbers = [PRIORITY, WEIGHT, port].map(u16::to_be_bytes);
        Self::new(RecordType::SRV, &[numbers.as_flattened(), target].concat())
    }

    pub(super) fn name_server(name: &[u8]) -> Self {
        Self::new(RecordType::NS, name)
    }

    /// Returns the SOA record. Its timers are unused, because the zone has no secondaries.
    pub(super) fn start_of_authority(name_server: &[u8], serial: u32) -> Self {
        let no_mailbox: &[u8] = &[0];
        let numbers = [serial, 3_600, 600, 86_400, TTL].map(u32::to_be_bytes);
        let data = [name_server, no_mailbox, numbers.as_flattened()].concat();
        Self::new(RecordType::SOA, &data)
    }

    pub(super) fn with_target(mut self, name: Vec<u8>, ip: IpAddr) -> Self {
        let record = Self::address(ip);
        self.target = Some(Box::new(NamedRecord { name, record }));
        self
    }

    fn new(kind: RecordType, data: &[u8]) -> Self {
        let fields: [&[u8]; 5] = [
            &u16::from(kind).to_be_bytes(),
            &CLASS_IN.to_be_bytes(),
            &TTL.to_be_bytes(),
            &(data.len() as u16).to_be_bytes(),
            data,
        ];
        Self {
            encoded: fields.concat(),
            kind,
            target: None,
        }
    }
}

/// Encodes a name, unless it or one of its labels is too long.
pub(super) fn encode_name(name: &str) -> Option<Vec<u8>> {
    let mut encoded = Vec::new();
    for label in labels(name) {
        if label.len() > MAX_LABEL_LENGTH {
            return None;
        }
        encoded.push(label.len() as u8);
        encoded.extend_from_slice(label.as_bytes());
    }
    encoded.push(0);

    (encoded.len() <= MAX_NAME_LENGTH).then_some(encoded)
}

/// Returns a name in the form that a parsed question has: in lower case, with a dot after each label.
pub(super) fn normalize_name(name: &str) -> String {
    let mut normalized: String = labels(name).flat_map(|label| [label, "."]).collect();
    normalized.make_ascii_lowercase();
    normalized
}

/// Returns the labels that `name` has before `parent`, if it is that name or one below it. Both must be normalized.
pub(super) fn labels_below<'a>(name: &'a str, parent: &str) -> Option<&'a str> {
    let prefix = name.strip_suffix(parent)?;
    (prefix.is_empty() || prefix.ends_with('.')).then_some(prefix)
}

fn labels(name: &str) -> impl Iterator<Item = &str> {
    name.split('.').filter(|label| !label.is_empty())
}
