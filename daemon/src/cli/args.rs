//! Command-line arguments. The doc comments are the `--help` texts.

use std::{ffi::OsString, num::NonZeroUsize, path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};

use super::doctor::url::{PublicUrl, parse_origin};
use crate::auth::keys::Scope;

const HELP_FOOTER: &str = "Getting started:
  tidings demo                              run a demo page with live quotes; needs no setup
  tidings config > tidings.toml             write a documented configuration file
  tidings check --config tidings.toml       validate and summarize the configuration
  tidings serve --config tidings.toml       run a node until SIGTERM
  tidings reload                            reload the running node's configuration

Granting access:
  tidings user add alice                    add a user who logs in with a password
  tidings session create alice --ttl 8h     create a session for a user of your application
  tidings key create shop --scope emit      create an API key for emitting events
  tidings admin add root                    add an account for the admin page

Emitting an event with an API key:
  curl -H 'Authorization: Bearer KEY' -d '{\"user\":\"alice\",\"event\":\"hello\",\"data\":1}' \\
       http://127.0.0.1:8081/api/v1/emit

Clustering:
  tidings cluster key cluster.key           create the key that all nodes share
  tidings cluster status                    list the nodes, as seen from this one
  tidings cluster slots                     show which nodes own the recoverable rooms

Troubleshooting:
  tidings tail --user alice                 watch a user's connects, subscriptions and events
  tidings doctor                            check the node, its host and its dependencies
  tidings token check < token.txt           explain why a client's JWT is rejected

Backups:
  tidings backup tidings.backup             save users, keys, sessions and more, even while running
  tidings restore tidings.backup            restore into an empty data directory

Environment variables override the configuration file:
TIDINGS_LISTEN__PUBLIC=127.0.0.1:9000 sets `public` in [listen].

Exit codes: 0 success, 1 rejected or failed, 64 invalid usage or configuration, 69 node unreachable.";

/// A Socket.IO gateway that delivers live events to browsers and apps.
#[derive(Debug, Parser)]
#[command(name = "tidings", version, after_help = HELP_FOOTER, subcommand_required = true)]
#[command(arg_required_else_help = false, disable_help_subcommand = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a demo with a simulated market and two users at http://127.0.0.1:8080/
    Demo(DemoArgs),
    /// Run a node; SIGTERM or Ctrl-C shuts it down gracefully
    Serve(ConfigFileArgs),
    /// Validate the configuration and print a summary, without starting a node
    Check(ConfigFileArgs),
    /// Create the MongoDB indexes that snapshots need; safe to run repeatedly
    Migrate {
        /// List the missing indexes without creating them
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        settings: ConfigFileArgs,
    },
    /// Print a configuration file with every setting, its default and its documentation
    Config,
    /// Check the health of the local node; exits with an error if it is not serving
    Health(TargetNodeArgs),
    /// Reload the running node's configuration, like SIGHUP, and print the result
    Reload(TargetNodeArgs),
    /// Manage the TLS certificate obtained through ACME
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Diagnose the node and its host, or a public URL; exits with an error if there is a problem
    Doctor(DoctorArgs),
    /// Watch connects, subscriptions, refusals, recoveries and emits on all nodes, until Ctrl-C
    Tail(TailArgs),
    /// Manage users who log in with a password
    #[command(subcommand)]
    User(AccountCommand),
    /// Manage the sessions that clients connect with
    #[command(subcommand)]
    Session(SessionCommand),
    /// Inspect the tokens (JWT) that clients connect with
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage the API keys that backends use for the HTTP API
    #[command(subcommand)]
    Key(ApiKeyCommand),
    /// Manage accounts for the admin page on the private listener
    #[command(subcommand, mut_subcommands(reword_help_for_admins))]
    Admin(AccountCommand),
    /// Create a cluster key, and inspect or rebalance the cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Back up the node's data to a single file; works whether or not the node is running
    Backup {
        /// Backup file to write, or - for standard output; an existing backup is replaced only once
        /// the new one is complete
        file: PathBuf,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// Restore a backup into an empty data directory; event history is not restored
    Restore(RestoreArgs),
    /// Prompt for a password and print its hash, for admin_ui.password_hash
    HashPassword(PasswordArgs),
    /// Generate man pages or shell completions
    #[command(subcommand)]
    Generate(GenerateCommand),
    /// Run a program with the user and secrets of a systemd service; for the packaging scripts
    #[command(hide = true)]
    RunAsService(RunAsServiceArgs),
}

