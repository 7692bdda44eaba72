//! The `tidings` command line: parses arguments, runs the command and maps errors to exit codes.
//!
//! | module | contents |
//! |---|---|
//! | `args` | commands, options and help texts |
//! | `demo` | configuration and data directory of the demo |
//! | `cluster` | cluster key and status |
//! | `rebalance` | evens out the cluster's clients |
//! | `admin` | users, sessions, keys and admins, via the daemon or directly in the store |
//! | `backup` | backup and restore |
//! | `migrate` | indexes in the application's MongoDB |
//! | `password` | password prompt |
//! | `doctor` | diagnostics |
//! | `health` | health check of the local node |
//! | `reload` | configuration reload |
//! | `tail` | live activity of the cluster |
//! | `token` | explains why a JWT is rejected |
//! | `generate` | man pages and shell completions |
//! | `service` | runs root's commands as the systemd service |
//! | `output` | table formatting |

use std::{
    ffi::OsString,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory, FromArgMatches};
use tidings_common::{
    passwords,
    service::{ServiceError, data_dir},
    stderr,
};
use tidings_config as config;
use tidings_config::{Config, ConfigError, TableCheck};

use crate::{
    auth::{
        admin_rpc::{self, AccountKind, response::EmptyBody},
        jwt::JwtVerifier,
    },
    lifecycle,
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
mod rebalance;
mod reload;
mod service;
mod tail;
mod token;

use args::{Cli, Command};

/// Exit code for invalid usage or configuration, from `sysexits.h`.
const USAGE_EXIT_CODE: u8 = 64;

/// Exit code for an unreachable node or store, from `sysexits.h`.
const UNAVAILABLE_EXIT_CODE: u8 = 69;

/// Runs the command in `args`, whose first element is the program name.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    let parsed = Cli::command()
        .long_version(tidings_common::version::long_version())
        .try_get_matches_from(&args)
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return print_usage(&error),
    };
    let result = match service::run_as_service_if_root(&matches, &args) {
        Some(result) => result.map_err(CliError::from),
        None => run_command(cli.command),
    };
    match result {
        Ok(code) => code,
        // The reader closed the pipe, as `head` does.
        Err(CliError::WriteOutput(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&error);
            ExitCode::from(error.exit_code())
        }
    }
}

fn run_command(command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Serve(settings) => {
            let config = load_config_to_serve(settings.config.as_deref())?;
            Ok(lifecycle::serve(config, settings.config))
        }
        Command::Demo(options) => {
            // The demo ignores configuration files, so that it behaves the same everywhere.
            // Individual variables still apply.
            let env =
                config::process_env_vars().filter(|(name, _)| name != config::CONFIG_FILE_VAR);
            let (config, trader) = demo::prepare_demo(&options, Config::load(None, env)?)?;
            Ok(lifecycle::serve_demo(config, trader))
        }
        Command::Check(settings) => {
            let config = load_config_to_serve(settings.config.as_deref())?;
            if let Some(warning) = lifecycle::unread_file_warning(settings.config.as_deref()) {
                eprintln!("tidings: {warning}");
            }
            let dir = &config.node.data_dir;
            data_dir::check_service_access(dir)
                .map_err(|error| CliError::UnusableDataDir(dir.clone(), error))?;
            print_output(&config::summarize_config(&config))
        }
        Command::Migrate { dry_run, settings } => {
            let config = load_config(settings.config.as_deref())?;
            print_output(&migrate::run(&config, dry_run)?)
        }
        Command::Config => print_output(&config::render_annotated_default_config()),
        Command::User(command) => {
            print_output(&admin::run_account_command(AccountKind::Users, command)?)
        }
        Command::Session(command) => print_output(&admin::run_session_command(command)?),
        Command::Token(args::TokenCommand::Check { token, target }) => {
            let (report, exit_code) = token::check(token, &target)?;
            print_output(&report).map(|_| exit_code)
        }
        Command::Key(command) => print_output(&admin::run_key_command(command)?),
        Command::Admin(command) => {
            print_output(&admin::run_account_command(AccountKind::Admins, command)?)
        }
        Command::Backup { file, target } => print_output(&backup::create_backup(&file, &target)?),
        Command::Restore(command) => print_output(&backup::restore_backup(&command)?),
        Command::Cluster(command) => cluster::run(command),
        Command::Health(target) => print_output(&health::run(&target)?),
        Command::Tail(args) => tail::run(&args),
        Command::Reload(target) => print_output(&reload::run(&target)?),
        Command::Certificate(args::CertificateCommand::Renew(target)) => {
            let format_reply = |_: &EmptyBody| {
                "certificate renewal requested; see the log for the result\n".to_owned()
            };
            print_output(&admin::query_node_and_format_response(
                &target,
                "POST",
                admin_rpc::RENEW_CERTIFICATE_PATH,
                format_reply,
            )?)
        }
        Command::HashPassword(password) => {
            let password = password::read_password(password.password_stdin)?;
            let hash = passwords::hash_strong_password(&password)?;
            print_output(&format!("{hash}\n"))
        }
        Command::Doctor(args) => {
            let (report, is_healthy) = doctor::run(&args)?;
            write_output(&report)?;
            Ok(if is_healthy {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            })
        }
        Command::RunAsService(args) => Ok(service::run(&args)?),
        Command::Generate(artifact) => print_output(&generate::run(artifact)?),
    }
}

