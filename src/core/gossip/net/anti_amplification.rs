//! Address validation, which prevents UDP amplification attacks. Without encryption, a peer can claim any address.
//! Until an address has echoed a cookie or responded over TCP, replies to it are no larger than the request and go only
//! to the request's source, except for relayed indirect probes. An attacker therefore cannot make an agent send a third
//! party more bytes than the attacker sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use bytes::Buf as _;
use sha2::{Digest as _, Sha256};

use crate::{
    gossip::swim::{
        codec::{SHORTENED_BY, get_header, put_item},
        message::MessageType,
    },
    wire::MAX_PAYLOAD,
};

/// Type tags of the two message items that validate an address: a cookie sent to the address, and its echo in reply.
/// The tags must differ from those in `rumours`.
const COOKIE: u8 = 9;
pub(crate) const ECHO: u8 = 10;
/// Cookie length in bytes. A 64-bit cookie cannot be guessed.
const COOKIE_LEN: usize = 8;
/// Number of bytes that a cookie takes in a message, whether it is being issued or sent back as proof of the address.
const ITEM_LEN: usize = 2 + 1 + COOKIE_LEN;
/// Maximum number of validated addresses to remember. An evicted address is validated again.
const MAX_VALIDATED: usize = 32_768;
/// Maximum number of cookies waiting to be echoed, and of unvalidated addresses to track.
const MAX_PENDING_ADDRS: usize = 4_096;
/// Number of messages that this node sends in full, unprompted, to an address that has never responded. After that it
/// sends only message headers, which are a twentieth of the size. The allowance covers the first minute of gossip in a
/// 100-node cluster.
const MAX_FULL_MESSAGES: u8 = 64;
/// Number of unprompted messages to an address that has never responded, after which every message carries a cookie for
/// the recipient to echo. Until then only pings carry one, because only they are sure to be answered.
const ALWAYS_COOKIE_AFTER: u8 = 4;

type Cookie = [u8; COOKIE_LEN];

/// Prevents UDP amplification attacks by limiting what is sent to an address until it is validated, that is, until it
/// has echoed a cookie or responded over TCP.
#[derive(Debug)]
pub(crate) struct AddressValidator {
    secret: u64,
    /// Number of bytes that the packet envelope adds to a message.
    envelope: usize,
    validated: BTreeSet<SocketAddr>,
    /// Cookies received from peers, to be echoed in the next message to each.
    pending_echoes: BTreeMap<SocketAddr, Cookie>,
    /// For each address that has not yet proven that it receives this node's messages, the number of messages sent to
    /// it other than replies.
    unsolicited: BTreeMap<SocketAddr, u8>,
    /// The datagram currently being answered, if any.
    budget: Option<ReplyBudget>,
    /// Number of messages truncated or suppressed since startup.
    withheld: u64,
}

/// The source of the datagram being answered, and the remaining byte budget for replies to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyBudget {
    from: SocketAddr,
    allowance: usize,
}

impl AddressValidator {
    pub(crate) fn new(secret: u64, envelope: usize) -> Self {
        Self {
            secret,
            envelope,
            validated: BTreeSet::new(),
            pending_echoes: BTreeMap::new(),
            unsolicited: BTreeMap::new(),
            budget: None,
            withheld: 0,
        }
    }

    /// Starts answering a datagram of `bytes` bytes from `from`. Replies to an address that has not been validated may
    /// total no more than that, which prevents amplification attacks.
    pub(crate) fn begin(&mut self, from: SocketAddr, bytes: usize) {
        self.budget = Some(ReplyBudget {
            from,
            allowance: bytes,
        });
    }

    /// Finishes answering the current datagram. Later messages are not replies, so its size no longer limits them.
    pub(crate) fn end(&mut self) {
        self.budget = None;
    }

    /// Temporarily lifts the rule that replies may be no larger than the datagram being answered. Returns the value to
    /// pass to `resume`.
    pub(crate) fn pause(&mut self) -> Option<ReplyBudget> {
        self.budget.take()
    }

    /// Restores the limit on the size of replies that `pause` lifted.
    pub(crate) fn resume(&mut self, budget: Option<ReplyBudget>) {
        self.budget = budget;
    }

    /// Forgets an address, which must then be validated again.
    pub(crate) fn release(&mut self, addr: SocketAddr) {
        self.validated.remove(&addr);
        self.pending_echoes.remove(&addr);
        self.unsolicited.remove(&addr);
    }

