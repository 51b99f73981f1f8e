//! Limits the total size of large responses that clients have not read yet, so that slow readers cannot exhaust memory.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
};

use axum::{
    body::{Body, HttpBody as _},
    http::{HeaderValue, StatusCode, header::CONTENT_LENGTH},
    response::{IntoResponse as _, Response},
};
use chronik_os::quota::{Quota, QuotaReservation};
use http_body_util::BodyExt as _;
use tokio::sync::watch;

use super::problem::Problem;
use crate::http::limits::MAX_QUOTA_EXEMPT_BYTES;

/// The reservation for one body. The responses that share the body carry it as an extension, and so count once.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedCharge(watch::Sender<Weak<QuotaReservation>>);

impl SharedCharge {
    /// Returns the reservation that another response holds, or a new one if `quota` has room.
    fn reserve(&self, quota: &Arc<Quota>, amount: usize) -> Option<Arc<QuotaReservation>> {
        if let Some(held) = self.0.borrow().upgrade() {
            return Some(held);
        }

        // A quota is kept per source address; all clients are charged to the same one.
        let source = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let reservation = Arc::new(quota.reserve(source, amount).ok()?);
        self.0.send_replace(Arc::downgrade(&reservation));
        Some(reservation)
    }
}

/// Limits the memory held by large responses that clients have not finished reading. The size of a large response
/// counts against `quota`, which all clients share, until its body is dropped. If the quota is exhausted, returns a 503
/// response instead.
pub(crate) fn charge_quota(mut response: Response, quota: &Arc<Quota>) -> Response {
    // A stream, such as the events or a backup, has no known length and is not counted.
    let Some(length) = response.body().size_hint().exact() else {
        return response;
    };
    if length <= MAX_QUOTA_EXEMPT_BYTES {
        return response;
    }

    let charge = response.extensions_mut().remove::<SharedCharge>();
    let amount = usize::try_from(length).unwrap_or(usize::MAX);
    let Some(reservation) = charge.unwrap_or_default().reserve(quota, amount) else {
        let detail = "too many large responses are waiting to be read by clients; \
                      retry, or request fewer members with `?status=` or `?tag=`";
        return Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).into_response();
    };

    let (mut parts, body) = response.into_parts();
    parts
        .headers
        .entry(CONTENT_LENGTH)
        .or_insert(HeaderValue::from(length));
    let counted = body.map_frame(move |frame| {
        // Capture the reservation, so that it is released when the body is dropped.
        let _reservation = &reservation;
        frame
    });
    Response::from_parts(parts, Body::new(counted))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;
    use bytes::Bytes;

    use super::*;
    use crate::http::response::{IndexedResponse, shared_body::SharedBody};

    #[test]
    fn responses_that_share_a_body_count_once() {
        const SIZE: usize = 100_000;
        let quota = Quota::new("test", SIZE, SIZE);
        let new_body = || SharedBody::from(Bytes::from(vec![0; SIZE]));
        let respond = |body| {
            let response = IndexedResponse::with_content_etag(1, body);
            charge_quota(response.to_response(&HeaderMap::new()), &quota)
        };

        let shared = new_body();
        let unread = [respond(shared.clone()), respond(shared.clone())];
        assert_eq!(unread.each_ref().map(Response::status), [StatusCode::OK; 2]);
        assert_eq!(quota.usage().used, SIZE);
        assert_eq!(
            respond(new_body()).status(),
            StatusCode::SERVICE_UNAVAILABLE
        );

        drop(unread);
        assert_eq!(quota.usage().used, 0);
    }
}
