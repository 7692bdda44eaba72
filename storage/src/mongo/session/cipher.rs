//! PURE: the two ways in which connect-mongo encrypts the field `session`.
//!
//! * `crypto.secret`, by kruptein 3: base64 of the DER of six octet strings (ciphertext, MAC, nonce,
//!   salt, tag, additional data); AES-256-GCM, with a key made by PBKDF2-HMAC-SHA-512 from a salt of
//!   its own: each takes milliseconds. Its versions differ, and one application may have sessions of
//!   several: see [`Make`].
//! * `cryptoAdapter: createWebCryptoAdapter(…)`: base64 of nonce, ciphertext and tag; AES-256-GCM,
//!   with one key for all, made by PBKDF2-HMAC-SHA-256 of 310,000 rounds from a fixed salt.
//!
//! Both with the options that are connect-mongo's defaults.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

use aes_gcm::AesGcm;
use aes_gcm::aead::array::ArraySize;
use aes_gcm::aead::consts::{U12, U16};
use aes_gcm::aead::{Aead, KeyInit, Payload};
use aes_gcm::aes::Aes256;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::{hmac, pbkdf2};

/// connect-mongo's default salt of the newer form.
const WEB_CRYPTO_SALT: &[u8] = b"connect-mongo:webcrypto-default-salt";

const WEB_CRYPTO_ROUNDS: NonZeroU32 = NonZeroU32::new(310_000).expect("it is above 0");

/// How a version of kruptein 3 makes key and MAC.
#[derive(Clone, Copy, PartialEq)]
struct KrupteinVariant {
    rounds: NonZeroU32,
    /// Whether the MAC is of salt and nonce, too.
    mac_covers_salt_and_nonce: bool,
    /// Whether ciphertext, MAC and additional data are bytes; else they are base64 text.
    is_raw: bool,
}

impl KrupteinVariant {
    const fn new(rounds: u32, mac_covers_salt_and_nonce: bool, is_raw: bool) -> Self {
        let rounds = NonZeroU32::new(rounds).expect("it is above 0");
        Self {
            rounds,
            mac_covers_salt_and_nonce,
            is_raw,
        }
    }
}

/// From 3.4, 3.1.3, 3.1.1 and 3.0 on.
const KRUPTEIN_VARIANTS: [KrupteinVariant; 4] = [
    KrupteinVariant::new(20_000, true, true),
    KrupteinVariant::new(20_000, true, false),
    KrupteinVariant::new(15_000, true, false),
    KrupteinVariant::new(15_000, false, false),
];

/// Bytes of the MAC.
const MAC_LEN: usize = 64;

/// Bytes of an AES-256 key, and of the nonce and tag of GCM.
const KEY_LEN: usize = 32;
const NONCE_LEN: usize = 12;
const TAG_LEN: usize = 16;

/// The secret that an application encrypts its sessions with. Both forms are known by their looks.
#[derive(Clone)]
pub struct Cipher(Arc<Inner>);

struct Inner {
    secret: String,
    /// The newer form's key, made when it is first needed.
    web_crypto_key: OnceLock<[u8; KEY_LEN]>,
}

impl Cipher {
    /// What opens sessions that were encrypted with this secret.
    pub fn new(secret: impl Into<String>) -> Self {
        Self(Arc::new(Inner {
            secret: secret.into(),
            web_crypto_key: OnceLock::new(),
        }))
    }

    /// What a text was before it was encrypted; nothing if it was not, or with another secret.
    pub(super) fn decrypt(&self, text: &str) -> Option<String> {
        let bytes = BASE64_STANDARD.decode(text).ok()?;
        let plaintext = match octet_strings(&bytes) {
            Some(parts) => self.decrypt_kruptein(&parts)?,
            None => self.decrypt_web_crypto(bytes)?,
        };
        String::from_utf8(plaintext).ok()
    }

    fn decrypt_kruptein(&self, parts: &[&[u8]; 6]) -> Option<Vec<u8>> {
        let [_, mac, _, salt, ..] = parts;
        let mut key = ([0; KEY_LEN], None);
        let candidates = KRUPTEIN_VARIANTS
            .iter()
            .filter(|variant| variant.is_raw == (mac.len() == MAC_LEN));
        for variant in candidates {
            if key.1 != Some(variant.rounds) {
                let secret = self.0.secret.as_bytes();
                pbkdf2::derive(
                    pbkdf2::PBKDF2_HMAC_SHA512,
                    variant.rounds,
                    salt,
                    secret,
                    &mut key.0,
                );
                key.1 = Some(variant.rounds);
            }
            if let Some(plaintext) = decrypt_variant(*variant, &key.0, parts) {
                return Some(plaintext);
            }
        }
        None
    }