    /// Returns the number of entries about addresses.
    pub(crate) fn stored_entries(&self) -> usize {
        self.validated.len() + self.pending_echoes.len() + self.unsolicited.len()
    }

    /// Marks an address as validated.
    pub(crate) fn mark_validated(&mut self, addr: SocketAddr) {
        if self.validated.len() >= MAX_VALIDATED && !self.validated.contains(&addr) {
            self.validated.pop_first();
        }
        self.validated.insert(addr);
        self.unsolicited.remove(&addr);
    }

    /// Returns true if an address has been validated.
    pub(crate) fn is_validated(&self, addr: SocketAddr) -> bool {
        self.validated.contains(&addr)
    }

    /// Returns true if a cookie from `addr` is waiting to be echoed.
    pub(crate) fn has_pending_echo(&self, addr: SocketAddr) -> bool {
        self.pending_echoes.contains_key(&addr)
    }

    /// Handles an address validation item from the node at `addr`. A cookie is stored, to be echoed back. A correct
    /// echo of this node's own cookie validates `addr`. Other items are ignored.
    pub(crate) fn handle_item(&mut self, addr: SocketAddr, item: &[u8]) {
        let Some((&tag, bytes)) = item.split_first() else {
            return;
        };
        let Ok(cookie) = Cookie::try_from(bytes) else {
            return;
        };

        if tag == COOKIE {
            let has_room = self.pending_echoes.len() < MAX_PENDING_ADDRS
                || self.pending_echoes.contains_key(&addr);
            if has_room {
                self.pending_echoes.insert(addr, cookie);
            }
        } else if tag == ECHO && cookie == self.cookie(addr) {
            self.mark_validated(addr);
        }
    }

    /// Returns the size of the datagram that carries a message of this length.
    fn cost(&self, length: usize) -> usize {
        (length + self.envelope).saturating_sub(SHORTENED_BY)
    }

    fn cookie(&self, addr: SocketAddr) -> Cookie {
        let digest = Sha256::new_with_prefix(self.secret.to_be_bytes())
            .chain_update(addr.to_string())
            .finalize();
        digest.first_chunk().copied().unwrap_or_default()
    }

    /// Returns the bytes that may be sent to `to` without risking a UDP amplification attack: the whole message, only
    /// its header, or `None` for nothing. Appends an address validation cookie, and the echo of the recipient's cookie,
    /// if they are needed and fit.
    pub(crate) fn limit(&mut self, to: SocketAddr, message: &[u8]) -> Option<Vec<u8>> {
        if self.is_validated(to) {
            let mut whole = copy_with_update_list(message);
            self.append_echo(to, &mut whole, usize::MAX);
            return Some(whole);
        }

        // There is a budget only while a received datagram is being answered.
        let mut fitted = match self.budget {
            Some(budget) => self.limit_reply(budget, to, message)?,
            None => self.limit_unsolicited(to, message),
        };

        let allowance = self.budget.map_or(usize::MAX, |budget| budget.allowance);
        self.append_echo(to, &mut fitted, allowance);

        // Pings always carry a cookie, because they get a reply that can echo it. Other messages carry one only after
        // several have been sent to the address without validating it.
        let unsolicited = self.unsolicited.get(&to).copied().unwrap_or(0);
        let needs_cookie = is_ping(message) || unsolicited > ALWAYS_COOKIE_AFTER;
        if needs_cookie && self.has_room_for_item(&fitted, allowance) {
            put_cookie_item(COOKIE, self.cookie(to), &mut fitted);
        }

        let cost = self.cost(fitted.len());
        if let Some(budget) = &mut self.budget {
            budget.allowance = budget.allowance.saturating_sub(cost);
        }
        Some(fitted)
    }

    /// Appends the echo of the cookie that `to` has sent, if one is waiting and fits.
    fn append_echo(&mut self, to: SocketAddr, message: &mut Vec<u8>, allowance: usize) {
        let Some(&cookie) = self.pending_echoes.get(&to) else {
            return;
        };

        if self.has_room_for_item(message, allowance) {
            put_cookie_item(ECHO, cookie, message);
            self.pending_echoes.remove(&to);
        }
    }

