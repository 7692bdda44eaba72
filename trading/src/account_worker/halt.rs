//! Trading halts. Each is a marker file in the data directory, so it survives a restart.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use tidings_common::files;

use super::AccountWorker;

/// Scope of a halt. The two scopes are independent: lifting one leaves the other in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HaltScope {
    AllAccounts,
    SingleAccount,
}

/// Marker files of the global halt and of one account's halt.
pub(super) struct HaltMarkerFiles {
    global_marker_path: PathBuf,
    account_marker_path: PathBuf,
}

impl HaltMarkerFiles {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            global_marker_path: halt_marker_path(dir, None),
            account_marker_path: halt_marker_path(dir, Some(account)),
        }
    }

    pub(super) fn any_marker_exists(&self) -> bool {
        self.global_marker_path.exists() || self.account_marker_path.exists()
    }

    fn marker_path_for_scope(&self, scope: HaltScope) -> &Path {
        match scope {
            HaltScope::AllAccounts => &self.global_marker_path,
            HaltScope::SingleAccount => &self.account_marker_path,
        }
    }
}

/// Sets or lifts the halt of one account or all. Call `AccountWorker::refresh_send_permission` on
/// the affected workers afterwards.
pub(crate) fn set_trading_halted(
    dir: &Path,
    account: Option<&str>,
    is_halted: bool,
) -> io::Result<()> {
    let file = halt_marker_path(dir, account);
    if !is_halted {
        return files::remove_if_exists(&file);
    }
    File::create(file)?.sync_all()?;
    files::sync_dir(dir)
}

fn halt_marker_path(dir: &Path, account: Option<&str>) -> PathBuf {
    dir.join(account.map_or_else(|| "halted".to_owned(), |name| format!("halted-{name}")))
}

impl AccountWorker {
    pub(crate) fn is_halted(&self) -> bool {
        self.halt_files.any_marker_exists()
    }

    /// Updates the book's send permission if it disagrees with the halt marker files. That happens
    /// if a halt or resume request was handled before the API knew this worker.
    pub(super) fn sync_halt_state(&self) {
        let may_send = self.orders.order_book().is_sending_allowed;
        if may_send == self.is_halted() {
            self.refresh_send_permission();
        }
    }

    pub(crate) fn is_halted_in_scope(&self, scope: HaltScope) -> bool {
        self.halt_files.marker_path_for_scope(scope).exists()
    }
}
