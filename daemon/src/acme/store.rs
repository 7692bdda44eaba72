//! Persistent ACME state in the `acme/` subdirectory of the data directory.
//!
//! Files are readable only by the daemon's user and are replaced atomically. All calls block.
//!
//! | file | contents |
//! |---|---|
//! | `account.json` | the ACME account and its key |
//! | `certificate.pem` | the CA's URL, the chain and its key, in one file so that they always match |
//! | `order.json` | the pending order and the key for its certificate |
//! | `tries.json` | the number of failed attempts and the time of the next one |

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidings_common::files::{self, ignore_not_found};

use super::{
    certificate::{CertificateError, IssuedCertificate},
    metrics::PendingOrder,
    schedule::RetryState,
};

const ACCOUNT_FILE: &str = "account.json";
const CERTIFICATE_FILE: &str = "certificate.pem";
const ORDER_FILE: &str = "order.json";
const RETRY_STATE_FILE: &str = "tries.json";

/// Prefix of the line in `certificate.pem` that holds the CA's directory URL.
const ISSUER_LINE_PREFIX: &str = "Issued by ";

/// A pending order, as persisted in `order.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredOrder {
    /// ACME directory URL of the CA.
    #[serde(rename = "directory")]
    pub(super) directory_url: String,
    pub(super) domains: Vec<String>,
    /// URL of the order.
    pub(super) url: String,
    /// Creation time, in Unix seconds.
    #[serde(rename = "since")]
    pub(super) created_at: i64,
    /// Time after which the order is abandoned, in Unix seconds.
    #[serde(rename = "expires")]
    pub(super) expires_at: i64,
    /// Earliest time of the next poll, in Unix seconds.
    #[serde(rename = "next")]
    pub(super) next_poll_at: i64,
    /// PEM private key for the certificate, set when the order is finalized.
    #[serde(rename = "key")]
    pub(super) private_key_pem: Option<String>,
}

impl StoredOrder {
    /// Returns the order's progress for status reports.
    pub(super) fn to_pending_order(&self) -> PendingOrder {
        PendingOrder {
            ordered_at: self.created_at,
            has_validated_domains: self.private_key_pem.is_some(),
        }
    }

    fn matches_ca_and_domains(&self, directory: &str, domains: &[String]) -> bool {
        let names = |domains: &[String]| domains.iter().cloned().collect::<BTreeSet<_>>();
        self.directory_url == directory && names(&self.domains) == names(domains)
    }
}

/// An ACME account, as persisted in `account.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredAccount {
    /// ACME directory URL of the CA.
    #[serde(rename = "directory")]
    pub(super) directory_url: String,
    #[serde(rename = "contact")]
    pub(super) contact_emails: Vec<String>,
    /// Credentials including the key, as serialized by `instant_acme`.
    pub(super) credentials: Value,
}

#[derive(Serialize, Deserialize)]
struct StoredRetryState {
    #[serde(rename = "directory")]
    directory_url: String,
    domains: Vec<String>,
    #[serde(flatten)]
    retry_state: RetryState,
}

/// Handle to the `acme/` directory.
#[derive(Clone, Debug)]
pub(super) struct AcmeStore(PathBuf);

impl AcmeStore {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// Loads the stored certificate, if there is one.
    pub(super) fn load_certificate(&self) -> Result<Option<IssuedCertificate>, CertificateError> {
        let Some(pem) = self.read_file_if_exists(CERTIFICATE_FILE)? else {
            return Ok(None);
        };
        let directory = pem
            .lines()
            .find_map(|line| line.strip_prefix(ISSUER_LINE_PREFIX));
        IssuedCertificate::parse(directory.unwrap_or_default(), &pem).map(Some)
    }

    /// Stores a PEM chain and its key.
    pub(super) fn save_certificate(&self, directory: &str, pem: &str) -> io::Result<()> {
        self.write_atomically(
            CERTIFICATE_FILE,
            &format!("{ISSUER_LINE_PREFIX}{directory}\n{pem}"),
        )
    }

    /// Loads the account for the given CA. A corrupt file is treated as missing.
    pub(super) fn load_account(&self, directory: &str) -> io::Result<Option<StoredAccount>> {
        let text = self.read_file_if_exists(ACCOUNT_FILE)?;
        let account: Option<StoredAccount> = text.and_then(|it| serde_json::from_str(&it).ok());
        Ok(account.filter(|account| account.directory_url == directory))
    }

    pub(super) fn save_account(&self, account: &StoredAccount) -> io::Result<()> {
        self.write_atomically(ACCOUNT_FILE, &serde_json::to_string(account)?)
    }

    /// Loads the pending order for the given CA and domains. An unreadable file is treated as
    /// missing.
    pub(super) fn load_order(&self, directory: &str, domains: &[String]) -> Option<StoredOrder> {
        let text = self.read_file_if_exists(ORDER_FILE).ok().flatten();
        let order: Option<StoredOrder> = text.and_then(|it| serde_json::from_str(&it).ok());
        order.filter(|order| order.matches_ca_and_domains(directory, domains))
    }

    pub(super) fn save_order(&self, order: &StoredOrder) -> io::Result<()> {
        self.write_atomically(ORDER_FILE, &serde_json::to_string(order)?)
    }

