//! Encryption of files with `token_key`: AES-256-GCM, stored as Base64 of the nonce and the
//! ciphertext.

use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use tidings_common::{random, secret::Secret};

pub(crate) struct Cipher {
    key: LessSafeKey,
    /// Fallback key for files from earlier releases, which included a key file's byte-order mark in
    /// the key.
    legacy_bom_prefixed_key: LessSafeKey,
}

impl Cipher {
    pub(crate) fn new(token_key: &Secret) -> Self {
        let derive = |prefix: &str| {
            let digest = Sha256::digest([prefix, token_key.expose()].concat());
            let key = UnboundKey::new(&AES_256_GCM, &digest);
            LessSafeKey::new(key.expect("a digest has the size of a key"))
        };
        Self {
            key: derive(""),
            legacy_bom_prefixed_key: derive("\u{feff}"),
        }
    }

    /// Encrypts a value. `purpose` is authenticated, so that one file cannot be substituted for
    /// another.
    pub(crate) fn encrypt(&self, purpose: &str, value: &impl Serialize) -> io::Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(value)?;
        let nonce = random::bytes::<NONCE_LEN>();
        let unique = Nonce::assume_unique_for_key(nonce);
        (self.key)
            .seal_in_place_append_tag(unique, Aad::from(purpose), &mut bytes)
            .map_err(|_| io::Error::other("encryption failed"))?;
        Ok(STANDARD.encode([&nonce[..], &bytes].concat()).into_bytes())
    }

    /// Decrypts a value. Returns `None` if the key or purpose differs, or the data is corrupt.
    pub(crate) fn decrypt<T: DeserializeOwned>(&self, purpose: &str, text: &[u8]) -> Option<T> {
        let bytes = STANDARD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_at_checked(NONCE_LEN)?;
        [&self.key, &self.legacy_bom_prefixed_key]
            .into_iter()
            .find_map(|key| {
                let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
                let mut sealed = sealed.to_vec();
                let opened = key.open_in_place(nonce, Aad::from(purpose), &mut sealed);
                serde_json::from_slice(opened.ok()?).ok()
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decrypts_data_encrypted_with_bom_prefixed_key() {
        let cipher = |key| Cipher::new(&Secret::new(key));
        let text = cipher("\u{feff}key").encrypt("ann", &7).unwrap();
        assert_eq!(cipher("key").decrypt("ann", &text), Some(7));
        assert_eq!(cipher("other").decrypt::<u8>("ann", &text), None);
    }
}