    /// Returns true if `message` and a cookie or an echo fit in one datagram of at most `allowance` bytes.
    fn has_room_for_item(&self, message: &[u8], allowance: usize) -> bool {
        let length = message.len() + ITEM_LEN;
        length <= MAX_PAYLOAD && self.cost(length) <= allowance
    }

    /// Returns as much of a reply to an unvalidated address as the budget allows: all of it, its header, or nothing.
    fn limit_reply(
        &mut self,
        budget: ReplyBudget,
        to: SocketAddr,
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let is_recipient_allowed = to == budget.from || is_relayed(message);
        if !is_recipient_allowed {
            self.withheld += 1;
            return None;
        }

        let whole = copy_with_update_list(message);
        if self.cost(whole.len()) <= budget.allowance {
            return Some(whole);
        }

        self.withheld += 1;
        strip_to_header(message).filter(|header| self.cost(header.len()) <= budget.allowance)
    }

    /// Counts an unprompted message to an unvalidated address. Returns it whole, or after too many only its header.
    fn limit_unsolicited(&mut self, to: SocketAddr, message: &[u8]) -> Vec<u8> {
        if self.unsolicited.len() >= MAX_PENDING_ADDRS && !self.unsolicited.contains_key(&to) {
            self.unsolicited.pop_first();
        }

        let sent = self.unsolicited.entry(to).or_default();
        *sent = sent.saturating_add(1);
        if *sent <= MAX_FULL_MESSAGES {
            return copy_with_update_list(message);
        }

        self.withheld += 1;
        strip_to_header(message).unwrap_or_else(|| copy_with_update_list(message))
    }

    /// Returns the number of messages truncated or suppressed since startup.
    pub(crate) fn withheld(&self) -> u64 {
        self.withheld
    }
}

/// Returns true if a piggybacked item is an address validation cookie or its echo.
pub(crate) fn is_echo_or_cookie(item: &[u8]) -> bool {
    matches!(item, [COOKIE | ECHO, ..])
}

/// Appends a cookie or an echo, according to `tag`, to a message.
fn put_cookie_item(tag: u8, cookie: Cookie, message: &mut Vec<u8>) {
    put_item(&[&[tag][..], &cookie].concat(), message);
}

/// Copies a message, adding an empty update list if it has none, so that items can be appended.
fn copy_with_update_list(message: &[u8]) -> Vec<u8> {
    let ends_with_header = strip_to_header(message).is_none_or(|bare| bare.len() > message.len());
    if ends_with_header {
        [message, &[0, 0]].concat()
    } else {
        message.to_vec()
    }
}

/// Returns true if the message is a ping or ack that this node relays as part of an indirect probe. Unlike other
/// replies, these have to go to a third node instead of back to the sender.
fn is_relayed(mut message: &[u8]) -> bool {
    let header = get_header(&mut message);
    header.is_ok_and(|header| {
        matches!(
            header.message,
            MessageType::IndirectPing { .. } | MessageType::ForwardedAck { .. }
        )
    })
}

fn is_ping(mut message: &[u8]) -> bool {
    let header = get_header(&mut message);
    header.is_ok_and(|header| matches!(header.message, MessageType::Ping(_)))
}