    /// Deletes the pending order, if there is one.
    pub(super) fn delete_order(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.0.join(ORDER_FILE))).map(drop)
    }

    /// Loads the retry state for the given CA and domains, or returns the default.
    pub(super) fn load_retry_state(&self, directory: &str, domains: &[String]) -> RetryState {
        let text = self.read_file_if_exists(RETRY_STATE_FILE).ok().flatten();
        let stored: Option<StoredRetryState> = text.and_then(|it| serde_json::from_str(&it).ok());
        let same =
            stored.filter(|stored| stored.directory_url == directory && stored.domains == domains);
        same.map(|stored| stored.retry_state).unwrap_or_default()
    }

    pub(super) fn save_retry_state(
        &self,
        directory: &str,
        domains: &[String],
        retry_state: RetryState,
    ) -> io::Result<()> {
        let stored = StoredRetryState {
            directory_url: directory.to_owned(),
            domains: domains.to_vec(),
            retry_state,
        };
        self.write_atomically(RETRY_STATE_FILE, &serde_json::to_string(&stored)?)
    }

    fn read_file_if_exists(&self, name: &str) -> io::Result<Option<String>> {
        ignore_not_found(fs::read_to_string(self.0.join(name)))
    }

    fn write_atomically(&self, name: &str, text: &str) -> io::Result<()> {
        files::create_private_dir(&self.0)?;
        let path = self.0.join(name);
        // A leftover file would keep its permissions.
        files::remove_if_exists(&path.with_extension("new"))?;
        files::write_atomic(&path, text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::certificate::tests::self_signed_pem;
    use super::*;

    fn to_strings(strings: &[&str]) -> Vec<String> {
        strings.iter().map(|it| (*it).to_owned()).collect()
    }

    fn sample_order() -> StoredOrder {
        StoredOrder {
            directory_url: "https://ca/dir".to_owned(),
            domains: to_strings(&["a.example", "b.example"]),
            url: "https://ca/order/1".to_owned(),
            created_at: 1,
            expires_at: 2,
            next_poll_at: 3,
            private_key_pem: Some("secret".to_owned()),
        }
    }

    #[test]
    fn files_are_readable_by_owner_only() {
        let data_dir = tempfile::tempdir().unwrap();
        let store = AcmeStore::new(data_dir.path().join("acme"));
        assert!(store.load_certificate().unwrap().is_none());
        let (chain, key) = self_signed_pem(&["a.example"]);
        store
            .save_certificate("https://ca/dir", &(chain + &key))
            .unwrap();
        let stored = store.load_certificate().unwrap().unwrap();
        assert_eq!(stored.ca_directory_url, "https://ca/dir");
        store.save_order(&sample_order()).unwrap();
        let mode = |name: &str| {
            let metadata = fs::metadata(data_dir.path().join(name)).unwrap();
            metadata.permissions().mode() & 0o777
        };
        let files = ["acme", "acme/certificate.pem", "acme/order.json"];
        assert_eq!(files.map(mode), [0o700, 0o600, 0o600]);
    }

    #[test]
    fn order_is_keyed_by_ca_and_domains() {
        let data_dir = tempfile::tempdir().unwrap();
        let store = AcmeStore::new(data_dir.path().join("acme"));
        let found = |domains: &[&str]| store.load_order("https://ca/dir", &to_strings(domains));
        store.delete_order().unwrap();
        store.save_order(&sample_order()).unwrap();
        assert_eq!(found(&["b.example", "a.example"]), Some(sample_order()));
        assert_eq!(found(&["a.example"]), None);
        assert_eq!(
            store.load_order("https://other", &sample_order().domains),
            None
        );
        store.delete_order().unwrap();
        assert_eq!(found(&["b.example", "a.example"]), None);
    }

    #[test]
    fn retry_state_is_keyed_by_ca_and_domains() {
        let data_dir = tempfile::tempdir().unwrap();
        let store = AcmeStore::new(data_dir.path().join("acme"));
        let (one, other) = (to_strings(&["a.example"]), to_strings(&["b.example"]));
        let tries = RetryState {
            consecutive_failures: 3,
            next_attempt_at: 99,
            last_issued_at: 7,
            was_rapid_renewal: true,
        };
        store.save_retry_state("https://ca", &one, tries).unwrap();
        assert_eq!(store.load_retry_state("https://ca", &one), tries);
        assert_eq!(
            store.load_retry_state("https://ca", &other),
            RetryState::default()
        );
        assert_eq!(
            store.load_retry_state("https://other", &one),
            RetryState::default()
        );

        // Format written by the first release.
        let old = r#"{"directory":"https://ca","domains":["a.example"],"failures":2,"next":5}"#;
        store.write_atomically(RETRY_STATE_FILE, old).unwrap();
        let tries = store.load_retry_state("https://ca", &one);
        assert_eq!(
            (
                tries.consecutive_failures,
                tries.next_attempt_at,
                tries.last_issued_at
            ),
            (2, 5, 0)
        );
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("node", "acme-account").assert_round_trip::<StoredAccount>();
        GoldenSamples::load("node", "acme-order").assert_round_trip::<StoredOrder>();
        GoldenSamples::load("node", "acme-retries")
            .assert_round_trip::<StoredRetryState>()
            .assert_covers_fields_and_variants::<RetryState>();
    }
}
