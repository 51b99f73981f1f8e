//! Handles `GET /ui`, which serves the live status page as one self-contained HTML file.

use axum::{
    http::{
        HeaderName, HeaderValue,
        header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
    },
    response::IntoResponse,
};

/// The scripts share one scope, and each uses only those before it.
const PAGE: &str = concat!(
    include_str!("ui/head.html"),
    "<style>\n",
    include_str!("ui/style.css"),
    "</style>\n",
    include_str!("ui/body.html"),
    "<script type=\"module\">\n",
    include_str!("ui/dom.js"),
    include_str!("ui/format.js"),
    include_str!("ui/filters.js"),
    include_str!("ui/client.js"),
    include_str!("ui/overview.js"),
    include_str!("ui/seats.js"),
    include_str!("ui/hosts.js"),
    include_str!("ui/agent.js"),
    include_str!("ui/main.js"),
    "</script>\n</body>\n</html>\n",
);

pub(crate) async fn get() -> impl IntoResponse {
    let headers: [(HeaderName, HeaderValue); 4] = [
        (
            CONTENT_TYPE,
            HeaderValue::from_static("text/html; charset=utf-8"),
        ),
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (
            CONTENT_SECURITY_POLICY,
            HeaderValue::from_static(
                "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                 connect-src 'self'; img-src data:; frame-ancestors 'none'; form-action 'none'; \
                 base-uri 'none'",
            ),
        ),
    ];
    (headers, PAGE)
}
