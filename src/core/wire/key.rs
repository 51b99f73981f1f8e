//! Gossip encryption keys, the keyring, and the key file format. Key material never appears in errors or debug output;
//! only the functions that write the key file format it.

use std::fmt;

use data_encoding::BASE64;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

/// Maximum number of keys in a keyring: enough for the primary key, an incoming and an outgoing key during rotation,
/// and a few spare.
const MAX_KEYS: usize = 8;
/// Domain separation prefix for key ids, so that an id differs from any other digest of the same key.
const ID_DOMAIN: &[u8] = b"chronik-agent key id 1";

/// The public id of a gossip encryption key: the first four bytes of a digest, which do not reveal the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub(super) [u8; 4]);

impl KeyId {
    /// Returns the id's four bytes.
    pub fn to_bytes(self) -> [u8; 4] {
        self.0
    }

    /// Creates an id from its four bytes.
    pub fn from_bytes(bytes: [u8; 4]) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        data_encoding::HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for KeyId {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let is_eight_digits = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_eight_digits {
            return Err(KeyError::NoId);
        }

        let number = u32::from_str_radix(text, 16).map_err(|_| KeyError::NoId)?;
        Ok(Self(number.to_be_bytes()))
    }
}

/// The reason that a key file is invalid or a keyring change was rejected. It never quotes the input, which may contain
/// most of a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The line with this number is not a valid key.
    #[error(
        "line {0} is not a valid key: write the base64 of 32 bytes, as `chronik-agent keygen` prints it"
    )]
    Line(usize),
    /// The file contains no keys.
    #[error("there is no key in it: `chronik-agent keygen` makes one")]
    Empty,
    /// The keyring would exceed the maximum number of keys.
    #[error("there are more than {MAX_KEYS} keys: remove those that no agent uses any more")]
    TooMany,
    /// The same key appears twice.
    #[error("key {0} is listed twice: name it once")]
    Twice(KeyId),
    /// The text is not a valid key id.
    #[error(
        "invalid key id: write eight hexadecimal digits (0-9 a-f), as `chronik-agent info` shows them"
    )]
    NoId,
    /// The key is not in the keyring.
    #[error("key {0} is not in the keyring: install it first")]
    Unknown(KeyId),
    /// The key cannot be removed because it is the primary key.
    #[error("key {0} is the primary key, used for sending: make another key primary first")]
    Sends(KeyId),
}

/// A gossip encryption key. It is wiped from memory when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    bytes: Zeroizing<[u8; 32]>,
    id: KeyId,
}

impl Key {
    /// Length of a key, in bytes.
    pub const LEN: usize = 32;

    /// Creates a key from bytes, which must come from a cryptographically secure random number generator.
    pub fn new(bytes: Zeroizing<[u8; 32]>) -> Self {
        let digest = Sha256::new()
            .chain_update(ID_DOMAIN)
            .chain_update(bytes.as_slice())
            .finalize();
        let id = digest
            .first_chunk()
            .copied()
            .expect("a digest has 32 bytes");
        Self {
            bytes,
            id: KeyId(id),
        }
    }

    /// Parses the format written by [`Self::to_text`]. Returns `None` if the text is not a valid key.
    pub fn parse(text: &str) -> Option<Self> {
        let decoded = Zeroizing::new(BASE64.decode(text.as_bytes()).ok()?);
        if decoded.len() != Self::LEN {
            return None;
        }

        let mut bytes = Zeroizing::new([0; Self::LEN]);
        bytes.copy_from_slice(&decoded);
        Some(Self::new(bytes))
    }

    /// Returns the key in base64, as it is written in a key file.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64.encode(self.bytes.as_slice()))
    }

    /// Returns the key's id.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the raw key bytes.
    pub(crate) fn to_bytes(&self) -> &[u8; Self::LEN] {
        &self.bytes
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.id)
    }
}

/// A set of one to eight gossip keys. All of them can decrypt; the first is the primary key, which is used to encrypt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyring(Vec<Key>);

impl Keyring {
    /// Creates a keyring with a single key.
    pub fn single(key: Key) -> Self {
        Self(vec![key])
    }

