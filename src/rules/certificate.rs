//! Decides when a certificate is renewed, when its expiry is reported, and when a peer port switches to TLS.
//! Times are in seconds since the Unix epoch.

const DAY: u64 = 86_400;

/// The time in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: u64,
    pub not_after: u64,
}

/// When a certificate ends, and when to warn of that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    pub warn_at: u64,
    pub at: u64,
}

impl Validity {
    pub fn contains(self, now: u64) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }

    /// Returns the validity of a certificate from this CA. It begins with the CA's, so that a host whose clock is behind
    /// the issuer's accepts it. There is none if the clock is clearly wrong or the CA has expired.
    pub fn for_issue(self, now: u64, lifetime: Option<u64>) -> Option<Self> {
        if !self.contains(now) {
            return None;
        }

        let end = lifetime.map_or(u64::MAX, |lifetime| now.saturating_add(lifetime));
        Some(Self {
            not_before: self.not_before,
            not_after: end.min(self.not_after),
        })
    }

    /// Returns true once a new certificate from `ca` would last a third of `lifetime` longer, or to the CA's end. The
    /// other two thirds are the tolerance for clock skew and failed renewals.
    pub fn is_renewal_due(self, ca: Self, now: u64, lifetime: u64) -> bool {
        self.not_after < ca.not_after && self.not_after.saturating_sub(now) <= lifetime / 3 * 2
    }

    /// `lifetime` is given for a certificate that is renewed automatically. Other issuers usually renew with a third
    /// of the time left, and a long-lived CA takes months to replace.
    pub fn expiry(self, lifetime: Option<u64>) -> Expiry {
        let total = self.not_after.saturating_sub(self.not_before);
        let notice = match lifetime {
            Some(lifetime) => lifetime / 2,
            None => (total / 20).clamp(30 * DAY, 180 * DAY).min(total / 4),
        };

        Expiry {
            warn_at: self.not_after.saturating_sub(notice),
            at: self.not_after,
        }
    }
}

/// Why a member that is starting keeps its plain peer port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlainPeerCause {
    /// `--tls-allow-plain`.
    Allowed,
    /// Only running voters can change the member's URL.
    NoQuorum,
    /// In most etcd versions, a new URL marks a learner as a voter.
    Learner,
    /// This member could no longer connect to it.
    Unprepared(String),
}

/// Checks that a member's peer URL may switch to TLS. `others` has each other member's name and whether it serves TLS.
pub fn check_peer_switch(
    is_learner: bool,
    others: &[(String, bool)],
) -> Result<(), PlainPeerCause> {
    if let Some((name, _)) = others.iter().find(|(_, serves_tls)| !serves_tls) {
        return Err(PlainPeerCause::Unprepared(name.clone()));
    }
    if is_learner {
        return Err(PlainPeerCause::Learner);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CA: Validity = Validity {
        not_before: DAY,
        not_after: 100 * DAY,
    };

    #[test]
    fn renewed_certificate_suits_clocks_four_days_apart_and_never_warns() {
        let mut own = CA.for_issue(10 * DAY, Some(7 * DAY)).unwrap();
        for now in (10 * DAY..90 * DAY).step_by(3_600) {
            assert!(own.contains(now - 4 * DAY) && own.contains(now + 4 * DAY));
            assert!(now < own.expiry(Some(7 * DAY)).warn_at);
            if own.is_renewal_due(CA, now, 7 * DAY) {
                own = CA.for_issue(now, Some(7 * DAY)).unwrap();
            }
        }
    }

    #[test]
    fn nothing_is_issued_beyond_the_ca() {
        assert_eq!(
            [0, 100 * DAY].map(|now| CA.for_issue(now, None)),
            [None, None]
        );
        assert_eq!(CA.for_issue(99 * DAY, Some(7 * DAY)), Some(CA));
        assert!(!CA.is_renewal_due(CA, 99 * DAY, 7 * DAY));
    }

    #[test]
    fn notice_grows_with_the_lifetime() {
        for (days, notice) in [(4, 1), (88, 22), (365, 30), (3_650, 180)] {
            let expiry = Validity {
                not_before: 0,
                not_after: days * DAY,
            }
            .expiry(None);
            assert_eq!(expiry.at - expiry.warn_at, notice * DAY);
        }
    }
}
