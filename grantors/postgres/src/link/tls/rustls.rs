//! TLS through rustls, with libpq's rules for verifying the server.

use std::error::Error as StdError;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::ID_CE_NAME_CONSTRAINTS;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::{Certificate, TbsCertificate};

use super::{read, read_pem};
use crate::link::dial::{Dial, dial};
use crate::link::settings::{SslMode, Tls};

pub(super) fn connector(tls: &Tls) -> Result<Dial, Box<dyn StdError>> {
    #[allow(
        deprecated,
        reason = "ring is not post-quantum, but an application can install another provider"
    )]
    let ring = || Arc::new(crypto::ring::default_provider());
    let provider = CryptoProvider::get_default().cloned().unwrap_or_else(ring);
    let versions = [(2, &TLS12), (3, &TLS13)].into_iter();
    let versions: Vec<_> =
        versions.filter(|it| tls.versions.contains(&it.0)).map(|it| it.1).collect();
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(tls, &provider)?));
    let mut config = match &tls.identity {
        Some((cert, key)) => {
            let chain = read_pem("sslcert", cert)?;
            let der = PrivateKeyDer::try_from(read("sslkey", key)?);
            let key = der.or_else(|_| read_pem("sslkey", key).map(|mut keys| keys.remove(0)))?;
            let key = provider.key_provider.load_private_key(key)?;
            // `with_client_auth_cert` would reject X.509 version 1, which the server accepts.
            let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
            builder.with_client_cert_resolver(Arc::new(identity))
        }
        None => builder.with_no_client_auth(),
    };
    config.enable_sni = tls.sends_sni;
    // The server requires this with `sslnegotiation=direct`.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(dial(MakeRustlsConnect::new(config)))
}

#[derive(Debug)]
struct Verifier {
    /// Verifies the chain. `None`: any certificate is accepted.
    chain: Option<Arc<WebPkiServerVerifier>>,
    /// The contents of `sslrootcert`. Empty with the system's roots.
    own_roots: Vec<CertificateDer<'static>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(tls: &Tls, provider: &Arc<CryptoProvider>) -> Result<Self, Box<dyn StdError>> {
        let own_roots = tls.roots.as_ref().map(|path| read_pem("sslrootcert", path)).transpose()?;
        let roots = match (&own_roots, tls.mode) {
            // As in libpq, a root file turns verification on in every mode.
            (Some(roots), _) => Some(roots.clone()),
            (None, SslMode::VerifyFull) => Some(rustls_native_certs::load_native_certs().certs),
            (None, _) => None,
        };
        let mut chain = None;
        if let Some(roots) = roots {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(roots);
            let crls = tls.crl.as_ref().map(|path| read_pem("sslcrl", path)).transpose()?;
            let builder =
                WebPkiServerVerifier::builder_with_provider(store.into(), provider.clone());
            let builder = builder.with_crls(crls.unwrap_or_default());
            chain = Some(builder.enforce_revocation_expiration().build()?);
        }
        Ok(Self {
            chain,
            own_roots: own_roots.unwrap_or_default(),
            checks_name: tls.mode == SslMode::VerifyFull,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Returns whether a certificate names the host in a way that libpq accepts, and webpki does not:
    ///
    /// - as its common name, unless it has an alternative name of the host's kind. PostgreSQL's manual creates such certificates;
    /// - as a DNS name, although the host is an IP address.
    fn has_legacy_name(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
    ) -> bool {
        // Name constraints are enforced only on alternative names of the right kind.
        let mut issuers = self.own_roots.iter().chain(intermediates);
        if self.own_roots.is_empty() || !issuers.all(|it| lacks(it, ID_CE_NAME_CONSTRAINTS)) {
            return false;
        }
        let Ok(cert) = parse(cert) else { return false };
        let Ok(names) = cert.get_extension::<SubjectAltName>() else { return false };
        let is_address = matches!(host, ServerName::IpAddress(_));
        let text = host.to_str();
        let mut has_own_kind = false;
        for name in names.iter().flat_map(|(_, names)| &names.0) {
            match name {
                GeneralName::DnsName(name) if is_address && name.as_str() == text => return true,
                GeneralName::DnsName(_) => has_own_kind |= !is_address,
                GeneralName::IpAddress(_) => has_own_kind |= is_address,
                _ => {}
            }
        }
        let common_name = cert.subject().iter().find(|it| it.oid == COMMON_NAME);
        let Some(common_name) = common_name.filter(|_| !has_own_kind) else { return false };
        let is_named = |name: &str| common_name.value.value().eq_ignore_ascii_case(name.as_bytes());
        // A wildcard stands for the first label of a DNS name.
        let domain = text.split_once('.').filter(|_| !is_address);
        is_named(&text) || domain.is_some_and(|(_, domain)| is_named(&format!("*.{domain}")))
    }
}

fn parse(cert: &CertificateDer<'_>) -> Result<TbsCertificate, CertificateError> {
    let cert = Certificate::from_der(cert).map_err(|_| CertificateError::BadEncoding)?;
    Ok(cert.tbs_certificate().clone())
}

fn lacks(cert: &CertificateDer<'_>, extension: ObjectIdentifier) -> bool {
    parse(cert)
        .is_ok_and(|cert| cert.extensions().into_iter().flatten().all(|it| it.extn_id != extension))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        let pinned = self.own_roots.contains(cert).then(|| parse(cert)).transpose()?;
        if let Some(pinned) = pinned.filter(|it| it.issuer() == it.subject()) {
            // A self-signed certificate that is its own root. webpki rejects it if it is marked as a CA, which is
            // OpenSSL's default.
            let validity = pinned.validity();
            if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
                return Err(CertificateError::NotValidYet.into());
            } else if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            match chain.verify_server_cert(cert, intermediates, name, ocsp, now) {
                // rustls checks the name last, so the chain is valid.
                Err(Error::InvalidCertificate(
                    CertificateError::NotValidForName
                    | CertificateError::NotValidForNameContext { .. },
                )) => {}
                verdict => return verdict,
            }
        }
        if self.checks_name && !self.has_legacy_name(cert, intermediates, name) {
            verify_server_name(&ParsedCertificate::try_from(cert)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, cert, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(cert).is_ok() {
            return crypto::verify_tls13_signature(message, cert, signature, &self.algorithms);
        }
        // webpki cannot parse X.509 version 1, but `sslmode=require` needs only the key.
        let key = parse(cert)?.subject_public_key_info().to_der();
        let key = key.map_err(|_| CertificateError::BadEncoding)?.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
