//! Takes the place of `x509` in a build without TLS.

use zeroize::Zeroizing;

use super::certificate::{Certificate, Request};

fn unsupported<T>() -> Result<T, String> {
    Err("this build has no TLS: build it with --features tls".to_owned())
}

pub(crate) fn parse(_: &[u8]) -> Result<Certificate, String> {
    unsupported()
}

pub(super) fn is_signed_by(_: &Certificate, _: &Certificate) -> bool {
    false
}

pub(super) fn generate_key() -> Result<Zeroizing<Vec<u8>>, String> {
    unsupported()
}

pub(super) fn public_key(_: &[u8]) -> Result<Vec<u8>, String> {
    unsupported()
}

pub(super) fn sign(
    _: &Request<'_>,
    _: Option<(&Certificate, &[u8])>,
) -> Result<Certificate, String> {
    unsupported()
}