#[derive(Debug, Args)]
pub(super) struct RunAsServiceArgs {
    /// Name of the service
    #[arg(long, default_value = "tidings")]
    pub(super) unit: String,
    /// Also enter the sandbox of the service
    #[arg(long)]
    pub(super) sandbox: bool,
    /// Read the environment file NEW instead of OLD
    #[arg(long, num_args = 2, value_names = ["OLD", "NEW"], action = clap::ArgAction::Set)]
    pub(super) replace_env_file: Vec<String>,
    /// Set a variable that is not secret
    #[arg(long, value_name = "NAME=VALUE")]
    pub(super) setenv: Option<String>,
    /// Program and its arguments
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(super) enum CertificateCommand {
    /// Make the running node request a new certificate now, for example after a key was leaked
    Renew(TargetNodeArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Verify a token and explain the result; exits with an error if it is rejected
    Check {
        /// The token; if omitted, it is read from standard input and stays out of the shell's history
        token: Option<String>,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum GenerateCommand {
    /// Write a man page for each command
    Man {
        /// Output directory; created if it does not exist
        folder: PathBuf,
    },
    /// Print a shell completion script
    Completions {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
pub(super) struct TailArgs {
    /// Show only this user's sockets and the events that they get, and refused connections
    #[arg(long, value_name = "ID")]
    pub(super) user: Option<String>,
    /// Show only this room, given by its full name such as chat:general
    #[arg(long, value_name = "NAME")]
    pub(super) room: Option<String>,
    /// Show the arguments of emits, with credentials masked
    #[arg(long)]
    pub(super) payloads: bool,
    #[command(flatten)]
    pub(super) target: TargetNodeArgs,
}

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Backup file to restore, or - for standard input
    pub(super) file: PathBuf,
    /// Only verify that the backup is intact, without restoring it
    #[arg(long)]
    pub(super) check: bool,
    /// Whether to restore the backup's sessions, some of which may have been revoked since;
    /// defaults to keep, or to drop in a cluster, where the other nodes have them
    #[arg(long, value_enum, value_name = "CHOICE")]
    pub(super) sessions: Option<SessionRestorePolicy>,
    #[command(flatten)]
    pub(super) target: TargetNodeArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum SessionRestorePolicy {
    /// Restore the sessions, making them valid again
    Keep,
    /// Discard the sessions, so that users must log in again
    Drop,
}

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Generate the key that the nodes of a cluster share
    Key {
        /// New file to write, readable only by you; if omitted, the key is printed
        file: Option<PathBuf>,
    },
    /// Show the nodes, their links and their sync state, as seen from the local node
    Status(TargetNodeArgs),
    /// Show the quorum members and how many slots of recoverable rooms each owns
    Slots(TargetNodeArgs),
    /// Remove a node from the quorum immediately; for emergencies, as removal is normally automatic
    Forget {
        /// The node's id of 16 hex digits, as listed by `tidings cluster slots`
        #[arg(value_name = "ID")]
        id: String,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// Clear a stopped node that holds another cluster's data, and keep a copy
    ///
    /// The node's history, sessions, users and keys move to a new directory beside its store. At its
    /// next start, the node joins the cluster of its seeds.
    Reset(TargetNodeArgs),
    /// Even out the clients across the nodes, for example after adding some
    ///
    /// Nodes above their share ask clients to reconnect through the load balancer, until every
    /// node is within 10% of its share. If that does not help, as with sticky sessions, the
    /// command says why and exits with code 1. After Ctrl-C the rebalance goes on: run the command
    /// again on this node to follow it, or use --stop. To change --rate, stop it first.
    Rebalance(RebalanceArgs),
}

#[derive(Debug, Args)]
pub(super) struct RebalanceArgs {
    /// Clients to disconnect per second in the whole cluster; defaults to cluster.rebalance_rate
    #[arg(long, value_name = "N")]
    pub(super) rate: Option<NonZeroUsize>,
    /// Stop the running rebalance, whichever node started it
    #[arg(long, conflicts_with = "rate")]
    pub(super) stop: bool,
    #[command(flatten)]
    pub(super) target: TargetNodeArgs,
}

#[derive(Debug, Args)]
pub(super) struct DemoArgs {
    /// Delete the data of earlier demo runs
    #[arg(long)]
    pub(super) fresh: bool,
    /// Port of the demo page, 8080 by default; the HTTP API uses the next port
    #[arg(long)]
    pub(super) port: Option<u16>,
}

#[derive(Debug, Args)]
pub(super) struct ConfigFileArgs {
    /// Configuration file; defaults to TIDINGS_CONFIG, or to the built-in settings if that is unset
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

/// Options that select the node to operate on.
#[derive(Debug, Args)]
pub(super) struct TargetNodeArgs {
    #[command(flatten)]
    pub(super) settings: ConfigFileArgs,
    /// The node's data directory, overriding node.data_dir
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    #[command(flatten)]
    pub(super) target: TargetNodeArgs,
    /// Check this public address as a client would, instead of the local node; a path in it
    /// replaces /socket.io/
    #[arg(long, value_name = "URL", conflicts_with_all = ["config", "data_dir"])]
    pub(super) url: Option<PublicUrl>,
    /// With --url, also check that pages from this origin may connect
    #[arg(long, requires = "url", conflicts_with_all = ["config", "data_dir"])]
    #[arg(value_parser = parse_origin)]
    pub(super) origin: Option<String>,
}

// Shared by `tidings user` and `tidings admin`.
#[derive(Debug, Subcommand)]
pub(super) enum AccountCommand {
    /// Add a user on all nodes; prompts for the password
    Add {
        /// Login name
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// Change a user's password and revoke the user's sessions
    Passwd {
        /// Login name
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// List all users
    List(TargetNodeArgs),
    /// Remove a user and revoke the user's sessions
    Remove {
        /// Login name
        name: String,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct PasswordArgs {
    /// Read the password from the first line of standard input instead of prompting
    #[arg(long)]
    pub(super) password_stdin: bool,
}

/// Rewords the help of the shared account subcommands for `tidings admin`.
fn reword_help_for_admins(command: clap::Command) -> clap::Command {
    let about = match command.get_name() {
        "add" => {
            let name = |name: clap::Arg| name.help("Login name");
            let about = "Add an account for the admin page on all nodes; prompts for the password";
            return command.about(about).mut_arg("name", name);
        }
        "passwd" => "Change an admin's password and revoke the admin's sessions",
        "list" => "List all admins",
        _ => "Remove an admin and revoke the admin's sessions",
    };
    command.about(about)
}

#[derive(Debug, Subcommand)]
pub(super) enum SessionCommand {
    /// Create a session that is valid on all nodes and print its id; the user needs no account
    Create {
        /// User id
        user: String,
        /// Session lifetime, such as 30m or 8h; defaults to auth.session_ttl
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        ttl: Option<Duration>,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// List active sessions; treat their ids as secrets
    List {
        /// List only this user's sessions
        #[arg(long, value_name = "USER")]
        user: Option<String>,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// Revoke a session and disconnect its sockets
    Revoke {
        /// Session id; may start with a hyphen
        #[arg(allow_hyphen_values = true)]
        id: String,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum ApiKeyCommand {
    /// Create an API key that is valid on all nodes and print it; it cannot be displayed again
    Create {
        /// Label for the key, such as the name of the backend that uses it
        name: String,
        /// Permission to grant; repeat the option or separate values with commas to grant several
        #[arg(
            long = "scope",
            value_enum,
            value_delimiter = ',',
            required = true,
            value_name = "SCOPE"
        )]
        scopes: Vec<Scope>,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
    /// List API keys, without their secrets
    List(TargetNodeArgs),
    /// Revoke an API key
    Revoke {
        /// Key id, as listed by `tidings key list`
        id: String,
        #[command(flatten)]
        target: TargetNodeArgs,
    },
}

fn parse_duration_arg(text: &str) -> Result<Duration, &'static str> {
    tidings_config::parse_duration(text)
        .ok_or("expected a duration of at most ten years, such as 90s, 30m or 8h")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn session_id_may_start_with_hyphen() {
        for arguments in [["-EKtLz", "--json"], ["--json", "-EKtLz"]] {
            let cli =
                Cli::try_parse_from(["tidings", "session", "revoke"].iter().chain(&arguments));
            let Command::Session(SessionCommand::Revoke { id, target }) = cli.unwrap().command
            else {
                panic!("expected `session revoke`");
            };
            assert_eq!((id.as_str(), target.json), ("-EKtLz", true));
        }
    }
}

#[cfg(test)]
mod golden {
    use clap::CommandFactory;
    use tidings_test_support::golden::{assert_matches_golden_file, list_cli_arguments};

    #[test]
    fn cli_commands_and_flags_match_snapshot() {
        assert_matches_golden_file("commands", &list_cli_arguments(&super::Cli::command()));
    }
}
