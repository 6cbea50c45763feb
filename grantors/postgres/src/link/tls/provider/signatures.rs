//! Maps TLS signature schemes to *ring*: to verify the server, and to sign with the client's key.

use std::sync::Arc;

use ring::rand::SystemRandom;
use ring::signature::{self as rings, EcdsaKeyPair, Ed25519KeyPair, RsaEncoding, RsaKeyPair};
use rustls::crypto::{KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme as Scheme};
use webpki::ring as pki;
use x509_cert::der::asn1::{AnyRef, OctetStringRef};
use x509_cert::der::{Decode, Tag, TagNumber, Tagged};

use super::Ring;

/// The schemes of the TLS 1.2 suites with `ECDSA` in their names.
pub(super) const ECDSA: &[Scheme] =
    &[Scheme::ED25519, Scheme::ECDSA_NISTP384_SHA384, Scheme::ECDSA_NISTP256_SHA256];

pub(super) const RSA: &[Scheme] = &[
    Scheme::RSA_PSS_SHA512,
    Scheme::RSA_PSS_SHA384,
    Scheme::RSA_PSS_SHA256,
    Scheme::RSA_PKCS1_SHA512,
    Scheme::RSA_PKCS1_SHA384,
    Scheme::RSA_PKCS1_SHA256,
];

pub(super) static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    // With `webpki/aws-lc-rs` in the build, this has that library's algorithms too.
    all: webpki::ALL_VERIFICATION_ALGS,
    // TLS 1.3 uses only the first of each list. In TLS 1.2, a scheme does not fix the curve.
    mapping: &[
        (Scheme::ED25519, &[pki::ED25519]),
        (Scheme::ECDSA_NISTP384_SHA384, &[pki::ECDSA_P384_SHA384, pki::ECDSA_P256_SHA384]),
        (Scheme::ECDSA_NISTP256_SHA256, &[pki::ECDSA_P256_SHA256, pki::ECDSA_P384_SHA256]),
        (Scheme::RSA_PSS_SHA512, &[pki::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA384, &[pki::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA256, &[pki::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (Scheme::RSA_PKCS1_SHA512, &[pki::RSA_PKCS1_2048_8192_SHA512]),
        (Scheme::RSA_PKCS1_SHA384, &[pki::RSA_PKCS1_2048_8192_SHA384]),
        (Scheme::RSA_PKCS1_SHA256, &[pki::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

static CURVES: [(Scheme, &rings::EcdsaSigningAlgorithm); 2] = [
    (Scheme::ECDSA_NISTP256_SHA256, &rings::ECDSA_P256_SHA256_ASN1_SIGNING),
    (Scheme::ECDSA_NISTP384_SHA384, &rings::ECDSA_P384_SHA384_ASN1_SIGNING),
];

#[derive(Clone, Debug)]
enum Key {
    Rsa(Arc<RsaKeyPair>),
    Ecdsa(Arc<EcdsaKeyPair>, Scheme),
    Ed25519(Arc<Ed25519KeyPair>),
}

impl KeyProvider for Ring {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let (der, random) = (key.secret_der(), SystemRandom::new());
        let rsa = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok();
        let ecdsa = CURVES.iter().find_map(|&(scheme, curve)| {
            let pair = match sec1(der) {
                Some((private, public)) => {
                    EcdsaKeyPair::from_private_key_and_public_key(curve, private, public, &random)
                }
                None => EcdsaKeyPair::from_pkcs8(curve, der, &random),
            };
            Some(Key::Ecdsa(pair.ok()?.into(), scheme))
        });
        let ed25519 = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok();
        let key = rsa.map(|pair| Key::Rsa(pair.into())).or(ecdsa);
        match key.or(ed25519.map(|pair| Key::Ed25519(pair.into()))) {
            Some(key) => Ok(Arc::new(key)),
            None => {
                Err(Error::General("Unsupported sslkey: use RSA, P-256, P-384 or Ed25519".into()))
            }
        }
    }
}

/// Returns the private and the public part of an `EC PRIVATE KEY` (RFC 5915).
fn sec1(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let fields = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    let private = OctetStringRef::try_from(*fields.get(1)?).ok()?;
    let tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N1 };
    let public = AnyRef::from_der(fields.iter().find(|it| it.tag() == tag)?.value()).ok()?;
    // A bit string begins with the number of its unused bits.
    Some((private.as_bytes(), public.value().strip_prefix(&[0])?))
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[Scheme]) -> Option<Box<dyn Signer>> {
        let own = match self {
            Self::Rsa(_) => RSA,
            Self::Ecdsa(_, scheme) => std::slice::from_ref(scheme),
            Self::Ed25519(_) => &[Scheme::ED25519],
        };
        let scheme = own.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(Signing(self.clone(), *scheme)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self {
            Self::Rsa(_) => SignatureAlgorithm::RSA,
            Self::Ecdsa(..) => SignatureAlgorithm::ECDSA,
            Self::Ed25519(_) => SignatureAlgorithm::ED25519,
        }
    }
}

#[derive(Debug)]
struct Signing(Key, Scheme);

impl Signer for Signing {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        let signed = match &self.0 {
            Key::Rsa(pair) => {
                let padding: &'static dyn RsaEncoding = match self.1 {
                    Scheme::RSA_PSS_SHA512 => &rings::RSA_PSS_SHA512,
                    Scheme::RSA_PSS_SHA384 => &rings::RSA_PSS_SHA384,
                    Scheme::RSA_PSS_SHA256 => &rings::RSA_PSS_SHA256,
                    Scheme::RSA_PKCS1_SHA512 => &rings::RSA_PKCS1_SHA512,
                    Scheme::RSA_PKCS1_SHA384 => &rings::RSA_PKCS1_SHA384,
                    _ => &rings::RSA_PKCS1_SHA256,
                };
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(padding, &random, message, &mut signature).map(|()| signature)
            }
            Key::Ecdsa(pair, _) => pair.sign(&random, message).map(|it| it.as_ref().to_vec()),
            Key::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
        };
        signed.map_err(|_| Error::General("cannot sign with sslkey".into()))
    }

    fn scheme(&self) -> Scheme {
        self.1
    }
}
