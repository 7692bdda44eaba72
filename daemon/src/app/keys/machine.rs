//! The key that nobody has to make: a file in the data folder has it, for programs that run as the node's
//! user or in its group. It may do what a linked server does, and holds until the node's next start.

use std::{
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::Path,
    sync::Arc,
};

use percent_encoding::{AsciiSet, percent_encode};

use super::{
    ApiKeys, Caller, Fingerprint, KEY_PREFIX, SECRET_LEN, Scope, constant_time_eq, fingerprint,
};
use crate::{
    app::admin_rpc::URL_ESCAPE_SET,
    files::{self, ignore_not_found},
    random,
};

/// Its name in the data folder.
const KEY_FILE: &str = "link.key";

/// Its id: for logs.
const MACHINE_KEY_ID: &str = "machine";

/// What stands for itself in the path of a URL.
const PATH_ESCAPE_SET: AsciiSet = URL_ESCAPE_SET.remove(b'/');

/// The key of this run.
pub(super) struct MachineKey {
    fingerprint: Fingerprint,
    file_url: Arc<str>,
}

impl ApiKeys {
    /// Makes the key, in the place of that of an earlier run.
    pub fn create_machine_key(&self, data_dir: &Path) -> io::Result<()> {
        let key = format!(
            "{KEY_PREFIX}{MACHINE_KEY_ID}_{}",
            random::base62(SECRET_LEN)
        );
        let path = fs::canonicalize(data_dir)?.join(KEY_FILE);
        write_atomically(&path, &key)?;
        let path = percent_encode(path.as_os_str().as_bytes(), &PATH_ESCAPE_SET);
        let machine_key = MachineKey {
            fingerprint: fingerprint(&key),
            file_url: format!("file://{path}").into(),
        };
        // A node does so once.
        let _ = self.0.machine_key.set(machine_key);
        Ok(())
    }

    /// Where it is, as a URL.
    pub fn machine_key_url(&self) -> Option<Arc<str>> {
        self.0.machine_key.get().map(|key| key.file_url.clone())
    }

    /// Who has that key, if it is that.
    pub(super) fn verify_machine_key(&self, token: &str) -> Option<Caller> {
        let key = self.0.machine_key.get()?;
        constant_time_eq(&key.fingerprint, &fingerprint(token)).then(|| Caller {
            key: MACHINE_KEY_ID.into(),
            scopes: [Scope::Backend].into_iter().collect(),
        })
    }
}

/// Writes it as a whole: whoever may read it never sees a part.
fn write_atomically(path: &Path, key: &str) -> io::Result<()> {
    let partial = path.with_extension("new");
    ignore_not_found(fs::remove_file(&partial))?;
    let mut file = files::create_private(&partial)?;
    file.write_all(key.as_bytes())?;
    // Whatever the umask is.
    file.set_permissions(Permissions::from_mode(0o640))?;
    fs::rename(&partial, path)
}
