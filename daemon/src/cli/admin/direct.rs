//! Direct access to the store, for when no daemon is running.

use std::{
    fs::{File, Metadata},
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
};

use serde_json::Value;
use tidings_common::clock::now_ms;
use tidings_config::Config;
use tidings_mongo::Mongo;
use tidings_storage::{BackupInfo, OpenError, Store, StoreConfig};

use super::AdminError;
use crate::{
    auth::{
        accounts::{AccountError, AccountOptions, Accounts},
        admin_rpc::{AdminCall, perform_admin_call, response::Replicated},
    },
    backup,
    cli::backup::write_chunk,
    gateway,
    json::to_json,
};

const ROOT_UID: u32 = 0;

/// The store and accounts of a stopped node.
pub(super) struct OfflineStore {
    store: Store,
    accounts: Accounts,
    /// Contacted only by logouts.
    mongo: Option<Mongo>,
    /// The addresses of the node's last peers, which get a change only once it starts.
    peers: Vec<Arc<str>>,
}

/// Error from accessing the store directly.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OfflineStoreError {
    /// The data directory does not exist.
    #[error(
        "no daemon is running and the data directory {0} does not exist; select the node with \
         --config or --data-dir"
    )]
    NoDataDir(String),
    /// The caller is root and would create files that the daemon's user cannot read.
    #[error(
        "{dir} belongs to user {owner_uid}; run this as that user: sudo -u '#{owner_uid}' tidings …"
    )]
    WrongDataDirOwner { dir: String, owner_uid: u32 },
    /// Opening the store failed.
    #[error(transparent)]
    OpenStore(#[from] OpenError),
    /// The call was invalid or the store failed.
    #[error(transparent)]
    AccountCallFailed(#[from] AccountError),
}

impl OfflineStoreError {
    pub(super) fn is_unavailable(&self) -> bool {
        match self {
            Self::NoDataDir(_) | Self::WrongDataDirOwner { .. } | Self::OpenStore(_) => true,
            Self::AccountCallFailed(error) => error.http_status() == 503,
        }
    }
}

impl OfflineStore {
    /// Opens or creates the store. The data directory must exist, so that a mistyped path does not
    /// silently create an empty node.
    pub(super) async fn open(config: &Config) -> Result<Self, OfflineStoreError> {
        check_data_dir(&config.node.data_dir)?;
        // Blocking is fine: nothing else runs on this runtime.
        let (store, _report) = Store::open(StoreConfig::new(config.node.store_dir()))?;
        // A node with an invalid connection string cannot start, and so accepts no such sessions.
        let mongo = gateway::open_mongo(config).ok().flatten();
        let options = AccountOptions {
            session_ttl: config.auth.session_ttl,
            user_id_rule: Some(config.auth.user_id_rule()),
            // Keep tombstones for replication at the next start: the daemon's settings may differ
            // from these.
            is_clustered: true,
            is_node_stopped: true,
            shared_sessions: mongo
                .as_ref()
                .and_then(|it| gateway::open_mongo_sessions(config, it)),
            ..AccountOptions::default()
        };
        let accounts = Accounts::open(store.clone(), options).await?;
        let peers = match config.cluster.key {
            Some(_) => gateway::list_stored_peers(&store)
                .await
                .map_err(AccountError::from)?,
            None => Vec::new(),
        };
        Ok(Self {
            store,
            accounts,
            mongo,
            peers: peers.iter().map(|it| it.to_string().into()).collect(),
        })
    }

    pub(super) async fn execute_account_call(
        &self,
        call: &AdminCall,
    ) -> Result<Value, OfflineStoreError> {
        let body = perform_admin_call(&self.accounts, call.clone(), now_ms()).await?;
        Ok(match call.is_change() {
            true => to_json(Replicated {
                body,
                nodes_out_of_contact: self.peers.clone(),
            }),
            false => body,
        })
    }

    /// Writes a backup to `out`.
    pub(super) async fn write_backup(
        &self,
        config: &Config,
        out: &mut File,
    ) -> Result<(), AdminError> {
        let extra_files =
            backup::read_acme_files(&config.node.data_dir).map_err(AdminError::WriteBackup)?;
        let header = BackupInfo {
            node_name: config.node.name.clone(),
            program_version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at_ms: now_ms(),
            was_node_running: false,
        };
        let mut backup = self.store.start_backup(header, extra_files);
        let failed = |error| OfflineStoreError::from(AccountError::from(error));
        while let Some(bytes) = backup.next_chunk().await.map_err(failed)? {
            write_chunk(out, &bytes)?;
        }
        Ok(())
    }

    /// Flushes and closes the store.
    pub(super) async fn close(self) -> Result<(), OfflineStoreError> {
        if let Some(mongo) = self.mongo {
            mongo.close().await;
        }
        Ok(self.store.close().await.map_err(AccountError::from)?)
    }
}

/// Checks that `dir` exists and that the daemon could read the files that this user creates in it.
pub(in crate::cli) fn check_data_dir(dir: &Path) -> Result<(), OfflineStoreError> {
    check_data_dir_for_uid(dir, rustix::process::geteuid().as_raw())
}

fn check_data_dir_for_uid(dir: &Path, uid: u32) -> Result<(), OfflineStoreError> {
    let displayed = || dir.display().to_string();
    let found = dir.metadata().ok().filter(Metadata::is_dir);
    match found.map(|found| found.uid()) {
        None => Err(OfflineStoreError::NoDataDir(displayed())),
        Some(owner_uid) if uid == ROOT_UID && owner_uid != ROOT_UID => {
            Err(OfflineStoreError::WrongDataDirOwner {
                dir: displayed(),
                owner_uid,
            })
        }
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
        assert!(check_data_dir_for_uid(dir.path(), owner).is_ok());
        assert!(matches!(
            check_data_dir_for_uid(&dir.path().join("none"), owner),
            Err(OfflineStoreError::NoDataDir(_))
        ));
        let chowned = std::os::unix::fs::chown(dir.path(), Some(12_345), None).is_ok();
        let expected_owner = if chowned { 12_345 } else { owner };
        if expected_owner != ROOT_UID {
            let refused = check_data_dir_for_uid(dir.path(), ROOT_UID).unwrap_err();
            assert!(
                refused
                    .to_string()
                    .contains(&format!("belongs to user {expected_owner}"))
            );
        }
        assert!(check_data_dir_for_uid(dir.path(), 54_321).is_ok());
    }
}
