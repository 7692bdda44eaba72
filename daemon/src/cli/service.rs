//! Re-executes root's commands as the `tidings` service.
//!
//! The command then runs as the service's user and with its configuration. Under systemd it also
//! gets the unit's environment and credentials. This applies only if no option or environment
//! variable selects a node.

use std::{
    ffi::OsString,
    fs::{self, Metadata},
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use clap::{ArgMatches, CommandFactory};
use tidings_common::service::{self, Access, ServiceError};
use tidings_config as config;

use super::args::{Cli, RunAsServiceArgs};

/// Path of the service's configuration file, as installed by the package.
const SERVICE_CONFIG_PATH: &str = "/etc/tidings/tidings.toml";

/// Runs the command as the `tidings` service, if root runs a node command without selecting a
/// node. Returns `None` if this process should run it.
pub(super) fn run_as_service_if_root(
    matches: &ArgMatches,
    args: &[OsString],
) -> Option<Result<ExitCode, ServiceError>> {
    let mut names = std::env::vars_os().map(|(name, _)| name);
    let has_tidings_env = names.any(|name| name.as_encoded_bytes().starts_with(b"TIDINGS_"));
    let is_root = rustix::process::geteuid().is_root();
    let owner = data_dir_metadata();
    let user = owner.as_ref().map(MetadataExt::uid);
    if !is_root || has_tidings_env || !should_run_as_service_user(matches, user) {
        return None;
    }
    if let Some(unit) = service::find_enterable("tidings").filter(|it| !it.runs_as_root()) {
        return Some(service::run_current_program(
            unit,
            required_access(matches),
            &args[1..],
        ));
    }
    let program = std::env::current_exe().ok()?;
    // If `exec` fails, continue as root.
    let _ = build_command_as_data_dir_owner(&program, &args[1..], &owner?).exec();
    None
}

/// Runs `tidings run-as-service`.
pub(super) fn run(args: &RunAsServiceArgs) -> Result<ExitCode, ServiceError> {
    let mut unit = service::read_unit(&args.unit)?;
    if let [old, new] = &args.replace_env_file[..] {
        unit.replace_environment_file(old, new);
    }
    if let Some(assignment) = &args.setenv {
        unit.set_variable(assignment);
    }
    let access = if args.sandbox {
        Access::Sandbox
    } else {
        Access::User
    };
    service::run(&unit, access, &args.command)
}

fn required_access(matches: &ArgMatches) -> Access {
    match matches.subcommand_name() {
        Some("check" | "doctor") => Access::Sandbox,
        _ => Access::User,
    }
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
    if name == "doctor" && leaf.contains_id("url") {
        return false;
    }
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
            "doctor --url https://live.example.com",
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
    fn only_check_and_doctor_enter_the_sandbox() {
        for (line, expected) in [
            ("tidings check", Access::Sandbox),
            ("tidings doctor", Access::Sandbox),
            ("tidings token check", Access::User),
            ("tidings backup /a", Access::User),
            ("tidings restore --check /a", Access::User),
        ] {
            let matches = Cli::command().get_matches_from(line.split(' '));
            assert_eq!(required_access(&matches), expected, "{line}");
        }
    }
}
