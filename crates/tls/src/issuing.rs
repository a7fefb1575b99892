//! A small certificate authority for trials and small installations.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::explain::TlsError;

/// The name of every authority. It is fixed, so that the key alone is enough to issue more certificates.
const AUTHORITY_NAME: &str = "RaftMQ CA";
const DAY: Duration = Duration::from_secs(24 * 3600);
const AUTHORITY_DAYS: u32 = 30 * 365;

/// The algorithm of a new key.
#[derive(Clone, Copy, Debug)]
pub enum KeyType {
    /// ECDSA with the curve P-256, which every client supports.
    EcdsaP256,
    /// Its signatures have a fixed length, so simulated runs are repeatable.
    Ed25519,
}

/// A certificate and its private key in PEM format.
pub struct PemPair {
    pub certificate: String,
    pub key: String,
}

/// The content of a new certificate.
#[derive(Clone, Copy, Debug)]
pub struct CertificateRequest<'a> {
    pub name: &'a str,
    /// The host names and IP addresses of a node. A certificate without any is for a client.
    pub hosts: &'a [String],
    pub now_ms: i64,
    pub days: u32,
}

/// A certificate authority, which signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority, and returns it with its own certificate and key.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn create(key_type: KeyType, now_ms: i64) -> Result<(Self, PemPair), TlsError> {
        let algorithm = match key_type {
            KeyType::EcdsaP256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            KeyType::Ed25519 => &rcgen::PKCS_ED25519,
        };
        let (key, params) = (KeyPair::generate_for(algorithm).map_err(failed)?, authority_params(now_ms));
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        let pair = PemPair { certificate, key: key.serialize_pem() };
        Ok((Self { issuer: Issuer::new(params, key) }, pair))
    }

    /// Returns the authority that [`create`](Self::create) made with this key.
    ///
    /// # Errors
    /// The text is not a private key.
    pub fn from_key(pem: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(pem)
            .map_err(|error| TlsError(format!("this is not the key of a CA: {error}")))?;
        Ok(Self { issuer: Issuer::new(authority_params(0), key) })
    }

    /// Returns true if `pem` has this authority's name and public key, so that it verifies the certificates that this one issues.
    pub fn has_certificate(&self, pem: &str) -> bool {
        let parts = [AUTHORITY_NAME.as_bytes(), self.issuer.key().public_key_raw()];
        let has_parts = |der: CertificateDer<'_>| {
            parts.iter().all(|part| der.windows(part.len()).any(|window| window == *part))
        };
        CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().any(has_parts)
    }

    /// Creates a key and its certificate.
    ///
    /// # Errors
    /// A host is not a valid name.
    pub fn issue(&self, request: CertificateRequest<'_>) -> Result<PemPair, TlsError> {
        let CertificateRequest { name, hosts, now_ms, days } = request;
        let mut params = with_validity(CertificateParams::new(hosts).map_err(failed)?, name, now_ms, days);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend((!hosts.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        params.use_authority_key_identifier_extension = true;
        // A serial number from the key, which is the default, would be a byte longer for some keys than for others.
        params.serial_number =
            Some(now_ms.unsigned_abs().wrapping_mul(1 << 16).wrapping_add(name_hash(name)).into());
        let key = KeyPair::generate_for(self.issuer.key().algorithm()).map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?.pem();
        Ok(PemPair { certificate, key: key.serialize_pem() })
    }
}

/// Creates a key, and a certificate for `localhost` that is signed with that key.
pub(crate) fn self_signed(
    now_ms: i64,
) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), TlsError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let params = CertificateParams::new(["localhost".to_owned()]).map_err(failed)?;
    let certificate = with_validity(params, "RaftMQ self-signed", now_ms, AUTHORITY_DAYS)
        .self_signed(&key)
        .map_err(failed)?;
    Ok((certificate.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into())))
}

/// Distinguishes the serial numbers of certificates that are issued in the same millisecond.
fn name_hash(name: &str) -> u64 {
    raftmq_world::hash::hash_of(name) & 0xFFFF
}

fn authority_params(now_ms: i64) -> CertificateParams {
    let mut params = with_validity(CertificateParams::default(), AUTHORITY_NAME, now_ms, AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Sets the subject and the period of validity, which begins a day early because clocks differ.
fn with_validity(mut params: CertificateParams, name: &str, now_ms: i64, days: u32) -> CertificateParams {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms.unsigned_abs());
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days.min(AUTHORITY_DAYS));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn failed(error: rcgen::Error) -> TlsError {
    TlsError(format!("the certificate cannot be created: {error}"))
}
