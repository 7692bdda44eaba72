//! Unguessable ids and secrets from the operating system's random source.

use std::cell::RefCell;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const BASE62_ALPHABET: &[u8; 62] =
    b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Largest multiple of 62 that fits in a byte. Bytes from this value up are discarded to avoid
/// modulo bias.
const BASE62_REJECTION_THRESHOLD: u8 = 248;

/// Returns `N` random bytes.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill(&mut bytes);
    bytes
}

/// Fills `bytes` with random data. Small requests are served from a per-thread pool, which hands
/// out each byte only once.
pub fn fill(bytes: &mut [u8]) {
    /// Size of the pool. One system call covers the ids of about thirty clients.
    const POOL_BYTES: usize = 1024;
    thread_local! {
        static RANDOM_BYTE_POOL: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    // This can only fail before the kernel's entropy pool is initialized, early in boot.
    let fill_from_os =
        |bytes: &mut [u8]| getrandom::fill(bytes).expect("the system random source is available");
    if bytes.len() > POOL_BYTES {
        return fill_from_os(bytes);
    }
    RANDOM_BYTE_POOL.with_borrow_mut(|pool| {
        if pool.len() < bytes.len() {
            pool.resize(POOL_BYTES, 0);
            fill_from_os(pool);
        }
        let remaining = pool.len() - bytes.len();
        bytes.copy_from_slice(&pool[remaining..]);
        pool[remaining..].fill(0);
        pool.truncate(remaining);
    });
}

/// Returns a session id in the format of `express-session`: 192 random bits as 32 URL-safe
/// characters.
pub fn session_id() -> String {
    URL_SAFE_NO_PAD.encode(bytes::<24>())
}

/// Returns `len` random letters and digits, with 5.95 bits of entropy each.
pub fn base62_string(len: usize) -> String {
    let mut text = String::with_capacity(len);
    while text.len() < len {
        let unbiased = bytes::<64>()
            .into_iter()
            .filter(|&byte| byte < BASE62_REJECTION_THRESHOLD);
        text.extend(
            unbiased
                .take(len - text.len())
                .map(|byte| char::from(BASE62_ALPHABET[byte as usize % 62])),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{base62_string, session_id};
    use std::collections::HashSet;

    #[test]
    fn session_ids_are_unique_and_url_safe() {
        let ids: HashSet<String> = (0..1_000).map(|_| session_id()).collect();
        assert_eq!(ids.len(), 1_000);
        let legal = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        assert!(ids.iter().all(|id| id.len() == 32 && id.bytes().all(legal)));
    }

    #[test]
    fn base62_is_uniformly_distributed() {
        let text = base62_string(62_000);
        assert_eq!(text.len(), 62_000);
        let mut counts = [0_u32; 128];
        text.bytes().for_each(|byte| counts[byte as usize] += 1);
        let used: Vec<u32> = counts.into_iter().filter(|&count| count > 0).collect();
        assert_eq!(used.len(), 62);
        // The range allows eight standard deviations.
        assert!(
            used.iter().all(|count| (750..1_250).contains(count)),
            "{used:?}"
        );
    }
}