    fn decrypt_web_crypto(&self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        if bytes.len() < NONCE_LEN + TAG_LEN {
            return None;
        }
        let ciphertext = bytes.split_off(NONCE_LEN);
        let key = self.0.web_crypto_key.get_or_init(|| {
            let mut key = [0; KEY_LEN];
            let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
            let secret = self.0.secret.as_bytes();
            pbkdf2::derive(
                algorithm,
                WEB_CRYPTO_ROUNDS,
                WEB_CRYPTO_SALT,
                secret,
                &mut key,
            );
            key
        });
        decrypt_aes_gcm(key, &bytes, &[], &ciphertext)
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher(***)")
    }
}

/// What was sealed, if one version made it with this key.
fn decrypt_variant(
    variant: KrupteinVariant,
    key: &[u8; KEY_LEN],
    parts: &[&[u8]; 6],
) -> Option<Vec<u8>> {
    let [ciphertext, mac, nonce, salt, tag, aad] = parts;
    let bytes = |part: &[u8]| match variant.is_raw {
        true => Some(part.to_vec()),
        false => BASE64_STANDARD.decode(part).ok(),
    };
    let mut signed = ciphertext.to_vec();
    for part in [salt, nonce]
        .into_iter()
        .filter(|_| variant.mac_covers_salt_and_nonce)
    {
        match variant.is_raw {
            true => signed.extend_from_slice(part),
            // As JavaScript joins bytes to a text.
            false => signed.extend_from_slice(String::from_utf8_lossy(part).as_bytes()),
        }
    }
    let verifier = hmac::Key::new(hmac::HMAC_SHA512, key);
    hmac::verify(&verifier, &signed, &bytes(mac)?).ok()?;
    let mut ciphertext = bytes(ciphertext)?;
    ciphertext.extend_from_slice(tag);
    decrypt_aes_gcm(key, nonce, &bytes(aad)?, &ciphertext)
}

fn decrypt_aes_gcm(
    key: &[u8; KEY_LEN],
    nonce: &[u8],
    aad: &[u8],
    ciphertext: &[u8],
) -> Option<Vec<u8>> {
    fn decrypt<N: ArraySize>(
        key: &[u8; KEY_LEN],
        nonce: &[u8],
        payload: Payload<'_, '_>,
    ) -> Option<Vec<u8>> {
        let cipher = AesGcm::<Aes256, N>::new(key.into());
        cipher.decrypt(nonce.try_into().ok()?, payload).ok()
    }
    let payload = Payload {
        msg: ciphertext,
        aad,
    };
    match nonce.len() {
        NONCE_LEN => decrypt::<U12>(key, nonce, payload),
        _ => decrypt::<U16>(key, nonce, payload),
    }
}

/// The six octet strings of a DER sequence, if these bytes are that and nothing else.
fn octet_strings(bytes: &[u8]) -> Option<[&[u8]; 6]> {
    const SEQUENCE: u8 = 0x30;
    const OCTET_STRING: u8 = 0x04;
    let (mut inside, rest) = der_element(SEQUENCE, bytes)?;
    let mut parts = [&[][..]; 6];
    for part in &mut parts {
        (*part, inside) = der_element(OCTET_STRING, inside)?;
    }
    (rest.is_empty() && inside.is_empty()).then_some(parts)
}

/// The content of the first DER element, if it has this tag, and what follows it.
fn der_element(tag: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (found, bytes) = bytes.split_first()?;
    let (first, bytes) = bytes.split_first()?;
    if *found != tag {
        return None;
    }
    let (len, bytes) = match first {
        short @ 0..0x80 => (usize::from(*short), bytes),
        long => {
            let (len, bytes) = bytes.split_at_checked(usize::from(long & 0x7f))?;
            if len.len() > 4 {
                return None;
            }
            let len = len
                .iter()
                .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            (len, bytes)
        }
    };
    bytes.split_at_checked(len)
}
