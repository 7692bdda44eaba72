//! Direct access to the store, for when no daemon is running.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::Value;
use tidings_storage::{BackupInfo, OpenError, Store, StoreConfig};

use super::AdminError;
use crate::{
    app::{
        accounts::{AccountError, AccountOptions, Accounts},
        admin_rpc::{AdminCall, perform},
    },
    backup,
    cli::backup::write_chunk,
    clock::now_ms,
    config::Config,
};

const ROOT_UID: u32 = 0;

/// The store and accounts of a stopped node.
pub(super) struct DirectStore {
    store: Store,
    accounts: Accounts,
}

/// Error from accessing the store directly.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectError {
    /// The data directory does not exist.
    #[error(
        "no daemon is running and the data directory {0} does not exist; select the node with \
         --config or --data-dir"
    )]
    NoDataDir(String),
    /// The caller is root and would create files that the daemon's user cannot read.
    #[error("{dir} belongs to user {owner}; run this as that user: sudo -u '#{owner}' tidings …")]
    WrongOwner { dir: String, owner: u32 },
    /// Opening the store failed.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The call was invalid or the store failed.
    #[error(transparent)]
    Account(#[from] AccountError),
}

impl DirectError {
    pub(super) fn is_unavailable(&self) -> bool {
        match self {
            Self::NoDataDir(_) | Self::WrongOwner { .. } | Self::Open(_) => true,
            Self::Account(error) => error.status() == 503,
        }
    }
}

impl DirectStore {
    /// Opens or creates the store. The data directory must exist, so that a mistyped path does not
    /// silently create an empty node.
    pub(super) async fn open(config: &Config) -> Result<Self, DirectError> {
        check_data_dir(&config.node.data_dir)?;
        // Blocking is fine: nothing else runs on this runtime.
        let (store, _report) = Store::open(StoreConfig::new(config.node.store_dir()))?;
        let options = AccountOptions {
            session_ttl: config.auth.session_ttl,
            // Keep tombstones for replication at the next start: the daemon's settings may differ
            // from these.
            is_clustered: true,
            ..AccountOptions::default()
        };
        let accounts = Accounts::open(store.clone(), options).await?;
        Ok(Self { store, accounts })
    }

    pub(super) async fn perform(&self, call: &AdminCall) -> Result<Value, DirectError> {
        Ok(perform(&self.accounts, call.clone(), now_ms()).await?)
    }

    /// Writes a backup to `out`.
    pub(super) async fn backup(&self, config: &Config, out: &mut File) -> Result<(), AdminError> {
        let extra_files =
            backup::read_extra_files(&config.node.data_dir).map_err(AdminError::Write)?;
        let header = BackupInfo {
            node: config.node.name.clone(),
            program_version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at_ms: now_ms(),
            was_running: false,
        };
        let mut backup = self.store.backup(header, extra_files);
        let failed = |error| DirectError::from(AccountError::from(error));
        while let Some(bytes) = backup.next().await.map_err(failed)? {
            write_chunk(out, &bytes)?;
        }
        Ok(())
    }

    /// Flushes and closes the store.
    pub(super) async fn close(self) -> Result<(), DirectError> {
        Ok(self.store.close().await.map_err(AccountError::from)?)
    }
}

/// Checks that `dir` exists and that the daemon could read the files that this user creates in it.
pub(in crate::cli) fn check_data_dir(dir: &Path) -> Result<(), DirectError> {
    check_data_dir_as(dir, rustix::process::geteuid().as_raw())
}

fn check_data_dir_as(dir: &Path, uid: u32) -> Result<(), DirectError> {
    let displayed = || dir.display().to_string();
    let found = dir.metadata().ok().filter(Metadata::is_dir);
    match found.map(|found| found.uid()) {
        None => Err(DirectError::NoDataDir(displayed())),
        Some(owner) if uid == ROOT_UID && owner != ROOT_UID => Err(DirectError::WrongOwner {
            dir: displayed(),
            owner,
        }),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_refused_in_another_users_data_dir() {
        let dir = tempfile::tempdir().unwrap();
        let owner = dir.path().metadata().unwrap().uid();
        assert!(check_data_dir_as(dir.path(), owner).is_ok());
        assert!(matches!(
            check_data_dir_as(&dir.path().join("none"), owner),
            Err(DirectError::NoDataDir(_))
        ));
        let chowned = std::os::unix::fs::chown(dir.path(), Some(12_345), None).is_ok();
        let expected_owner = if chowned { 12_345 } else { owner };
        if expected_owner != ROOT_UID {
            let refused = check_data_dir_as(dir.path(), ROOT_UID).unwrap_err();
            assert!(
                refused
                    .to_string()
                    .contains(&format!("belongs to user {expected_owner}"))
            );
        }
        assert!(check_data_dir_as(dir.path(), 54_321).is_ok());
    }
}
