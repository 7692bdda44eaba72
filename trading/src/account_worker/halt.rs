//! Halts: files in the data folder that stop new orders, also after a restart.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use super::{Desk, files};

/// The accounts that a halt applies to. Lifting one halt leaves the other in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HaltScope {
    AllAccounts,
    Account,
}

/// The files of the two halts that apply to an account.
pub(super) struct Halt {
    all_accounts: PathBuf,
    account: PathBuf,
}

impl Halt {
    pub(super) fn new(folder: &Path, account: &str) -> Self {
        Self {
            all_accounts: halt_file(folder, None),
            account: halt_file(folder, Some(account)),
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

/// Sets or lifts the halt of an account, or of all. Desks must [`Desk::decide`] afterwards.
pub(crate) fn set_halt(folder: &Path, account: Option<&str>, is_halted: bool) -> io::Result<()> {
    let file = halt_file(folder, account);
    if !is_halted {
        return files::remove(&file);
    }
    File::create(file)?.sync_all()?;
    files::sync_folder(folder)
}

fn halt_file(folder: &Path, account: Option<&str>) -> PathBuf {
    folder.join(account.map_or_else(|| "halted".to_owned(), |name| format!("halted-{name}")))
}

impl Desk {
    pub(crate) fn is_halted(&self) -> bool {
        self.halt.is_active()
    }

    /// Catches up with a halt or a resume whose request did not know this desk yet.
    pub(super) fn apply_halt(&self) {
        let may_send = self.book().may_send;
        if may_send == self.is_halted() {
            self.decide();
        }
    }

    pub(crate) fn has_halt(&self, scope: HaltScope) -> bool {
        self.halt.file(scope).exists()
    }
}
