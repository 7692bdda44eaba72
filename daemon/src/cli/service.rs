//! Re-executes root's commands as the `tidings` service.
//!
//! The command then runs as the service's user and with its configuration. Under systemd it also
//! gets the unit's environment and credentials. This applies only if no option or environment
//! variable selects a node.

use std::{
    ffi::OsString,
    fs::{self, Metadata},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::MetadataExt,
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::Command,
};

use clap::{ArgMatches, CommandFactory};
use tidings_config as config;

use super::args::Cli;

const SYSTEMD_UNIT_NAME: &str = "tidings.service";

/// Path of the service's configuration file, as installed by the package.
const SERVICE_CONFIG_PATH: &str = "/etc/tidings/tidings.toml";

/// Paths that exist when systemd is running and reachable over D-Bus.
const SYSTEMD_MARKER_PATHS: [&str; 2] = ["/run/systemd/system", "/run/dbus/system_bus_socket"];

/// Unit properties that the re-executed command inherits.
const INHERITED_UNIT_PROPERTIES: [&str; 5] = [
    "User",
    "Environment",
    "EnvironmentFile",
    "LoadCredential",
    "LoadCredentialEncrypted",
];

/// Replaces this process with one that runs as the `tidings` service, if root runs a node command
/// without selecting a node. Otherwise returns.
pub(super) fn reexec_as_service_user_if_root(matches: &ArgMatches, args: &[OsString]) {
    let mut names = std::env::vars_os().map(|(name, _)| name);
    let has_tidings_env = names.any(|name| name.as_encoded_bytes().starts_with(b"TIDINGS_"));
    let is_root = rustix::process::geteuid().is_root();
    let owner = data_dir_metadata();
    let user = owner.as_ref().map(MetadataExt::uid);
    if !is_root || has_tidings_env || !should_run_as_service_user(matches, user) {
        return;
    }
    let Ok(program) = std::env::current_exe() else {
        return;
    };
    let run = build_systemd_run_command(&program, &args[1..]);
    let run = run.or_else(|| {
        Some(build_command_as_data_dir_owner(
            &program,
            &args[1..],
            &owner?,
        ))
    });
    // If `exec` fails, continue as root.
    let _ = run.map(|mut run| run.exec());
}

/// Returns the metadata of the service's data directory, unless root owns it.
fn data_dir_metadata() -> Option<Metadata> {
    fs::metadata(config::find_data_dir(
        Some(Path::new(SERVICE_CONFIG_PATH)),
        [],
    )?)
    .ok()
    .filter(|dir| dir.uid() != 0)
}

fn build_systemd_run_command(program: &Path, args: &[OsString]) -> Option<Command> {
    if !SYSTEMD_MARKER_PATHS
        .iter()
        .all(|path| Path::new(path).exists())
    {
        return None;
    }
    let unit = Command::new("systemctl")
        .args(["cat", SYSTEMD_UNIT_NAME])
        .output();
    let unit = String::from_utf8_lossy(&unit.ok()?.stdout).replace("\\\n", " ");
    let mut run = Command::new("systemd-run");
    // With both `--pipe` and `--pty`, systemd-run uses a pty on a terminal, which password prompts
    // need.
    run.args(["--quiet", "--wait", "--collect", "--pipe", "--pty"]);
    run.arg("--description=tidings command run by root");
    run.args(
        inherited_unit_properties(&unit)?
            .iter()
            .map(|it| format!("--property={it}")),
    );
    run.arg("--")
        .arg(program)
        .args(args.iter().map(escape_dollars));
    Some(run)
}

/// Doubles each `$`, which systemd would otherwise expand as a variable.
fn escape_dollars(arg: &OsString) -> OsString {
    let bytes = arg.as_bytes().iter();
    let doubled = bytes.flat_map(|byte| std::iter::repeat_n(*byte, 1 + usize::from(*byte == b'$')));
    OsString::from_vec(doubled.collect())
}

fn build_command_as_data_dir_owner(program: &Path, args: &[OsString], owner: &Metadata) -> Command {
    let mut run = Command::new(program);
    run.args(args)
        .env(config::CONFIG_FILE_VAR, SERVICE_CONFIG_PATH);
    run.uid(owner.uid()).gid(owner.gid());
    run
}

