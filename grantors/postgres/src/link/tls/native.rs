//! TLS through the platform's library, which accepts certificates that rustls does not.

use std::error::Error;

use native_tls::{Certificate, Identity, Protocol, TlsConnector};
use postgres_native_tls::{MakeTlsConnector, set_postgresql_alpn};
use rustls_pki_types::CertificateDer;

use super::{read, read_pem};
use crate::link::dial::{Dial, dial};
use crate::link::settings::{SslMode, Tls};

pub(super) fn connector(tls: &Tls) -> Result<Dial, Box<dyn Error>> {
    let mut builder = TlsConnector::builder();
    let checks_name = tls.mode == SslMode::VerifyFull;
    let checks_chain = checks_name || tls.roots.is_some();
    if checks_chain && tls.crl.is_some() {
        // Otherwise a certificate that rustls has found revoked would be accepted here.
        return Err("native-tls cannot check sslcrl".into());
    }
    builder
        .danger_accept_invalid_certs(!checks_chain)
        .danger_accept_invalid_hostnames(!checks_name);
    if let Some(path) = &tls.roots {
        builder.disable_built_in_roots(true);
        for root in read_pem::<CertificateDer<'_>>("sslrootcert", path)? {
            builder.add_root_certificate(Certificate::from_der(&root)?);
        }
    }
    if let Some((cert, key)) = &tls.identity {
        let identity = Identity::from_pkcs8(&read("sslcert", cert)?, &read("sslkey", key)?);
        builder.identity(identity.map_err(|error| format!("cannot use sslkey: {error}"))?);
    }
    // `None` leaves the newest version to the platform, which may not know TLS 1.3.
    builder.max_protocol_version((*tls.versions.end() == 2).then_some(Protocol::Tlsv12));
    if *tls.versions.start() == 3 {
        builder.min_protocol_version(Some(Protocol::Tlsv13));
    }
    set_postgresql_alpn(builder.use_sni(tls.sends_sni));
    Ok(dial(MakeTlsConnector::new(builder.build()?)))
}
