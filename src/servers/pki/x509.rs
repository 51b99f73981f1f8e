//! Reads, checks and signs certificates with rcgen and x509-parser. Keys are in DER.

use std::net::IpAddr;

use chronik_rules::certificate::Validity;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};
use zeroize::Zeroizing;

use super::certificate::{Certificate, Request, Usage, system_time};

fn name_as_text(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::DNSName(name) = *name {
        return Some(name.to_owned());
    }

    let GeneralName::IPAddress(bytes) = *name else {
        return None;
    };
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(v4).to_string());
    }
    let v6 = <[u8; 16]>::try_from(bytes).ok()?;
    Some(IpAddr::from(v6).to_string())
}

/// Extracts the fields that the agent uses from a DER certificate. No signature is verified: `is_self_signed` only
/// compares the subject with the issuer.
pub(crate) fn parse(der: &[u8]) -> Result<Certificate, String> {
    let (_, parsed) = parse_x509_certificate(der)
        .map_err(|error| format!("a certificate is invalid ({error})"))?;

    // A time before 1970 becomes 0.
    let validity = Validity {
        not_before: parsed
            .validity
            .not_before
            .timestamp()
            .try_into()
            .unwrap_or(0),
        not_after: parsed
            .validity
            .not_after
            .timestamp()
            .try_into()
            .unwrap_or(0),
    };

    // An invalid extension counts as absent.
    let alternative_names = parsed.subject_alternative_name().ok().flatten();
    let key_usage = parsed.key_usage().ok().flatten();
    let basic_constraints = parsed.basic_constraints().ok().flatten();
    let name_constraints = parsed.name_constraints().ok().flatten();

    let names = alternative_names
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(name_as_text)
        .collect();
    let may_sign_certificates = key_usage.is_none_or(|usage| usage.value.key_cert_sign());
    // A CA with a path length of 0 cannot sign another CA, which a rotation requires.
    let can_delegate = basic_constraints
        .is_some_and(|constraints| constraints.value.path_len_constraint != Some(0));

    Ok(Certificate {
        names,
        der: der.to_vec(),
        public_key: parsed.public_key().subject_public_key.data.to_vec(),
        subject: parsed.subject.to_string(),
        validity,
        is_self_signed: parsed.subject == parsed.issuer,
        is_ca: parsed.is_ca() && may_sign_certificates,
        can_delegate,
        has_name_constraints: name_constraints.is_some(),
    })
}

pub(super) fn is_signed_by(certificate: &Certificate, issuer: &Certificate) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(&certificate.der) else {
        return false;
    };
    let Ok((_, issuer)) = parse_x509_certificate(&issuer.der) else {
        return false;
    };

    certificate.issuer.as_raw() == issuer.subject.as_raw()
        && certificate
            .verify_signature(Some(issuer.public_key()))
            .is_ok()
}

/// Generates an ECDSA P-256 key in PKCS #8.
pub(super) fn generate_key() -> Result<Zeroizing<Vec<u8>>, String> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(|error| format!("cannot generate a key: {error}"))?;
    Ok(Zeroizing::new(key).serialize_der().into())
}

pub(super) fn public_key(key: &[u8]) -> Result<Vec<u8>, String> {
    Ok(key_pair(key)?.public_key_raw().to_vec())
}

/// Signs with the issuer's certificate and key, or else with the subject's own key.
pub(super) fn sign(
    request: &Request<'_>,
    issuer: Option<(&Certificate, &[u8])>,
) -> Result<Certificate, String> {
    let failed = |error: rcgen::Error| format!("cannot issue a certificate: {error}");

    let mut params = CertificateParams::new(request.names).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, request.common_name);
    params.not_before = system_time(request.validity.not_before).into();
    params.not_after = system_time(request.validity.not_after).into();
    // The default is derived from the key, which a renewal keeps.
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    params.use_authority_key_identifier_extension = true;

    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.is_ca = IsCa::ExplicitNoCa;
    match request.usage {
        Usage::Ca => {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
                .key_usages
                .extend([KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]);
        }
        Usage::Host => params.extended_key_usages = vec![ServerAuth, ClientAuth],
        Usage::Client => params.extended_key_usages = vec![ClientAuth],
    }

    let key = key_pair(request.key)?;
    let signed = match issuer {
        Some((ca, ca_key)) => {
            let ca_key = key_pair(ca_key)?;
            let ca_der = ca.der.as_slice().into();
            let issuer = Issuer::from_ca_cert_der(&ca_der, &*ca_key).map_err(failed)?;
            params.signed_by(&*key, &issuer)
        }
        None => params.self_signed(&*key),
    };
    parse(signed.map_err(failed)?.der())
}

fn key_pair(key: &[u8]) -> Result<Zeroizing<KeyPair>, String> {
    let unusable = |error| {
        format!("the key is unusable ({error}): use ECDSA, Ed25519, or RSA with 2048 bits or more")
    };
    KeyPair::try_from(key).map(Zeroizing::new).map_err(unusable)
}
