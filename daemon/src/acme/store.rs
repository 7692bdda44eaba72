//! The folder `acme/` in the data folder: the account, the certificate, and the attempts. Each file is
//! for the daemon's user alone, and is after a power cut what it was or what it is to be.
//!
//! | file | what it is |
//! |---|---|
//! | `account.json` | the account with the CA, with its key |
//! | `certificate.pem` | the CA's address, the chain and its key: one file, so that they go together |
//! | `order.json` | the order that is under way, with the key of the certificate to be |
//! | `tries.json` | how many attempts have failed, and when there may be another |
//!
//! All calls wait for the disk.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    certificate::{Certificate, Unusable},
    metrics::Awaited,
    schedule::Tries,
};
use crate::files::{self, if_there};

const ACCOUNT: &str = "account.json";
const CERTIFICATE: &str = "certificate.pem";
const ORDER: &str = "order.json";
const TRIES: &str = "tries.json";

/// What stands before the address of the CA that has issued a certificate.
const ISSUED_BY: &str = "Issued by ";

/// An order that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Order {
    /// The CA.
    pub(super) directory: String,
    pub(super) domains: Vec<String>,
    /// Its address at the CA.
    pub(super) url: String,
    /// When it was made, Unix seconds.
    pub(super) since: i64,
    /// From when on it is followed no more.
    pub(super) expires: i64,
    /// Before it the CA is not asked for it.
    pub(super) next: i64,
    /// The key of its certificate, PEM, from when on the CA was asked to issue it.
    pub(super) key: Option<String>,
}

impl Order {
    /// What the CA has yet to do for it.
    pub(super) fn awaited(&self) -> Awaited {
        Awaited {
            since: self.since,
            is_proved: self.key.is_some(),
        }
    }

    fn is_for(&self, directory: &str, domains: &[String]) -> bool {
        let names = |domains: &[String]| domains.iter().cloned().collect::<BTreeSet<_>>();
        self.directory == directory && names(&self.domains) == names(domains)
    }
}

/// An account with a CA.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Account {
    /// The CA.
    pub(super) directory: String,
    pub(super) contact: Vec<String>,
    /// With the key, as the client of ACME writes it.
    pub(super) credentials: Value,
}

#[derive(Serialize, Deserialize)]
struct KeptTries {
    directory: String,
    domains: Vec<String>,
    #[serde(flatten)]
    tries: Tries,
}

