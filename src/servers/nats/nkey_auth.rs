//! Implements the nkey user with which the agent authenticates to the local NATS server. The server's configuration
//! lists the public key.

use chronik_core::signing::NodeKey;
use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use ed25519_dalek::{Signer as _, SigningKey};

/// The prefix byte of a user's public nkey, which makes the encoded key begin with `U`.
const PREFIX: u8 = 20 << 3;

/// A NATS user, identified by an nkey (an Ed25519 key pair).
pub(super) struct User(SigningKey);

impl User {
    /// Derives the key pair of the agent's NATS user from the agent's node key. The node key is not used directly,
    /// because at login the NATS server chooses the data to sign, and could use that to obtain a forged message from
    /// the agent.
    pub(super) fn derive_from(key: &NodeKey) -> Self {
        Self(SigningKey::from_bytes(&key.derive("nats")))
    }

    /// Returns the public key in the nkey text format.
    pub(super) fn name(&self) -> String {
        let mut bytes = vec![PREFIX];
        bytes.extend(self.0.verifying_key().as_bytes());
        let checksum = crc16(&bytes);
        bytes.extend(checksum.to_le_bytes());
        BASE32_NOPAD.encode(&bytes)
    }

    /// Signs the nonce that the server sends for a new connection.
    pub(super) fn sign(&self, nonce: &str) -> String {
        BASE64URL_NOPAD.encode(&self.0.sign(nonce.as_bytes()).to_bytes())
    }
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "User({})", self.name())
    }
}

/// Computes the checksum that nkeys use, CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    const POLYNOMIAL: u16 = 0x1021;

    let mut crc: u16 = 0;
    for byte in bytes {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            let overflows = crc & 0x8000 != 0;
            crc <<= 1;
            if overflows {
                crc ^= POLYNOMIAL;
            }
        }
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_key_uses_nkey_format_and_checksum() {
        // The standard check value from the CRC catalogue.
        assert_eq!(crc16(b"123456789"), 0x31c3);
        let name = User(SigningKey::from_bytes(&[7; 32])).name();
        assert!(name.starts_with('U') && name.len() == 56, "{name}");
    }
}
