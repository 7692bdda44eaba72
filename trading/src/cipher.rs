//! Encryption of files with `token_key`: AES-256-GCM, stored as Base64 of the nonce and the ciphertext.

use std::io;

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use tidings_base::random;

use crate::settings::Secret;

pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    pub(crate) fn new(token_key: &Secret) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &Sha256::digest(token_key.expose()));
        Self(LessSafeKey::new(
            key.expect("a digest has the size of a key"),
        ))
    }

    /// Encrypts a value. Only the same `purpose` decrypts it, so no file can stand in for another.
    pub(crate) fn encrypt(&self, purpose: &str, value: &impl Serialize) -> io::Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(value)?;
        let nonce = random::bytes::<NONCE_LEN>();
        let unique = Nonce::assume_unique_for_key(nonce);
        (self.0)
            .seal_in_place_append_tag(unique, Aad::from(purpose), &mut bytes)
            .map_err(|_| io::Error::other("encryption failed"))?;
        Ok(STANDARD.encode([&nonce[..], &bytes].concat()).into_bytes())
    }

    /// None if the key or the purpose is another, or the text is damaged.
    pub(crate) fn decrypt<T: DeserializeOwned>(&self, purpose: &str, text: &[u8]) -> Option<T> {
        let mut bytes = STANDARD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let opened = self.0.open_in_place(nonce, Aad::from(purpose), sealed);
        serde_json::from_slice(opened.ok()?).ok()
    }
}
