//! Wire format of keyring requests and responses.

use minicbor::{Decode, Encode, bytes::ByteVec};
use zeroize::Zeroizing;

use crate::wire::{Key, KeyChange, KeyId, KeyState};

/// Maximum length in bytes of the keyring error that a member reports.
const MAX_ERROR_LEN: usize = 1_024;

/// A request to list or change a member's gossip encryption keys.
#[derive(Debug, Encode, Decode)]
pub(crate) enum KeyRequest {
    #[n(0)]
    List,
    #[n(1)]
    Install(#[n(0)] ByteVec),
    #[n(2)]
    Use(#[n(0)] ByteVec),
    #[n(3)]
    Remove(#[n(0)] ByteVec),
}

impl KeyRequest {
    /// Builds the request for a key change, or a list request if there is no change.
    pub(crate) fn new(change: Option<&KeyChange>) -> Self {
        match change {
            None => Self::List,
            Some(KeyChange::Install(key)) => Self::Install(key.to_bytes().to_vec().into()),
            Some(KeyChange::Use(id)) => Self::Use(id.to_bytes().to_vec().into()),
            Some(KeyChange::Remove(id)) => Self::Remove(id.to_bytes().to_vec().into()),
        }
    }

    /// Parses the request. Returns `None` if the key or key id has the wrong length.
    pub(crate) fn read(&self) -> Option<KeyringOperation> {
        let id = |bytes: &ByteVec| bytes.as_slice().try_into().ok().map(KeyId::from_bytes);
        let change = match self {
            Self::List => return Some(KeyringOperation::State),
            Self::Install(bytes) => {
                let bytes: [u8; Key::LEN] = bytes.as_slice().try_into().ok()?;
                KeyChange::Install(Key::new(Zeroizing::new(bytes)))
            }
            Self::Use(bytes) => KeyChange::Use(id(bytes)?),
            Self::Remove(bytes) => KeyChange::Remove(id(bytes)?),
        };
        Some(KeyringOperation::Change(change))
    }
}

/// A member's keyring response: its key ids and its last keyring error.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub(crate) struct KeyReply {
    #[n(0)]
    keys: ByteVec,
    #[n(1)]
    error: Option<String>,
}

/// A parsed keyring request.
#[derive(Debug)]
pub(crate) enum KeyringOperation {
    /// Respond with the keyring's state.
    State,
    /// Apply this change and respond with the keyring's state.
    Change(KeyChange),
}

impl KeyReply {
    /// Builds the response from a keyring's state.
    pub(crate) fn new(state: &KeyState) -> Self {
        let keys: Vec<u8> = state.keys.iter().flat_map(|id| id.to_bytes()).collect();
        Self {
            keys: keys.into(),
            error: state.trouble.clone(),
        }
    }

    /// Parses the response, truncating an overlong error message.
    pub(crate) fn read(self) -> KeyState {
        let (ids, _remainder) = self.keys.as_chunks();
        let keys = ids.iter().map(|id| KeyId::from_bytes(*id)).collect();

        let mut error = self.error;
        if let Some(text) = &mut error {
            text.truncate(text.floor_char_boundary(MAX_ERROR_LEN));
        }

        KeyState {
            keys,
            trouble: error,
        }
    }
}