/// Returns whether the command should run as the service: it operates on a node without selecting
/// one, and any file it names belongs to the service. `user` is the service's uid.
fn should_run_as_service_user(matches: &ArgMatches, user: Option<u32>) -> bool {
    let (mut command, mut leaf) = (&Cli::command(), matches);
    while let Some((name, next_matches)) = leaf.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        (command, leaf) = (subcommand, next_matches);
    }
    let name = command.get_name();
    let operates_on_node = command.get_arguments().any(|arg| arg.get_id() == "config");
    #[expect(
        clippy::disallowed_methods,
        reason = "unknown and omitted options both give `None`"
    )]
    let path = |id| leaf.try_get_one::<PathBuf>(id).ok().flatten();
    let has_no_target = operates_on_node && path("config").is_none() && path("data_dir").is_none();
    // Stay root for other users' files: the service may be unable to read them or write next to
    // them.
    let is_owned_by_service = |file: &PathBuf| {
        let checked_path = if name == "backup" {
            file.parent()
        } else {
            Some(&**file)
        };
        let owner = checked_path.and_then(|checked_path| fs::metadata(checked_path).ok());
        file.is_absolute() && user.is_some() && owner.map(|owner| owner.uid()) == user
    };
    // `serve` starts a separate node.
    has_no_target && name != "serve" && path("file").is_none_or(is_owned_by_service)
}

/// Returns the unit's lines that set `INHERITED_UNIT_PROPERTIES`, or `None` if it runs as root.
fn inherited_unit_properties(unit: &str) -> Option<Vec<&str>> {
    let lines = unit.lines().map(str::trim);
    let named = lines.filter(|line| {
        let name = line.split_once('=').map(|(name, _)| name);
        name.is_some_and(|name| INHERITED_UNIT_PROPERTIES.contains(&name))
    });
    let named: Vec<_> = named.collect();
    let user = named
        .iter()
        .rev()
        .find_map(|line| line.strip_prefix("User="));
    user.filter(|user| !["", "root", "0"].contains(user))?;
    Some(named)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE_UID: u32 = 12_345;

    fn would_run_as_service_user(line: &str) -> bool {
        let args = std::iter::once("tidings").chain(line.split(' '));
        let matches = Cli::command().try_get_matches_from(args).unwrap();
        should_run_as_service_user(&matches, Some(SERVICE_UID))
    }

    #[test]
    fn commands_naming_no_node_run_as_service_user() {
        for line in [
            "check",
            "doctor",
            "key create shop --scope emit",
            "cluster status",
            "health",
        ] {
            assert!(would_run_as_service_user(line), "{line}");
        }
        for line in [
            "serve",
            "demo",
            "config",
            "cluster key",
            "check --config a.toml",
            "user list --data-dir here",
            "hash-password",
            "backup today.backup",
            "backup /today.backup",
        ] {
            assert!(!would_run_as_service_user(line), "{line}");
        }
    }

    #[test]
    fn commands_run_as_service_user_only_if_it_owns_named_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("today");
        let line = |command: &str| format!("{command} {}", file.display());
        fs::write(&file, "").unwrap();
        assert!(
            !would_run_as_service_user(&line("backup"))
                && !would_run_as_service_user(&line("restore"))
        );
        let chown_to_service =
            |path: &Path| std::os::unix::fs::chown(path, Some(SERVICE_UID), None).is_ok();
        if chown_to_service(&file) {
            assert!(
                !would_run_as_service_user(&line("backup"))
                    && would_run_as_service_user(&line("restore"))
            );
        }
        if chown_to_service(dir.path()) {
            assert!(would_run_as_service_user(&line("backup")));
        }
    }

    #[test]
    fn dollar_signs_are_escaped_for_systemd() {
        assert_eq!(escape_dollars(&"a$b$$".into()), "a$$b$$$$");
    }

    #[test]
    fn unit_properties_are_inherited() {
        let unit = include_str!("../../../systemd/tidings.service");
        let inherited = inherited_unit_properties(unit).unwrap();
        assert!(inherited.contains(&"User=tidings"));
        assert!(inherited.contains(&"Environment=TIDINGS_CONFIG=/etc/tidings/tidings.toml"));
        assert!(inherited.contains(&"EnvironmentFile=-/etc/tidings/environment"));
        assert!(inherited.contains(&"LoadCredential=cluster.key:tidings.cluster.key"));
        assert!(inherited.iter().all(|line| !line.starts_with("Exec")));
        // A unit that runs as root would re-execute forever.
        let root_unit = format!("{unit}\n[Service]\nUser=root\n");
        assert_eq!(inherited_unit_properties(&root_unit), None);
    }
}
