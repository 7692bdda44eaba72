//! Detects a data directory that its owner, or a service's sandbox, makes unusable.

use std::{env, io, path::Path};

use rustix::{
    fs::{self, Access, StatVfsMountFlags},
    io::Errno,
    process::{getgid, getuid},
};

/// Directories that `ProtectHome=yes` hides.
const HOME_DIRS: [&str; 3] = ["/home", "/root", "/run/user"];

/// Fails with advice if systemd started this process, and `dir` is read-only or hidden.
fn check_sandbox(dir: &Path) -> io::Result<()> {
    let is_read_only = || {
        fs::statvfs(nearest_existing(dir))
            .is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
    };
    // systemd hides a directory by mounting an empty, read-only one over it.
    if env::var_os("INVOCATION_ID").is_some() && is_read_only() {
        return Err(read_only_error(dir));
    }
    Ok(())
}

/// Fails if this command runs as the service, and could neither write to `dir` nor create it.
/// Other commands pass, since they may be checking the settings of another user or machine.
pub fn check_service_access(dir: &Path) -> io::Result<()> {
    if !super::is_in_transient_unit() {
        return Ok(());
    }
    check_usable(dir)
}

/// Fails with advice if this process could neither write to `dir` nor create it.
pub fn check_usable(dir: &Path) -> io::Result<()> {
    check_sandbox(dir)?;
    match fs::access(nearest_existing(dir), Access::WRITE_OK | Access::EXEC_OK) {
        Err(Errno::ACCESS) => Err(wrong_owner_error(getuid().as_raw(), getgid().as_raw())),
        checked => Ok(checked?),
    }
}

fn wrong_owner_error(uid: u32, gid: u32) -> io::Error {
    let message = format!(
        "{}; create the directory, and give it to this process's user with `chown -R {uid}:{gid}`. \
         If it is mounted into a container, do that on the host, or add `:U` to Podman's `-v`",
        Errno::ACCESS,
    );
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors()
        .find(|it| it.exists())
        .unwrap_or(Path::new("."))
}

fn read_only_error(dir: &Path) -> io::Error {
    let is_home = HOME_DIRS.iter().any(|home| dir.starts_with(home));
    let home_setting = if is_home {
        " and ProtectHome=read-only"
    } else {
        ""
    };
    let message = format!(
        "{}; to allow the directory in the service's sandbox, create it for the service's user, \
         and add ReadWritePaths={}{home_setting} under [Service] with `systemctl edit`",
        Errno::ROFS,
        std::path::absolute(dir).as_deref().unwrap_or(dir).display(),
    );
    io::Error::new(io::ErrorKind::ReadOnlyFilesystem, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_settings_that_allow_the_directory() {
        let message = |dir| read_only_error(Path::new(dir)).to_string();
        assert!(message("/srv/a").contains("ReadWritePaths=/srv/a under"));
        assert!(message("/home/a").contains("ReadWritePaths=/home/a and ProtectHome=read-only"));
    }

    #[test]
    fn missing_directory_is_judged_by_its_ancestor() {
        assert_eq!(
            nearest_existing(Path::new("/usr/missing/a")),
            Path::new("/usr")
        );
        assert_eq!(nearest_existing(Path::new("missing/a")), Path::new("."));
    }
}