/// Error from a CLI command.
#[derive(Debug, thiserror::Error)]
enum CliError {
    /// The configuration is invalid.
    #[error(transparent)]
    InvalidConfig(#[from] ConfigError),
    /// The service cannot write to its data directory.
    #[error("node.data_dir = {0:?} cannot be used: {1}")]
    UnusableDataDir(PathBuf, #[source] io::Error),
    /// The command could not be started as the service.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The settings for tokens are missing, or a key in them cannot be used.
    #[error("{0}")]
    InvalidTokenSettings(String),
    /// Reading a token from standard input failed.
    #[error("cannot read the token: {0}")]
    ReadToken(#[source] io::Error),
    /// The demo's data directory cannot be prepared.
    #[error(transparent)]
    DemoSetup(#[from] demo::DemoError),
    /// A call to the daemon or the store failed.
    #[error(transparent)]
    AdminCall(#[from] admin::AdminError),
    /// Creating the cluster key failed.
    #[error(transparent)]
    CreateClusterKey(#[from] cluster::ClusterKeyError),
    /// The node is running but unhealthy.
    #[error(transparent)]
    UnhealthyNode(#[from] health::UnhealthyError),
    /// Writing the man pages failed.
    #[error(transparent)]
    WriteManPages(#[from] generate::ManPageWriteError),
    /// A backup or restore failed.
    #[error(transparent)]
    Backup(#[from] backup::BackupCommandError),
    /// The MongoDB migration failed.
    #[error(transparent)]
    MongoMigration(#[from] migrate::MigrateError),
    /// Reading the password failed.
    #[error(transparent)]
    PasswordInput(#[from] password::PasswordError),
    /// Hashing the password failed.
    #[error(transparent)]
    PasswordHashing(#[from] passwords::PasswordError),
    /// The command succeeded, but writing its output failed.
    #[error("cannot write the output: {0}")]
    WriteOutput(#[source] io::Error),
}

impl CliError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::InvalidConfig(_)
            | Self::UnusableDataDir(..)
            | Self::InvalidTokenSettings(_)
            | Self::AdminCall(admin::AdminError::InvalidSettings(_))
            | Self::Backup(backup::BackupCommandError::FetchBackup(
                admin::AdminError::InvalidSettings(_),
            ))
            | Self::PasswordInput(password::PasswordError::NoTerminal) => USAGE_EXIT_CODE,
            Self::AdminCall(admin::AdminError::DaemonRequest(admin::ClientError::Rejected {
                code,
                ..
            })) if code == admin_rpc::BAD_SETTINGS_ERROR_CODE => USAGE_EXIT_CODE,
            Self::AdminCall(error) if error.is_unavailable() => UNAVAILABLE_EXIT_CODE,
            Self::Backup(error) if error.is_unavailable() => UNAVAILABLE_EXIT_CODE,
            Self::MongoMigration(error) if error.is_unavailable() => UNAVAILABLE_EXIT_CODE,
            Self::MongoMigration(migrate::MigrateError::InvalidSettings(_)) => USAGE_EXIT_CODE,
            Self::DemoSetup(_)
            | Self::AdminCall(_)
            | Self::Service(_)
            | Self::CreateClusterKey(_)
            | Self::WriteManPages(_)
            | Self::UnhealthyNode(_)
            | Self::Backup(_)
            | Self::MongoMigration(_)
            | Self::PasswordInput(_)
            | Self::PasswordHashing(_)
            | Self::ReadToken(_)
            | Self::WriteOutput(_) => 1,
        }
    }
}

fn load_config(file: Option<&Path>) -> Result<Config, CliError> {
    Ok(Config::load(file, config::process_env_vars())?)
}

/// Loads the settings, and also tries their certificate and keys.
fn load_config_to_serve(file: Option<&Path>) -> Result<Config, ConfigError> {
    let checks = [
        TableCheck {
            table: "tls",
            run: |config| match tidings_common::tls::load_server_cert(config.tls.as_ref()) {
                Ok(_) => Ok(()),
                Err(error) => Err(error.to_string()),
            },
        },
        TableCheck {
            table: "auth.jwt",
            run: |config| JwtVerifier::new(&config.auth.jwt, None).map(drop),
        },
    ];
    Config::load_with_checks(file, config::process_env_vars(), &checks)
}

/// Prints the result of a command that has succeeded.
fn print_output(text: &str) -> Result<ExitCode, CliError> {
    write_output(text)?;
    Ok(ExitCode::SUCCESS)
}

fn write_output(text: &str) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    let written = stdout
        .write_all(output::escape_lines(text).as_bytes())
        .and_then(|()| stdout.flush());
    written.map_err(CliError::WriteOutput)
}

fn print_error(error: &CliError) {
    let message = format!("tidings: {}", output::escape_lines(&error.to_string()));
    stderr::print_lines(tracing::Level::ERROR, &message);
}

/// Prints a clap error or help text. Only `--help` and `--version` count as success.
fn print_usage(error: &clap::Error) -> ExitCode {
    if error.use_stderr() && stderr::is_journal() {
        stderr::print_lines(tracing::Level::ERROR, error.to_string().trim_end());
    } else {
        let _ = error.print();
    }
    if error.use_stderr() {
        ExitCode::from(USAGE_EXIT_CODE)
    } else {
        ExitCode::SUCCESS
    }
}