    /// Parses a key file: one key per line, with the primary key first. Empty lines and lines that begin with `#` are
    /// ignored.
    ///
    /// # Errors
    /// Fails if a line is not a valid key, a key appears twice, or there are no keys or too many.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let mut keyring = Self(Vec::new());
        for (index, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }

            let key = Key::parse(line).ok_or(KeyError::Line(index + 1))?;
            if keyring.get(key.id).is_some() {
                return Err(KeyError::Twice(key.id));
            }
            keyring.push(key)?;
        }

        if keyring.0.is_empty() {
            Err(KeyError::Empty)
        } else {
            Ok(keyring)
        }
    }

    /// Formats the keyring as the contents of a key file.
    pub fn to_text(&self) -> Zeroizing<String> {
        // Allocate the maximum size up front, so that no reallocation leaves a copy of the keys in memory.
        let mut text = Zeroizing::new(String::with_capacity(MAX_KEYS * 64));
        for key in &self.0 {
            text.push_str(&key.to_text());
            text.push('\n');
        }
        text
    }

    fn push(&mut self, key: Key) -> Result<(), KeyError> {
        if self.0.len() == MAX_KEYS {
            return Err(KeyError::TooMany);
        }
        self.0.push(key);
        Ok(())
    }

    /// Returns the primary key, which encrypts outgoing packets.
    pub fn sending(&self) -> &Key {
        self.0.first().expect("a keyring has a key")
    }

    /// Returns the key with this id, if it is in the keyring.
    pub fn get(&self, id: KeyId) -> Option<&Key> {
        self.0.iter().find(|key| key.id == id)
    }

    /// Returns the ids of all keys, with the primary key first.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(Key::id)
    }

    /// Adds a key for decryption. Does nothing if the key is already in the keyring.
    ///
    /// # Errors
    /// Fails if the keyring is full.
    pub fn install(&mut self, key: Key) -> Result<(), KeyError> {
        if self.get(key.id).is_some() {
            Ok(())
        } else {
            self.push(key)
        }
    }

    /// Makes this key the primary one.
    ///
    /// # Errors
    /// Fails if the key is not in the keyring.
    pub fn send_with(&mut self, id: KeyId) -> Result<(), KeyError> {
        let at = self
            .0
            .iter()
            .position(|key| key.id == id)
            .ok_or(KeyError::Unknown(id))?;
        self.0[..=at].rotate_right(1);
        Ok(())
    }

    /// Removes a key. Succeeds even if the key is not in the keyring.
    ///
    /// # Errors
    /// Fails if the key is the primary key.
    pub fn remove(&mut self, id: KeyId) -> Result<(), KeyError> {
        if self.sending().id == id {
            return Err(KeyError::Sends(id));
        }
        self.0.retain(|key| key.id != id);
        Ok(())
    }
}

/// A change to a keyring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyChange {
    /// Adds this key to the keyring, for decryption.
    Install(Key),
    /// Makes this key the primary one.
    Use(KeyId),
    /// Removes this key from the keyring.
    Remove(KeyId),
}

impl KeyChange {
    /// Applies the change to `keyring`.
    ///
    /// # Errors
    /// Fails, leaving the keyring unchanged, if the change is not allowed.
    pub fn apply(&self, keyring: &mut Keyring) -> Result<(), KeyError> {
        match self {
            Self::Install(key) => keyring.install(key.clone()),
            Self::Use(id) => keyring.send_with(*id),
            Self::Remove(id) => keyring.remove(*id),
        }
    }