/// The folder.
#[derive(Clone, Debug)]
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// The certificate that was kept, if there is one.
    pub(super) fn certificate(&self) -> Result<Option<Certificate>, Unusable> {
        let Some(pem) = self.read(CERTIFICATE)? else {
            return Ok(None);
        };
        let directory = pem.lines().find_map(|line| line.strip_prefix(ISSUED_BY));
        Certificate::parse(directory.unwrap_or_default(), &pem).map(Some)
    }

    /// Keeps a chain and its key.
    pub(super) fn keep_certificate(&self, directory: &str, pem: &str) -> io::Result<()> {
        self.replace(CERTIFICATE, &format!("{ISSUED_BY}{directory}\n{pem}"))
    }

    /// The account with this CA. One that cannot be read is as good as none.
    pub(super) fn account(&self, directory: &str) -> io::Result<Option<Account>> {
        let text = self.read(ACCOUNT)?;
        let account: Option<Account> = text.and_then(|it| serde_json::from_str(&it).ok());
        Ok(account.filter(|account| account.directory == directory))
    }

    /// Keeps an account.
    pub(super) fn keep_account(&self, account: &Account) -> io::Result<()> {
        self.replace(ACCOUNT, &serde_json::to_string(account)?)
    }

    /// The order for these domains that is under way. One that cannot be read is as good as none.
    pub(super) fn order(&self, directory: &str, domains: &[String]) -> Option<Order> {
        let text = self.read(ORDER).ok().flatten();
        let order: Option<Order> = text.and_then(|it| serde_json::from_str(&it).ok());
        order.filter(|order| order.is_for(directory, domains))
    }

    /// Keeps an order as it stands.
    pub(super) fn keep_order(&self, order: &Order) -> io::Result<()> {
        self.replace(ORDER, &serde_json::to_string(order)?)
    }

    /// Forgets the order: it has come to its end.
    pub(super) fn end_order(&self) -> io::Result<()> {
        if_there(fs::remove_file(self.0.join(ORDER))).map(drop)
    }

    /// What became of attempts to get this certificate from this CA.
    pub(super) fn tries(&self, directory: &str, domains: &[String]) -> Tries {
        let text = self.read(TRIES).ok().flatten();
        let kept: Option<KeptTries> = text.and_then(|it| serde_json::from_str(&it).ok());
        let same = kept.filter(|kept| kept.directory == directory && kept.domains == domains);
        same.map(|kept| kept.tries).unwrap_or_default()
    }

    /// Keeps what became of them.
    pub(super) fn keep_tries(
        &self,
        directory: &str,
        domains: &[String],
        tries: Tries,
    ) -> io::Result<()> {
        let kept = KeptTries {
            directory: directory.to_owned(),
            domains: domains.to_vec(),
            tries,
        };
        self.replace(TRIES, &serde_json::to_string(&kept)?)
    }

    fn read(&self, name: &str) -> io::Result<Option<String>> {
        if_there(fs::read_to_string(self.0.join(name)))
    }

    fn replace(&self, name: &str, text: &str) -> io::Result<()> {
        files::make_folder(&self.0)?;
        // A backup passes over what ends so.
        let new = self.0.join(name).with_extension("new");
        if_there(fs::remove_file(&new))?;
        let mut file = files::make(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        files::replace(&new, &self.0.join(name))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::certificate::tests::pem;
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|it| (*it).to_owned()).collect()
    }

    fn order() -> Order {
        Order {
            directory: "https://ca/dir".to_owned(),
            domains: texts(&["a.example", "b.example"]),
            url: "https://ca/order/1".to_owned(),
            since: 1,
            expires: 2,
            next: 3,
            key: Some("secret".to_owned()),
        }
    }

    #[test]
    fn keeps_what_is_secret_for_its_user_alone() {
        let home = tempfile::tempdir().unwrap();
        let folder = Folder::new(home.path().join("acme"));
        assert!(folder.certificate().unwrap().is_none());
        let (chain, key) = pem(&["a.example"]);
        folder
            .keep_certificate("https://ca/dir", &(chain + &key))
            .unwrap();
        let kept = folder.certificate().unwrap().unwrap();
        assert_eq!(kept.directory, "https://ca/dir");
        folder.keep_order(&order()).unwrap();
        let mode = |name: &str| {
            let about = fs::metadata(home.path().join(name)).unwrap();
            about.permissions().mode() & 0o777
        };
        let files = ["acme", "acme/certificate.pem", "acme/order.json"];
        assert_eq!(files.map(mode), [0o700, 0o600, 0o600]);
    }

    #[test]
    fn an_order_is_found_by_whom_it_is_for_until_it_ends() {
        let home = tempfile::tempdir().unwrap();
        let folder = Folder::new(home.path().join("acme"));
        let found = |domains: &[&str]| folder.order("https://ca/dir", &texts(domains));
        folder.end_order().unwrap();
        folder.keep_order(&order()).unwrap();
        assert_eq!(found(&["b.example", "a.example"]), Some(order()));
        assert_eq!(found(&["a.example"]), None);
        assert_eq!(folder.order("https://other", &order().domains), None);
        folder.end_order().unwrap();
        assert_eq!(found(&["b.example", "a.example"]), None);
    }

    #[test]
    fn attempts_count_for_what_they_were_made_for() {
        let home = tempfile::tempdir().unwrap();
        let folder = Folder::new(home.path().join("acme"));
        let (one, other) = (texts(&["a.example"]), texts(&["b.example"]));
        let tries = Tries {
            failures: 3,
            next: 99,
            issued: 7,
            hurried: true,
        };
        folder.keep_tries("https://ca", &one, tries).unwrap();
        assert_eq!(folder.tries("https://ca", &one), tries);
        assert_eq!(folder.tries("https://ca", &other), Tries::default());
        assert_eq!(folder.tries("https://other", &one), Tries::default());

        // As the first release wrote it.
        let old = r#"{"directory":"https://ca","domains":["a.example"],"failures":2,"next":5}"#;
        folder.replace(TRIES, old).unwrap();
        let tries = folder.tries("https://ca", &one);
        assert_eq!((tries.failures, tries.next, tries.issued), (2, 5, 0));
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("node", "acme-account").assert_round_trip::<Account>();
        Samples::load("node", "acme-order").assert_round_trip::<Order>();
        Samples::load("node", "acme-retries")
            .assert_round_trip::<KeptTries>()
            .assert_covers::<Tries>();
    }
}
