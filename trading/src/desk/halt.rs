//! Halts: files in the data folder that stop new orders, also after a restart.

use std::{
    fs::{self, File},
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
            all_accounts: folder.join("halted"),
            account: folder.join(format!("halted-{account}")),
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

impl Desk {
    /// Sets or lifts a halt.
    pub(crate) fn halt(&self, scope: HaltScope, is_halted: bool) -> io::Result<()> {
        let file = self.halt.file(scope);
        match is_halted {
            true => File::create(file)?.sync_all()?,
            false if file.exists() => fs::remove_file(file)?,
            false => {}
        }
        files::sync_folder(file.parent().unwrap_or(Path::new("/")))?;
        self.decide();
        Ok(())
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.halt.is_active()
    }

    pub(crate) fn has_halt(&self, scope: HaltScope) -> bool {
        self.halt.file(scope).exists()
    }
}
