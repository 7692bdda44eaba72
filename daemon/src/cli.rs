//! The `tidings` command line: parses arguments, runs the command and maps errors to exit codes.
//!
//! | module | contents |
//! |---|---|
//! | `args` | commands, options and help texts |
//! | `demo` | configuration and data directory of the demo |
//! | `cluster` | cluster key and status |
//! | `admin` | users, sessions, keys and admins, via the daemon or directly in the store |
//! | `backup` | backup and restore |
//! | `migrate` | indexes in the application's MongoDB |
//! | `password` | password prompt |
//! | `doctor` | diagnostics |
//! | `health` | health check of the local node |
//! | `reload` | configuration reload |
//! | `generate` | man pages and shell completions |
//! | `service` | runs root's commands as the systemd service |
//! | `output` | table formatting |

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use serde_json::Value;

use crate::{
    app::admin_rpc::{self, AccountKind},
    config::{self, Config, ConfigError},
    lifecycle, passwords,
};

mod admin;
mod args;
mod backup;
mod cluster;
mod demo;
mod doctor;
mod generate;
mod health;
mod migrate;
mod output;
mod password;
mod reload;
mod service;

use args::{Cli, Command};

/// Exit code for invalid usage or configuration, from `sysexits.h`.
const EX_USAGE: u8 = 64;

/// Exit code for an unreachable node or store, from `sysexits.h`.
const EX_UNAVAILABLE: u8 = 69;

/// Runs the command in `args`, whose first element is the program name.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    let parsed = Cli::command()
        .try_get_matches_from(&args)
        .and_then(|matches| {
            service::exec_as_service_if_root(&matches, &args);
            Cli::from_arg_matches(&matches)
        });
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => return print_usage(&error),
    };
    match run(cli.command) {
        Ok(code) => code,
        // The reader closed the pipe, as `head` does.
        Err(CliError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&error);
            ExitCode::from(error.exit_code())
        }
    }
}

fn run(command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Serve(settings) => {
            let config = load_config(settings.config.as_deref())?;
            Ok(lifecycle::serve(config, settings.config))
        }
        Command::Demo(options) => {
            // The demo ignores configuration files, so that it behaves the same everywhere.
            // Individual variables still apply.
            let env = config::environment().filter(|(name, _)| name != config::CONFIG_FILE_VAR);
            let (config, trader) = demo::prepare(&options, Config::load(None, env)?)?;
            Ok(lifecycle::demo(config, trader))
        }
        Command::Check(settings) => {
            let config = load_config(settings.config.as_deref())?;
            crate::tls::acceptor(config.tls.as_ref())?;
            print(&config::describe(&config))
        }
        Command::Migrate { dry_run, settings } => {
            let config = load_config(settings.config.as_deref())?;
            print(&migrate::run(&config, dry_run)?)
        }
        Command::Config => print(&config::annotated_defaults()),
        Command::User(command) => print(&admin::run_account_command(AccountKind::Users, command)?),
        Command::Session(command) => print(&admin::run_session_command(command)?),
        Command::Key(command) => print(&admin::run_key_command(command)?),
        Command::Admin(command) => {
            print(&admin::run_account_command(AccountKind::Admins, command)?)
        }
        Command::Backup { file, target } => print(&backup::create(&file, &target)?),
        Command::Restore(command) => print(&backup::restore(&command)?),
        Command::Cluster(command) => print(&cluster::run(command)?),
        Command::Health(target) => print(&health::run(&target)?),
        Command::Reload(target) => print(&reload::run(&target)?),
        Command::Certificate(args::Certificate::Renew(target)) => {
            let format_reply = |_: &Value| {
                "certificate renewal requested; see the log for the result\n".to_owned()
            };
            print(&admin::query_running_node(
                &target,
                "POST",
                admin_rpc::RENEW_PATH,
                format_reply,
            )?)
        }
        Command::HashPassword(password) => {
            let password = password::read(password.password_stdin)?;
            let hash = passwords::hash_strong(&password)?;
            print(&format!("{hash}\n"))
        }
        Command::Doctor(target) => {
            let (report, is_healthy) = doctor::run(&target)?;
            print(&report)?;
            Ok(if is_healthy {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            })
        }
        Command::Generate(artifact) => print(&generate::run(artifact)?),
    }
}

/// Error from a CLI command.
#[derive(Debug, thiserror::Error)]
enum CliError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The TLS certificate cannot be loaded.
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsError),
    /// The demo's data directory cannot be prepared.
    #[error(transparent)]
    Demo(#[from] demo::DemoError),
    /// A call to the daemon or the store failed.
    #[error(transparent)]
    Admin(#[from] admin::AdminError),
    /// Creating the cluster key failed.
    #[error(transparent)]
    Cluster(#[from] cluster::ClusterError),
    /// The node is running but unhealthy.
    #[error(transparent)]
    Health(#[from] health::UnhealthyError),
    /// Writing the man pages failed.
    #[error(transparent)]
    Generate(#[from] generate::GenerateError),
    /// A backup or restore failed.
    #[error(transparent)]
    Backup(#[from] backup::BackupCommandError),
    /// The MongoDB migration failed.
    #[error(transparent)]
    Migrate(#[from] migrate::MigrateError),
    /// Reading the password failed.
    #[error(transparent)]
    Password(#[from] password::PasswordError),
    /// Hashing the password failed.
    #[error(transparent)]
    Hash(#[from] passwords::PasswordError),
    /// The command succeeded, but writing its output failed.
    #[error("cannot write the output: {0}")]
    Output(#[source] io::Error),
}

impl CliError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_)
            | Self::Tls(_)
            | Self::Admin(admin::AdminError::Settings(_))
            | Self::Backup(backup::BackupCommandError::Source(admin::AdminError::Settings(_)))
            | Self::Password(password::PasswordError::NoTerminal) => EX_USAGE,
            Self::Admin(admin::AdminError::Client(admin::ClientError::Rejected {
                code, ..
            })) if code == admin_rpc::BAD_SETTINGS_CODE => EX_USAGE,
            Self::Admin(error) if error.is_unavailable() => EX_UNAVAILABLE,
            Self::Backup(error) if error.is_unavailable() => EX_UNAVAILABLE,
            Self::Migrate(error) if error.is_unavailable() => EX_UNAVAILABLE,
            Self::Migrate(migrate::MigrateError::Settings(_)) => EX_USAGE,
            Self::Demo(_)
            | Self::Admin(_)
            | Self::Cluster(_)
            | Self::Generate(_)
            | Self::Health(_)
            | Self::Backup(_)
            | Self::Migrate(_)
            | Self::Password(_)
            | Self::Hash(_)
            | Self::Output(_) => 1,
        }
    }
}

fn load_config(file: Option<&Path>) -> Result<Config, CliError> {
    Ok(Config::load(file, config::environment())?)
}

fn print(text: &str) -> Result<ExitCode, CliError> {
    let mut stdout = io::stdout().lock();
    let written = stdout
        .write_all(output::escape_lines(text).as_bytes())
        .and_then(|()| stdout.flush());
    written.map_err(CliError::Output)?;
    Ok(ExitCode::SUCCESS)
}

fn print_error(error: &CliError) {
    // If standard error is closed, the exit code has to suffice.
    let _ = writeln!(
        io::stderr(),
        "tidings: {}",
        output::escape_lines(&error.to_string())
    );
}

/// Prints a clap error or help text. Only `--help` and `--version` count as success.
fn print_usage(error: &clap::Error) -> ExitCode {
    let _ = error.print();
    if error.use_stderr() {
        ExitCode::from(EX_USAGE)
    } else {
        ExitCode::SUCCESS
    }
}
