//! Defines a response body that many responses can send, together with what is derived from its bytes.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use super::unread_memory_budget::SharedCharge;

#[derive(Debug, Clone)]
pub(crate) struct SharedBody {
    bytes: Bytes,
    hash: Arc<OnceLock<u64>>,
    pub(super) charge: SharedCharge,
}

impl SharedBody {
    pub(crate) fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn content_hash(&self) -> u64 {
        *self.hash.get_or_init(|| {
            let mut hasher = DefaultHasher::new();
            self.bytes.hash(&mut hasher);
            hasher.finish()
        })
    }
}

impl From<Bytes> for SharedBody {
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            hash: Arc::default(),
            charge: SharedCharge::default(),
        }
    }
}
