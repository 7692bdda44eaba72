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

use super::{Caller, Fingerprint, Keys, PREFIX, SECRET_LEN, Scope, fingerprint, same};
use crate::{
    app::admin_rpc::ESCAPED,
    files::{self, if_there},
    random,
};

/// Its name in the data folder.
const FILE: &str = "link.key";

/// Its id: for logs.
const ID: &str = "machine";

/// What stands for itself in the path of a URL.
const PATH: AsciiSet = ESCAPED.remove(b'/');

/// The key of this run.
pub(super) struct OfMachine {
    right: Fingerprint,
    file: Arc<str>,
}

impl Keys {
    /// Makes the key, in the place of that of an earlier run.
    pub fn leave_on_machine(&self, data_dir: &Path) -> io::Result<()> {
        let key = format!("{PREFIX}{ID}_{}", random::base62(SECRET_LEN));
        let path = fs::canonicalize(data_dir)?.join(FILE);
        write(&path, &key)?;
        let path = percent_encode(path.as_os_str().as_bytes(), &PATH);
        let of_machine = OfMachine {
            right: fingerprint(&key),
            file: format!("file://{path}").into(),
        };
        // A node does so once.
        let _ = self.0.of_machine.set(of_machine);
        Ok(())
    }

    /// Where it is, as a URL.
    pub fn machine_file(&self) -> Option<Arc<str>> {
        self.0.of_machine.get().map(|key| key.file.clone())
    }

    /// Who has that key, if it is that.
    pub(super) fn of_machine(&self, token: &str) -> Option<Caller> {
        let key = self.0.of_machine.get()?;
        same(&key.right, &fingerprint(token)).then(|| Caller {
            key: ID.into(),
            scopes: [Scope::Backend].into_iter().collect(),
        })
    }
}

/// Writes it as a whole: whoever may read it never sees a part.
fn write(path: &Path, key: &str) -> io::Result<()> {
    let partial = path.with_extension("new");
    if_there(fs::remove_file(&partial))?;
    let mut file = files::make(&partial)?;
    file.write_all(key.as_bytes())?;
    // Whatever the umask is.
    file.set_permissions(Permissions::from_mode(0o640))?;
    fs::rename(&partial, path)
}