/// Returns a message's header followed by an empty update list.
fn strip_to_header(message: &[u8]) -> Option<Vec<u8>> {
    let mut rest = message;
    get_header(&mut rest).ok()?;
    let head = &message[..message.len() - rest.remaining()];
    Some([head, &[0, 0]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        encoding::packet::SwimPacket,
        fixture::peer,
        swim::{codec::put_header, message::SwimHeader},
    };

    const ENVELOPE: usize = 40;
    /// Number of bytes by which a datagram is longer than its message.
    const OVERHEAD: usize = ENVELOPE - SHORTENED_BY;

    fn padded_ping(padding: usize) -> Vec<u8> {
        let header = SwimHeader {
            src: peer(1),
            src_incarnation: 0,
            dst: peer(2),
            message: MessageType::Ping(1),
        };
        let mut bytes = Vec::new();
        put_header(&header, &mut bytes);
        bytes.extend([0, 0]);
        if padding > 0 {
            put_item(&vec![77; padding], &mut bytes);
        }
        bytes
    }

    fn items(message: &[u8]) -> Vec<Vec<u8>> {
        SwimPacket::decode(message)
            .unwrap()
            .items()
            .map(<[u8]>::to_vec)
            .collect()
    }

    #[test]
    fn reply_is_no_larger_than_request() {
        let to = peer(2).addr();

        for received in 0..400 {
            for padding in [0, 30, 300] {
                let mut validator = AddressValidator::new(1, ENVELOPE);

                // A request of `received` bytes arrives from an unvalidated address. `limit` cuts the reply to what may
                // be sent, which may be nothing.
                validator.begin(to, received);

                let sent = validator
                    .limit(to, &padded_ping(padding))
                    .map_or(0, |fitted| fitted.len() + OVERHEAD);
                assert!(sent <= received, "{sent} for {received}");
            }
        }
    }

    #[test]
    fn reply_goes_only_to_source_of_request_and_uses_up_its_budget() {
        let cookie_secret = 1;
        let mut validator = AddressValidator::new(cookie_secret, ENVELOPE);
        let to = peer(2).addr();
        let other_source = peer(3).addr();

        // While a request of 1,200 bytes from another address is being answered, nothing may be sent to `to`.
        validator.begin(other_source, 1_200);

        assert_eq!(
            validator.limit(to, &padded_ping(0)),
            None,
            "the destination is not the request's source"
        );

        // This request is exactly as large as one reply with its cookie.
        validator.begin(to, padded_ping(0).len() + OVERHEAD + ITEM_LEN);
        assert!(validator.limit(to, &padded_ping(0)).is_some());
        assert_eq!(
            validator.limit(to, &padded_ping(0)),
            None,
            "the first reply used up the budget"
        );
    }

    /// `limit` cuts a reply to the size of the request given to `begin`, until the requester has proven its address.
    #[test]
    fn echoed_cookie_lifts_amplification_limits() {
        let local_secret = 1;
        let remote_secret = 2;
        let mut local = AddressValidator::new(local_secret, ENVELOPE);
        let mut remote = AddressValidator::new(remote_secret, ENVELOPE);
        let [local_addr, remote_addr, impostor_addr] = [1, 2, 3].map(|host| peer(host).addr());
        let small_message = padded_ping(0);
        let large_message = padded_ping(300);

        let receive = |receiver: &mut AddressValidator, from, message: &[u8]| {
            for cookie_or_echo in items(message) {
                receiver.handle_item(from, &cookie_or_echo);
            }
        };

        // `limit` also appends a cookie to the first message, and its echo to the reply.
        let with_cookie = local.limit(remote_addr, &small_message).unwrap();
        receive(&mut remote, local_addr, &with_cookie);
        remote.begin(local_addr, with_cookie.len() + OVERHEAD);
        let with_echo = remote.limit(local_addr, &small_message).unwrap();
        assert!(with_echo.len() <= with_cookie.len());

        // The echo proves nothing if it comes from another address.
        receive(&mut local, impostor_addr, &with_echo);
        assert!(!local.is_validated(impostor_addr));
        let empty_request_len = 0;
        local.begin(remote_addr, empty_request_len);
        assert_eq!(local.limit(remote_addr, &large_message), None);

        // From the right address it does, and even an empty request gets a full reply.
        receive(&mut local, remote_addr, &with_echo);
        assert!(local.is_validated(remote_addr));
        local.begin(remote_addr, empty_request_len);
        assert_eq!(
            local.limit(remote_addr, &large_message).unwrap(),
            large_message
        );
    }

    #[test]
    fn unvalidated_address_eventually_gets_only_headers() {
        let mut validator = AddressValidator::new(1, ENVELOPE);
        let to = peer(2).addr();

        let lengths: Vec<_> = (0..=MAX_FULL_MESSAGES)
            .map(|_| validator.limit(to, &padded_ping(300)).unwrap().len())
            .collect();

        // Each message gains a cookie of `ITEM_LEN` bytes. The one beyond the limit loses its padding.
        assert_eq!(lengths[0], padded_ping(300).len() + ITEM_LEN);
        assert_eq!(
            lengths[usize::from(MAX_FULL_MESSAGES)],
            padded_ping(0).len() + ITEM_LEN
        );
        assert_eq!(validator.withheld(), 1);

        validator.mark_validated(to);
        assert_eq!(
            validator.limit(to, &padded_ping(300)).unwrap().len(),
            padded_ping(300).len()
        );
    }
}
