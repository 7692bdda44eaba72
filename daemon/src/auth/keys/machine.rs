//! The machine key: an API key that the node writes to its data directory at startup.
//!
//! The key lets programs that run as the node's user or group link without any setup. It has only
//! the `backend` scope and is valid until the next start.

use std::{
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::Path,
    sync::Arc,
};

use percent_encoding::{AsciiSet, percent_encode};
use tidings_common::{
    files::{self, ignore_not_found},
    random,
};

use super::{
    ApiCaller, ApiKeys, KEY_PREFIX, SECRET_LEN, Scope, SecretFingerprint, constant_time_eq,
    secret_fingerprint,
};
use crate::auth::admin_rpc::URL_ESCAPE_SET;

/// Name of the key file in the data directory.
const KEY_FILE: &str = "link.key";

/// Key id used in logs.
const LOCAL_SERVER_KEY_ID: &str = "machine";

/// Characters to percent-encode in a URL path.
const PATH_ESCAPE_SET: AsciiSet = URL_ESCAPE_SET.remove(b'/');

/// The API key that the node writes to its data directory for local linked servers. Valid until the
/// next start.
pub(super) struct LocalServerKey {
    fingerprint: SecretFingerprint,
    file_url: Arc<str>,
}

impl ApiKeys {
    /// Generates the machine key and writes it to `data_dir`, replacing that of the previous run.
    pub fn create_local_server_key(&self, data_dir: &Path) -> io::Result<()> {
        let key = format!(
            "{KEY_PREFIX}{LOCAL_SERVER_KEY_ID}_{}",
            random::base62_string(SECRET_LEN)
        );
        let path = fs::canonicalize(data_dir)?.join(KEY_FILE);
        write_atomically(&path, &key)?;
        let path = percent_encode(path.as_os_str().as_bytes(), &PATH_ESCAPE_SET);
        let machine_key = LocalServerKey {
            fingerprint: secret_fingerprint(&key),
            file_url: format!("file://{path}").into(),
        };
        // Only called once per node.
        let _ = self.0.local_server_key.set(machine_key);
        Ok(())
    }

    /// Returns the `file://` URL of the machine key.
    pub fn local_server_key_file_url(&self) -> Option<Arc<str>> {
        self.0
            .local_server_key
            .get()
            .map(|key| key.file_url.clone())
    }

    /// Returns the caller if `token` is the machine key.
    pub(super) fn verify_local_server_key(&self, token: &str) -> Option<ApiCaller> {
        let key = self.0.local_server_key.get()?;
        constant_time_eq(&key.fingerprint, &secret_fingerprint(token)).then(|| ApiCaller {
            key_id: LOCAL_SERVER_KEY_ID.into(),
            scopes: [Scope::Backend].into_iter().collect(),
        })
    }
}

/// Writes the key file atomically, so that readers never see a partial key.
fn write_atomically(path: &Path, key: &str) -> io::Result<()> {
    let partial = path.with_extension("new");
    ignore_not_found(fs::remove_file(&partial))?;
    let mut file = files::create_private_file(&partial)?;
    file.write_all(key.as_bytes())?;
    // Set the mode explicitly, regardless of the umask.
    file.set_permissions(Permissions::from_mode(0o640))?;
    fs::rename(&partial, path)
}