    /// Returns true if a keyring with these key ids (primary first) already reflects this change.
    pub fn is_done(&self, keys: &[KeyId]) -> bool {
        match self {
            Self::Install(key) => keys.contains(&key.id()),
            Self::Use(id) => keys.first() == Some(id),
            Self::Remove(id) => !keys.contains(id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> Key {
        Key::new(Zeroizing::new([number; 32]))
    }

    #[test]
    fn keyring_round_trips_through_text() {
        let text = format!(
            "# the new one\n\n{}\r\n {} \n",
            *key(1).to_text(),
            *key(2).to_text()
        );

        let keyring = Keyring::parse(&text).unwrap();

        assert_eq!(
            keyring.ids().collect::<Vec<_>>(),
            [key(1).id(), key(2).id()]
        );
        assert_eq!(
            keyring.get(key(2).id()).unwrap().to_bytes(),
            &[2; Key::LEN],
            "the raw key bytes are preserved"
        );
        assert_eq!(Keyring::parse(&keyring.to_text()), Ok(keyring));
    }

    #[test]
    fn rejects_empty_keyring_and_repeated_key() {
        let one = key(1).to_text();

        assert_eq!(Keyring::parse("#\n"), Err(KeyError::Empty));
        assert_eq!(
            Keyring::parse(&format!("{}\n{}", *one, *one)),
            Err(KeyError::Twice(key(1).id()))
        );
    }

    #[test]
    fn parse_error_names_line_without_revealing_keys() {
        let one = key(1).to_text();
        let short = &one[..40];

        for wrong in [short, "two words", &format!("{}=", *one)] {
            let error = Keyring::parse(&format!("{}\n{wrong}\n", *one)).unwrap_err();
            assert_eq!(error, KeyError::Line(2), "{wrong}");
            assert!(!error.to_string().contains(wrong), "{error}");
        }
    }

    #[test]
    fn rejects_keyring_with_nine_keys() {
        let nine: String = (0..9)
            .map(|number| format!("{}\n", *key(number).to_text()))
            .collect();

        assert_eq!(Keyring::parse(&nine), Err(KeyError::TooMany));
    }

    #[test]
    fn debug_output_shows_only_key_ids() {
        let shown = format!("{:?}", Keyring::single(key(1)));

        assert_eq!(shown, format!("Keyring([key {}])", key(1).id()));
    }

    #[test]
    fn installs_promotes_and_removes_keys() {
        let mut keyring = Keyring::single(key(1));
        let ids = |keyring: &Keyring| keyring.ids().collect::<Vec<_>>();

        // Installing a key twice changes nothing.
        keyring.install(key(2)).unwrap();
        keyring.install(key(3)).unwrap();
        keyring.install(key(1)).unwrap();
        assert_eq!(ids(&keyring), [key(1).id(), key(2).id(), key(3).id()]);

        // The key that is used for sending moves to the front.
        keyring.send_with(key(3).id()).unwrap();
        assert_eq!(ids(&keyring), [key(3).id(), key(1).id(), key(2).id()]);

        // An unknown key cannot be promoted, and the sending key cannot be removed.
        assert_eq!(
            keyring.send_with(key(4).id()),
            Err(KeyError::Unknown(key(4).id()))
        );
        assert_eq!(
            keyring.remove(key(3).id()),
            Err(KeyError::Sends(key(3).id()))
        );

        // Removing a key twice is not an error.
        keyring.remove(key(1).id()).unwrap();
        keyring.remove(key(1).id()).unwrap();
        assert_eq!(ids(&keyring), [key(3).id(), key(2).id()]);
    }

    #[test]
    fn key_id_is_eight_hexadecimal_digits() {
        assert_eq!("00ff10ab".parse(), Ok(KeyId([0, 255, 16, 171])));
        assert_eq!(KeyId([0, 255, 16, 171]).to_string(), "00ff10ab");
        assert_eq!(
            KeyId::from_bytes([0, 255, 16, 171]).to_bytes(),
            [0, 255, 16, 171]
        );

        for wrong in ["", "00ff10a", "+0ff10ab", "00ff10abc", "00ff10ag"] {
            assert_eq!(wrong.parse::<KeyId>(), Err(KeyError::NoId), "{wrong}");
        }
    }

    #[test]
    fn key_change_is_done_only_after_it_is_applied() {
        let mut keyring = Keyring::single(key(1));
        for change in [
            KeyChange::Install(key(2)),
            KeyChange::Use(key(2).id()),
            KeyChange::Remove(key(1).id()),
        ] {
            let is_done = |keyring: &Keyring| change.is_done(&keyring.ids().collect::<Vec<_>>());
            assert!(!is_done(&keyring), "{change:?}");

            change.apply(&mut keyring).unwrap();
            assert!(is_done(&keyring), "{change:?}");
        }
    }
}
