//! Defines packet ids, which are unique across all processes and serve as encryption nonces.

use chacha20poly1305::XNonce;

/// Length of a boot id, in bytes.
pub(super) const BOOT_ID_LEN: usize = 16;
/// Length of a packet number, in bytes.
pub(super) const NUMBER_LEN: usize = 6;
/// The highest packet number.
pub(super) const MAX_NUMBER: u64 = (1 << (8 * NUMBER_LEN)) - 1;

/// A random id for one run of an agent process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct BootId(pub(super) [u8; BOOT_ID_LEN]);

/// Identifies one packet: the sender's boot id and that sender's packet number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PacketId {
    pub(super) boot: BootId,
    pub(super) number: u64,
}

impl PacketId {
    /// Length on the wire, in bytes.
    pub(super) const LEN: usize = BOOT_ID_LEN + NUMBER_LEN;

    pub(super) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..BOOT_ID_LEN].copy_from_slice(&self.boot.0);
        bytes[BOOT_ID_LEN..].copy_from_slice(&self.number.to_be_bytes()[8 - NUMBER_LEN..]);
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8; Self::LEN]) -> Self {
        let mut boot = [0; BOOT_ID_LEN];
        boot.copy_from_slice(&bytes[..BOOT_ID_LEN]);

        let mut number = [0; 8];
        number[8 - NUMBER_LEN..].copy_from_slice(&bytes[BOOT_ID_LEN..]);

        Self {
            boot: BootId(boot),
            number: u64::from_be_bytes(number),
        }
    }

    /// Returns the packet's encryption nonce, which is unique because the packet id is.
    pub(super) fn nonce(self) -> XNonce {
        let mut nonce = XNonce::default();
        nonce[..BOOT_ID_LEN].copy_from_slice(&self.boot.0);
        nonce[BOOT_ID_LEN..].copy_from_slice(&self.number.to_be_bytes());
        nonce
    }
}
