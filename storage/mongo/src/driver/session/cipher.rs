//! PURE: decrypts the two formats in which connect-mongo encrypts the field `session`.
//!
//! - `crypto.secret`, by kruptein 3: base64 of a DER sequence of six octet strings (ciphertext,
//!   MAC, nonce, salt, tag, additional data). AES-256-GCM, with a key derived by
//!   PBKDF2-HMAC-SHA-512 from a per-session salt, which takes milliseconds each time. Its versions
//!   differ, and one application may have sessions of several: see [`KrupteinVersionParams`].
//! - `cryptoAdapter: createWebCryptoAdapter(…)`: base64 of nonce, ciphertext and tag. AES-256-GCM,
//!   with one key for all sessions, derived by PBKDF2-HMAC-SHA-256 in 310,000 rounds from a fixed
//!   salt.
//!
//! Both are supported with connect-mongo's default options.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

use aes_gcm::AesGcm;
use aes_gcm::aead::array::ArraySize;
use aes_gcm::aead::consts::{U12, U16};
use aes_gcm::aead::{Aead, KeyInit, Payload};
use aes_gcm::aes::Aes256;
use aws_lc_rs::{hmac, pbkdf2};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// connect-mongo's default salt for the Web Crypto format.
const WEB_CRYPTO_SALT: &[u8] = b"connect-mongo:webcrypto-default-salt";

const WEB_CRYPTO_PBKDF2_ROUNDS: NonZeroU32 =
    NonZeroU32::new(310_000).expect("the round count is not zero");

/// Key derivation and MAC parameters of one version range of kruptein 3.
#[derive(Clone, Copy, PartialEq)]
struct KrupteinVersionParams {
    pbkdf2_rounds: NonZeroU32,
    mac_covers_salt_and_nonce: bool,
    /// Whether ciphertext, MAC and additional data are raw bytes rather than base64.
    uses_raw_bytes: bool,
}

impl KrupteinVersionParams {
    const fn new(rounds: u32, mac_covers_salt_and_nonce: bool, uses_raw_bytes: bool) -> Self {
        let pbkdf2_rounds = NonZeroU32::new(rounds).expect("the round count is not zero");
        Self {
            pbkdf2_rounds,
            mac_covers_salt_and_nonce,
            uses_raw_bytes,
        }
    }
}

/// The variants introduced by kruptein 3.4, 3.1.3, 3.1.1 and 3.0, in that order.
const KRUPTEIN_VERSION_PARAMS: [KrupteinVersionParams; 4] = [
    KrupteinVersionParams::new(20_000, true, true),
    KrupteinVersionParams::new(20_000, true, false),
    KrupteinVersionParams::new(15_000, true, false),
    KrupteinVersionParams::new(15_000, false, false),
];

const MAC_LEN: usize = 64;

/// Length of an AES-256 key in bytes.
const KEY_LEN: usize = 32;
const NONCE_LEN: usize = 12;
const GCM_TAG_LEN: usize = 16;

/// Decrypts an application's sessions with its secret. The format is detected automatically.
#[derive(Clone)]
pub struct Cipher(Arc<Inner>);

struct Inner {
    secret: String,
    /// Key for the Web Crypto format, derived on first use.
    web_crypto_key: OnceLock<[u8; KEY_LEN]>,
}

impl Cipher {
    /// Creates a cipher for sessions encrypted with `secret`.
    pub fn new(secret: impl Into<String>) -> Self {
        Self(Arc::new(Inner {
            secret: secret.into(),
            web_crypto_key: OnceLock::new(),
        }))
    }

    /// Decrypts a session. Returns `None` if it is not encrypted, or was encrypted with another
    /// secret.
    pub(super) fn decrypt(&self, text: &str) -> Option<String> {
        let bytes = BASE64_STANDARD.decode(text).ok()?;
        let plaintext = match parse_der_octet_strings(&bytes) {
            Some(parts) => self.decrypt_kruptein(&parts)?,
            None => self.decrypt_web_crypto(bytes)?,
        };
        String::from_utf8(plaintext).ok()
    }

    fn decrypt_kruptein(&self, parts: &[&[u8]; 6]) -> Option<Vec<u8>> {
        let [_, mac, _, salt, ..] = parts;
        let mut key = ([0; KEY_LEN], None);
        let candidates = KRUPTEIN_VERSION_PARAMS
            .iter()
            .filter(|variant| variant.uses_raw_bytes == (mac.len() == MAC_LEN));
        for variant in candidates {
            if key.1 != Some(variant.pbkdf2_rounds) {
                let secret = self.0.secret.as_bytes();
                pbkdf2::derive(
                    pbkdf2::PBKDF2_HMAC_SHA512,
                    variant.pbkdf2_rounds,
                    salt,
                    secret,
                    &mut key.0,
                );
                key.1 = Some(variant.pbkdf2_rounds);
            }
            if let Some(plaintext) = decrypt_kruptein_version(*variant, &key.0, parts) {
                return Some(plaintext);
            }
        }
        None
    }

    fn decrypt_web_crypto(&self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        if bytes.len() < NONCE_LEN + GCM_TAG_LEN {
            return None;
        }
        let ciphertext = bytes.split_off(NONCE_LEN);
        let key = self.0.web_crypto_key.get_or_init(|| {
            let mut key = [0; KEY_LEN];
            let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
            let secret = self.0.secret.as_bytes();
            pbkdf2::derive(
                algorithm,
                WEB_CRYPTO_PBKDF2_ROUNDS,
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

/// Verifies and decrypts a kruptein message, assuming one variant and key.
fn decrypt_kruptein_version(
    variant: KrupteinVersionParams,
    key: &[u8; KEY_LEN],
    parts: &[&[u8]; 6],
) -> Option<Vec<u8>> {
    let [ciphertext, mac, nonce, salt, tag, aad] = parts;
    let bytes = |part: &[u8]| match variant.uses_raw_bytes {
        true => Some(part.to_vec()),
        false => BASE64_STANDARD.decode(part).ok(),
    };
    let mut signed = ciphertext.to_vec();
    for part in [salt, nonce]
        .into_iter()
        .filter(|_| variant.mac_covers_salt_and_nonce)
    {
        match variant.uses_raw_bytes {
            true => signed.extend_from_slice(part),
            // JavaScript converts the bytes to a string lossily when it concatenates them.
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

/// Parses a DER sequence of exactly six octet strings.
fn parse_der_octet_strings(bytes: &[u8]) -> Option<[&[u8]; 6]> {
    const DER_SEQUENCE_TAG: u8 = 0x30;
    const DER_OCTET_STRING_TAG: u8 = 0x04;
    let (mut inside, rest) = parse_der_element(DER_SEQUENCE_TAG, bytes)?;
    let mut parts = [&[][..]; 6];
    for part in &mut parts {
        (*part, inside) = parse_der_element(DER_OCTET_STRING_TAG, inside)?;
    }
    (rest.is_empty() && inside.is_empty()).then_some(parts)
}

/// Parses one DER element with the given tag. Returns its content and the remaining bytes.
fn parse_der_element(tag: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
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
