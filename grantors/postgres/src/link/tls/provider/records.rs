//! Frames TLS records for *ring*'s AEADs: RFC 8446 for TLS 1.3, and RFCs 5288 and 7905 for TLS 1.2.

use ring::aead::{self, Aad, LessSafeKey, MAX_TAG_LEN as TAG_LEN, NONCE_LEN, UnboundKey};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, KeyBlockShape, MessageDecrypter,
    MessageEncrypter, Nonce, OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload,
    Tls12AeadAlgorithm, Tls13AeadAlgorithm, UnsupportedOperationError, make_tls12_aad,
    make_tls13_aad,
};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion};

const MAX_PLAINTEXT: usize = 1 << 14;

type Secrets = Result<ConnectionTrafficSecrets, UnsupportedOperationError>;

pub(super) struct Cipher(pub(super) &'static aead::Algorithm);

impl Cipher {
    /// Returns how many bytes of its nonce a TLS 1.2 record carries.
    fn explicit_len(&self) -> usize {
        if self.0 == &aead::CHACHA20_POLY1305 { 0 } else { 8 }
    }

    fn keyed(&self, key: &AeadKey, iv: &[u8], framing: Framing) -> Box<Keyed> {
        let key = UnboundKey::new(self.0, key.as_ref()).expect("rustls has asked for the length");
        let mut padded = [0; NONCE_LEN];
        padded[..iv.len()].copy_from_slice(iv);
        Box::new(Keyed { key: LessSafeKey::new(key), iv: padded.into(), framing })
    }
}

impl Tls13AeadAlgorithm for Cipher {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        self.keyed(&key, iv.as_ref(), Framing::Tls13)
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        self.keyed(&key, iv.as_ref(), Framing::Tls13)
    }

    fn key_len(&self) -> usize {
        self.0.key_len()
    }

    fn extract_keys(&self, _: AeadKey, _: Iv) -> Secrets {
        Err(UnsupportedOperationError)
    }
}

impl Tls12AeadAlgorithm for Cipher {
    fn encrypter(&self, key: AeadKey, iv: &[u8], extra: &[u8]) -> Box<dyn MessageEncrypter> {
        self.keyed(&key, &[iv, extra].concat(), Framing::Tls12 { explicit: self.explicit_len() })
    }

    fn decrypter(&self, key: AeadKey, iv: &[u8]) -> Box<dyn MessageDecrypter> {
        self.keyed(&key, iv, Framing::Tls12 { explicit: self.explicit_len() })
    }

    fn key_block_shape(&self) -> KeyBlockShape {
        KeyBlockShape {
            enc_key_len: self.0.key_len(),
            fixed_iv_len: NONCE_LEN - self.explicit_len(),
            explicit_nonce_len: self.explicit_len(),
        }
    }

    fn extract_keys(&self, _: AeadKey, _: &[u8], _: &[u8]) -> Secrets {
        Err(UnsupportedOperationError)
    }
}

#[derive(Clone, Copy)]
enum Framing {
    /// The content type follows the plaintext.
    Tls13,
    /// The last `explicit` bytes of the nonce precede the ciphertext.
    Tls12 { explicit: usize },
}

/// One direction of a connection. A record's nonce is the IV XOR its sequence number, so none repeats.
struct Keyed {
    key: LessSafeKey,
    iv: Iv,
    framing: Framing,
}

impl MessageEncrypter for Keyed {
    fn encrypt(
        &mut self,
        plain: OutboundPlainMessage<'_>,
        seq: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let (Nonce(nonce), len) = (Nonce::new(&self.iv, seq), plain.payload.len());
        let total = self.encrypted_payload_len(len);
        let mut record = PrefixedPayload::with_capacity(total);
        let (start, aad, typ, version): (_, &[u8], _, _) = match self.framing {
            Framing::Tls13 => {
                record.extend_from_chunks(&plain.payload);
                record.extend_from_slice(&[plain.typ.into()]);
                (0, &make_tls13_aad(total), ContentType::ApplicationData, ProtocolVersion::TLSv1_2)
            }
            Framing::Tls12 { explicit } => {
                record.extend_from_slice(&nonce[NONCE_LEN - explicit..]);
                record.extend_from_chunks(&plain.payload);
                (
                    explicit,
                    &make_tls12_aad(seq, plain.typ, plain.version, len),
                    plain.typ,
                    plain.version,
                )
            }
        };
        let (nonce, text) =
            (aead::Nonce::assume_unique_for_key(nonce), &mut record.as_mut()[start..]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(aad), text);
        record.extend_from_slice(tag.map_err(|_| Error::EncryptError)?.as_ref());
        Ok(OutboundOpaqueMessage::new(typ, version, record))
    }

    fn encrypted_payload_len(&self, len: usize) -> usize {
        match self.framing {
            Framing::Tls13 => len + 1 + TAG_LEN,
            Framing::Tls12 { explicit } => explicit + len + TAG_LEN,
        }
    }
}

impl MessageDecrypter for Keyed {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        seq: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let (Nonce(mut nonce), total) = (Nonce::new(&self.iv, seq), record.payload.len());
        let start = if let Framing::Tls12 { explicit } = self.framing { explicit } else { 0 };
        let len = total.checked_sub(start + TAG_LEN).ok_or(Error::DecryptError)?;
        // The sequence number touches only the last 8 bytes, which an explicit nonce replaces.
        nonce[NONCE_LEN - start..].copy_from_slice(&record.payload[..start]);
        let aad: &[u8] = match self.framing {
            Framing::Tls13 => &make_tls13_aad(total),
            Framing::Tls12 { .. } => &make_tls12_aad(seq, record.typ, record.version, len),
        };
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let opened = self.key.open_within(nonce, Aad::from(aad), &mut record.payload, start..);
        opened.map_err(|_| Error::DecryptError)?;
        record.payload.truncate(len);
        match self.framing {
            Framing::Tls13 => record.into_tls13_unpadded_message(),
            Framing::Tls12 { .. } if len > MAX_PLAINTEXT => Err(Error::PeerSentOversizedRecord),
            Framing::Tls12 { .. } => Ok(record.into_plain_message()),
        }
    }
}
