//! Compares the provider with rustls's own, which only the tests enable.

use std::io::{Read, Write};
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
};

use super::*;

/// Returns a self-signed certificate and its key, which `generate` prints.
fn identity(generate: &str) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
    let script = format!(
        "key=$(openssl {generate}); echo \"$key\"; echo \"$key\" | openssl req -x509 -key /dev/stdin -subj /CN=db \
         -addext subjectAltName=DNS:db -addext basicConstraints=CA:FALSE"
    );
    let pem = Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
    (PemObject::from_pem_slice(&pem).unwrap(), PemObject::from_pem_slice(&pem).unwrap())
}

/// Passes on what one side has to send, after `tamper` has seen it.
fn pass(from: &mut Connection, to: &mut Connection, tamper: fn(&mut [u8])) -> Result<(), Error> {
    while from.wants_write() {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        tamper(&mut bytes);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets()?;
        }
    }
    Ok(())
}

#[test]
#[allow(deprecated, reason = "it is the reference")]
fn every_suite_group_and_key_works_with_rustls_and_detects_tampering() {
    let reference = rustls::crypto::ring::default_provider();
    let keys = [
        "ecparam -name prime256v1 -genkey -noout",
        "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384",
        "genpkey -algorithm ed25519",
        "genrsa 2048",
    ];
    for generate in keys {
        let (cert, key) = identity(generate);
        let mut roots = RootCertStore::empty();
        roots.add(cert.clone()).unwrap();
        let kind = provider().key_provider.load_private_key(key.clone_key()).unwrap().algorithm();
        let suites =
            reference.cipher_suites.iter().filter(|it| it.usable_for_signature_algorithm(kind));
        for (suite, group) in suites.zip(reference.kx_groups.iter().cycle()) {
            let (cipher_suites, kx_groups) = (vec![*suite], vec![*group]);
            let theirs = Arc::new(CryptoProvider { cipher_suites, kx_groups, ..reference.clone() });
            let clients =
                WebPkiClientVerifier::builder_with_provider(roots.clone().into(), theirs.clone());
            let server = ServerConfig::builder_with_provider(theirs)
                .with_protocol_versions(&[suite.version()])
                .unwrap()
                .with_client_cert_verifier(clients.build().unwrap())
                .with_single_cert(vec![cert.clone()], key.clone_key());
            let client = ClientConfig::builder_with_provider(provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_client_auth_cert(vec![cert.clone()], key.clone_key());
            let client = ClientConnection::new(client.unwrap().into(), "db".try_into().unwrap());
            let server = ServerConnection::new(server.unwrap().into());
            exchange(client.unwrap().into(), server.unwrap().into());
        }
    }
}

fn exchange(mut client: Connection, mut server: Connection) {
    for _ in 0..4 {
        pass(&mut client, &mut server, |_| ()).unwrap();
        pass(&mut server, &mut client, |_| ()).unwrap();
    }
    let (sent, mut received) = ([7; 10_000], [0; 10_000]);
    for _ in 0..2 {
        client.writer().write_all(&sent).unwrap();
        pass(&mut client, &mut server, |_| ()).unwrap();
        server.reader().read_exact(&mut received).unwrap();
        server.writer().write_all(&received).unwrap();
        pass(&mut server, &mut client, |_| ()).unwrap();
        received.fill(0);
        client.reader().read_exact(&mut received).unwrap();
        assert_eq!(received, sent);
    }
    server.writer().write_all(&sent).unwrap();
    assert_eq!(pass(&mut server, &mut client, |bytes| bytes[99] ^= 1), Err(Error::DecryptError));
}
