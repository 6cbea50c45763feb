//! Binds rustls to *ring* without rustls's feature of that name. All cryptography is *ring*'s.
//!
//! rustls picks its default provider from its Cargo features, and panics if there are two. So a library that enables
//! `ring` breaks applications that use `aws-lc-rs`, and the reverse. The provider crates for rustls 0.23 need recent
//! CPUs (graviola), need a system library (OpenSSL), or are alpha (RustCrypto). `rustls-ring` replaces this module with
//! rustls 0.24.

mod records;
mod signatures;

use ring::agreement::{self, EphemeralPrivateKey, UnparsedPublicKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{aead, digest, hmac};
use rustls::crypto::hash::{self, HashAlgorithm, Output};
use rustls::crypto::tls12::PrfUsingHmac;
use rustls::crypto::tls13::HkdfUsingHmac;
use rustls::crypto::{
    self, ActiveKeyExchange, CipherSuiteCommon, CryptoProvider, GetRandomFailed,
    KeyExchangeAlgorithm, SecureRandom, SharedSecret, SupportedKxGroup,
};
use rustls::{
    CipherSuite, Error, NamedGroup, PeerMisbehaved, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};

use self::records::Cipher;
use self::signatures::{ALGORITHMS, ECDSA, RSA};

/// Returns the provider, whose algorithms are those of rustls's `ring` feature.
pub(super) fn provider() -> CryptoProvider {
    let tls13 = TLS13.iter().map(SupportedCipherSuite::Tls13);
    CryptoProvider {
        cipher_suites: tls13.chain(TLS12.iter().map(SupportedCipherSuite::Tls12)).collect(),
        kx_groups: GROUPS.iter().map(|group| group as _).collect(),
        signature_verification_algorithms: ALGORITHMS,
        secure_random: &Ring,
        key_provider: &Ring,
    }
}

/// How many records one key may protect: RFC 8446, section 5.5, rounded down.
const RECORDS_PER_KEY: u64 = 1 << 24;

macro_rules! common {
    ($suite:ident, $sha:ident) => {
        CipherSuiteCommon {
            suite: CipherSuite::$suite,
            hash_provider: &$sha,
            confidentiality_limit: RECORDS_PER_KEY,
        }
    };
}

macro_rules! tls13 {
    ($($suite:ident: $cipher:ident $sha:ident,)*) => {[$(Tls13CipherSuite {
        common: common!($suite, $sha),
        hkdf_provider: &HkdfUsingHmac(&$sha),
        aead_alg: &Cipher(&aead::$cipher),
        quic: None,
    }),*]};
}

macro_rules! tls12 {
    ($($suite:ident: $sign:ident $cipher:ident $sha:ident,)*) => {[$(Tls12CipherSuite {
        common: common!($suite, $sha),
        prf_provider: &PrfUsingHmac(&$sha),
        kx: KeyExchangeAlgorithm::ECDHE,
        sign: $sign,
        aead_alg: &Cipher(&aead::$cipher),
    }),*]};
}

static TLS13: [Tls13CipherSuite; 3] = tls13![
    TLS13_AES_256_GCM_SHA384: AES_256_GCM SHA384,
    TLS13_AES_128_GCM_SHA256: AES_128_GCM SHA256,
    TLS13_CHACHA20_POLY1305_SHA256: CHACHA20_POLY1305 SHA256,
];

static TLS12: [Tls12CipherSuite; 6] = tls12![
    TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384: ECDSA AES_256_GCM SHA384,
    TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256: ECDSA AES_128_GCM SHA256,
    TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256: ECDSA CHACHA20_POLY1305 SHA256,
    TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384: RSA AES_256_GCM SHA384,
    TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256: RSA AES_128_GCM SHA256,
    TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256: RSA CHACHA20_POLY1305 SHA256,
];

#[derive(Debug)]
struct Ring;

impl SecureRandom for Ring {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        SystemRandom::new().fill(bytes).map_err(|_| GetRandomFailed)
    }
}

/// A hash function and its HMAC.
struct Sha(HashAlgorithm, &'static hmac::Algorithm);

static SHA256: Sha = Sha(HashAlgorithm::SHA256, &hmac::HMAC_SHA256);
static SHA384: Sha = Sha(HashAlgorithm::SHA384, &hmac::HMAC_SHA384);

impl hash::Hash for Sha {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(Hashing(digest::Context::new(self.1.digest_algorithm())))
    }

    fn hash(&self, data: &[u8]) -> Output {
        Output::new(digest::digest(self.1.digest_algorithm(), data).as_ref())
    }

    fn output_len(&self) -> usize {
        self.1.digest_algorithm().output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0
    }
}

struct Hashing(digest::Context);

impl hash::Context for Hashing {
    fn fork_finish(&self) -> Output {
        Output::new(self.0.clone().finish().as_ref())
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(Self(self.0.clone()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.fork_finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }
}

impl crypto::hmac::Hmac for Sha {
    fn with_key(&self, key: &[u8]) -> Box<dyn crypto::hmac::Key> {
        Box::new(MacKey(hmac::Key::new(*self.1, key)))
    }

    fn hash_output_len(&self) -> usize {
        hash::Hash::output_len(self)
    }
}

struct MacKey(hmac::Key);

impl crypto::hmac::Key for MacKey {
    fn sign_concat(&self, first: &[u8], middle: &[&[u8]], last: &[u8]) -> crypto::hmac::Tag {
        let mut mac = hmac::Context::with_key(&self.0);
        [&[first], middle, &[last]].concat().into_iter().for_each(|part| mac.update(part));
        crypto::hmac::Tag::new(mac.sign().as_ref())
    }

    fn tag_len(&self) -> usize {
        self.0.algorithm().digest_algorithm().output_len()
    }
}

#[derive(Clone, Copy, Debug)]
struct Group(NamedGroup, &'static agreement::Algorithm);

static GROUPS: [Group; 3] = [
    Group(NamedGroup::X25519, &agreement::X25519),
    Group(NamedGroup::secp256r1, &agreement::ECDH_P256),
    Group(NamedGroup::secp384r1, &agreement::ECDH_P384),
];

impl SupportedKxGroup for Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = EphemeralPrivateKey::generate(self.1, &SystemRandom::new());
        let private = private.map_err(|_| GetRandomFailed)?;
        let public = private.compute_public_key().map_err(|_| GetRandomFailed)?;
        Ok(Box::new(Exchange { group: *self, private, public }))
    }

    fn name(&self) -> NamedGroup {
        self.0
    }
}

struct Exchange {
    group: Group,
    private: EphemeralPrivateKey,
    public: agreement::PublicKey,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        // *ring* rejects points that are compressed or not on the curve, and an all-zero secret.
        let peer = UnparsedPublicKey::new(self.group.1, peer);
        agreement::agree_ephemeral(self.private, &peer, |secret| secret.into())
            .map_err(|_| PeerMisbehaved::InvalidKeyShare.into())
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        self.group.0
    }
}

#[cfg(test)]
mod tests;
