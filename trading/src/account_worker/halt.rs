//! Trading halts. Each is a marker file in the data directory, so it survives a restart.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use super::{AccountWorker, files};

/// Scope of a halt. The two scopes are independent: lifting one leaves the other in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HaltScope {
    AllAccounts,
    Account,
}

/// Marker files of the global halt and of one account's halt.
pub(super) struct HaltFiles {
    all_accounts: PathBuf,
    account: PathBuf,
}

impl HaltFiles {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            all_accounts: halt_file(dir, None),
            account: halt_file(dir, Some(account)),
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.all_accounts.exists() || self.account.exists()
    }

    fn file(&self, scope: HaltScope) -> &Path {
        match scope {
            HaltScope::AllAccounts => &self.all_accounts,
            HaltScope::Account => &self.account,
        }
    }
}

/// Sets or lifts the halt of one account or all. Call `AccountWorker::refresh_send_gate` on the
/// affected workers afterwards.
pub(crate) fn set_halt(dir: &Path, account: Option<&str>, is_halted: bool) -> io::Result<()> {
    let file = halt_file(dir, account);
    if !is_halted {
        return files::remove_if_exists(&file);
    }
    File::create(file)?.sync_all()?;
    files::sync_dir(dir)
}

fn halt_file(dir: &Path, account: Option<&str>) -> PathBuf {
    dir.join(account.map_or_else(|| "halted".to_owned(), |name| format!("halted-{name}")))
}

impl AccountWorker {
    pub(crate) fn is_halted(&self) -> bool {
        self.halt.is_active()
    }

    /// Picks up a halt or resume whose request was handled before this worker was published.
    pub(super) fn apply_halt(&self) {
        let may_send = self.book().may_send;
        if may_send == self.is_halted() {
            self.refresh_send_gate();
        }
    }

    pub(crate) fn has_halt(&self, scope: HaltScope) -> bool {
        self.halt.file(scope).exists()
    }
}
