//! CLI commands for users, sessions, API keys and admins.
//!
//! A running daemon has exclusive access to the store, so it is called over its admin socket.
//! Otherwise the store is opened directly. Both paths perform the same [`AdminCall`].

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::{
    CliError,
    args::{self, Key, Session, Target},
    output::{key_value_lines, table},
    password,
};
use crate::{
    app::admin_rpc::{
        AccountKind, AdminCall, BACKUP_PATH, DETAILED_HEALTH_PATH, THIS_NODE_ONLY_FIELD,
    },
    config::{self, Config, ConfigError},
};

mod client;
mod direct;

use client::Client;
pub(super) use client::ClientError;
use direct::DirectStore;
pub(super) use direct::{DirectError, check_data_dir};

/// Error from a call to the daemon or the store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// The daemon was unreachable or rejected the request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No daemon is running, and opening the store or performing the call failed.
    #[error(transparent)]
    Direct(#[from] DirectError),
    /// Writing the backup failed.
    #[error("cannot write the backup: {0}")]
    Write(#[source] std::io::Error),
    /// The settings are invalid, and are needed to open the store or to locate the node.
    #[error("{0}")]
    Settings(String),
    /// Starting the async runtime failed.
    #[error("cannot start the async runtime: {0}")]
    Runtime(#[source] std::io::Error),
}

impl AdminError {
    /// Returns whether the daemon or the store was unreachable.
    pub(super) fn is_unavailable(&self) -> bool {
        match self {
            Self::Client(error) => !matches!(error, ClientError::Rejected { .. }),
            Self::Direct(error) => error.is_unavailable(),
            Self::Write(_) | Self::Settings(_) => false,
            Self::Runtime(_) => true,
        }
    }
}

/// Runs a `tidings user` or `tidings admin` command and returns its output.
pub(super) fn run_account_command(
    kind: AccountKind,
    command: args::AccountCommand,
) -> Result<String, CliError> {
    match command {
        args::AccountCommand::Add {
            name,
            password,
            target,
        } => {
            let password = password::read(password.password_stdin)?;
            let added = format!("added {name}\n");
            perform_and_format(
                &target,
                AdminCall::AddAccount {
                    kind,
                    name,
                    password,
                },
                |response| added + &legacy_peers_note(response, kind.name()),
            )
        }
        args::AccountCommand::Passwd {
            name,
            password,
            target,
        } => {
            let password = password::read(password.password_stdin)?;
            let changed = format!("changed the password of {name}");
            let call = AdminCall::SetPassword {
                kind,
                name,
                password,
            };
            perform_and_format(&target, call, |response| {
                format_revocation(&changed, response, kind)
            })
        }
        args::AccountCommand::List(target) => {
            perform_and_format(&target, AdminCall::ListAccounts(kind), |response| {
                let rows = table_rows(response, kind.name(), ["name", "created"]);
                table(["NAME", "CREATED"], &rows)
            })
        }
        args::AccountCommand::Remove { name, target } => {
            let removed = format!("removed {name}");
            let call = AdminCall::RemoveAccount { kind, name };
            perform_and_format(&target, call, |response| {
                format_revocation(&removed, response, kind)
            })
        }
    }
}

/// Runs a `tidings session` command and returns its output.
pub(super) fn run_session_command(command: Session) -> Result<String, CliError> {
    match command {
        Session::Create { user, ttl, target } => {
            let ttl = ttl.as_ref().map(Duration::as_secs);
            perform_and_format(
                &target,
                AdminCall::CreateSession { user, ttl },
                |response| {
                    let fields = ["sessionID", "userId", "expires"];
                    key_value_lines(&fields.map(|name| (name, field(response, name))))
                },
            )
        }
        Session::List { user, target } => perform_and_format(
            &target,
            AdminCall::ListSessions { user, after: None },
            |response| {
                let columns = ["sessionID", "userId", "expires"];
                table(
                    ["SESSION ID", "USER", "EXPIRES"],
                    &table_rows(response, "sessions", columns),
                )
            },
        ),
        Session::Revoke { id, target } => {
            perform_and_format(&target, AdminCall::RevokeSession { id }, |response| {
                format!("revoked the session{}\n", unreachable_nodes_note(response))
            })
        }
    }
}

/// Runs a `tidings key` command and returns its output.
pub(super) fn run_key_command(command: Key) -> Result<String, CliError> {
    match command {
        Key::Create {
            name,
            scopes,
            target,
        } => {
            let scopes = scopes
                .iter()
                .map(|scope| scope.as_str().to_owned())
                .collect();
            perform_and_format(&target, AdminCall::CreateKey { name, scopes }, |response| {
                let key = key_value_lines(&["id", "key"].map(|name| (name, field(response, name))));
                let note = legacy_peers_note(response, "keys");
                format!("{key}Save the key now: it cannot be shown again.\n{note}")
            })
        }
        Key::List(target) => perform_and_format(&target, AdminCall::ListKeys, |response| {
            let columns = ["id", "name", "scopes", "created"];
            table(
                ["ID", "NAME", "SCOPES", "CREATED"],
                &table_rows(response, "keys", columns),
            )
        }),
        Key::Revoke { id, target } => {
            perform_and_format(&target, AdminCall::RevokeKey { id }, |_| {
                "revoked the key\n".to_owned()
            })
        }
    }
}

/// Sends a request to the running daemon and formats the response as JSON or with `format_text`.
pub(super) fn query_running_node(
    target: &Target,
    method: &'static str,
    path: &str,
    format_text: impl FnOnce(&Value) -> String,
) -> Result<String, CliError> {
    Ok(format_output(
        target,
        &request_running_node(target, method, path)?,
        format_text,
    ))
}

fn request_running_node(
    target: &Target,
    method: &'static str,
    path: &str,
) -> Result<Value, AdminError> {
    let node = TargetNode::resolve(target)?;
    let result = block_on(async {
        let mut client = Client::connect(&node.socket).await?;
        Ok::<_, AdminError>(client.request_path(method, path).await?)
    });
    if let Err(AdminError::Client(ClientError::NotRunning(_))) = result {
        // Invalid settings may have pointed to the wrong node, so report them first.
        node.settings()?;
    }
    result
}

/// Fetches the detailed health report from an admin socket. Returns `None` if no node is running.
pub(super) async fn fetch_detailed_health(socket: &Path) -> Result<Option<Value>, ClientError> {
    /// Short, because the report is built from memory.
    const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
    let result = async {
        let mut client = Client::connect(socket).await?;
        client.request_path("GET", DETAILED_HEALTH_PATH).await
    };
    match tokio::time::timeout(HEALTH_TIMEOUT, result).await {
        Ok(Ok(response)) => Ok(Some(response)),
        Ok(Err(ClientError::NotRunning(_))) => Ok(None),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(ClientError::NoResponse {
            socket: socket.to_owned(),
            reason: format!("timed out after {HEALTH_TIMEOUT:?}"),
        }),
    }
}

/// Writes a backup to `out`, from the running daemon or else directly from the store.
pub(super) fn backup(node: &TargetNode, out: &mut File) -> Result<(), AdminError> {
    block_on(async {
        match Client::connect(&node.socket).await {
            Ok(mut client) => client.download(BACKUP_PATH, out).await,
            Err(ClientError::NotRunning(_)) => {
                let config = node.settings()?;
                let direct = DirectStore::open(config).await?;
                let result = direct.backup(config, out).await;
                direct.close().await?;
                result
            }
            Err(error) => Err(error.into()),
        }
    })
}

/// Performs `call` on the target node and formats the response as JSON or with `format_text`.
fn perform_and_format(
    target: &Target,
    call: AdminCall,
    format_text: impl FnOnce(&Value) -> String,
) -> Result<String, CliError> {
    Ok(format_output(
        target,
        &perform_at(target, call)?,
        format_text,
    ))
}

fn perform_at(target: &Target, call: AdminCall) -> Result<Value, AdminError> {
    let node = TargetNode::resolve(target)?;
    block_on(async {
        let mut connection = AdminConnection::open(&node).await?;
        let response = perform_all_pages(&mut connection, call).await;
        connection.close().await?;
        response
    })
}

/// The node that a command applies to.
///
/// For a running node only the data directory is needed. The rest of the settings may be invalid,
/// because they are being edited or lack the secrets that systemd passes only to the service.
pub(super) struct TargetNode {
    /// Path of the node's admin socket.
    pub(super) socket: PathBuf,
    settings: Result<Config, ConfigError>,
}

impl TargetNode {
    pub(super) fn resolve(target: &Target) -> Result<Self, AdminError> {
        let file = target.settings.config.as_deref();
        let mut settings = Config::load(file, config::environment());
        let dir = match (&target.data_dir, &settings) {
            (Some(dir), _) => dir.clone(),
            (None, Ok(config)) => config.node.data_dir.clone(),
            (None, Err(error)) => config::data_dir(file, config::environment())
                .ok_or_else(|| AdminError::Settings(error.to_string()))?,
        };
        let mut node = Config::default().node;
        node.data_dir.clone_from(&dir);
        if let Ok(config) = &mut settings {
            config.node.data_dir = dir;
        }
        Ok(Self {
            socket: node.admin_socket(),
            settings,
        })
    }

    /// Returns the full configuration, which is needed when no daemon is running.
    pub(super) fn settings(&self) -> Result<&Config, AdminError> {
        let settings = self.settings.as_ref();
        settings.map_err(|error| AdminError::Settings(error.to_string()))
    }
}

pub(super) fn format_output(
    target: &Target,
    response: &Value,
    format_text: impl FnOnce(&Value) -> String,
) -> String {
    if target.json {
        format!("{response}\n")
    } else {
        format_text(response)
    }
}

fn block_on<T>(work: impl Future<Output = Result<T, AdminError>>) -> Result<T, AdminError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(AdminError::Runtime)?.block_on(work)
}

/// Connection over which admin calls are performed.
enum AdminConnection {
    /// Admin socket of the running daemon.
    Socket(Client),
    /// Store opened by this process.
    Direct(DirectStore),
}

impl AdminConnection {
    async fn open(node: &TargetNode) -> Result<Self, AdminError> {
        match Client::connect(&node.socket).await {
            Ok(client) => Ok(Self::Socket(client)),
            Err(ClientError::NotRunning(_)) => {
                let direct = DirectStore::open(node.settings()?).await?;
                Ok(Self::Direct(direct))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn perform(&mut self, call: &AdminCall) -> Result<Value, AdminError> {
        match self {
            Self::Socket(client) => Ok(client.perform(call).await?),
            Self::Direct(direct) => Ok(direct.perform(call).await?),
        }
    }

    async fn close(self) -> Result<(), AdminError> {
        match self {
            Self::Socket(_) => Ok(()),
            Self::Direct(direct) => Ok(direct.close().await?),
        }
    }
}

/// Performs `call` and, for a session list, fetches and merges all pages.
async fn perform_all_pages(
    connection: &mut AdminConnection,
    call: AdminCall,
) -> Result<Value, AdminError> {
    let mut response = connection.perform(&call).await?;
    while let (AdminCall::ListSessions { user, .. }, Some(next)) =
        (&call, response["next"].as_str())
    {
        let call = AdminCall::ListSessions {
            user: user.clone(),
            after: Some(next.to_owned()),
        };
        let mut page = connection.perform(&call).await?;
        if let (Some(all), Some(more)) = (
            response["sessions"].as_array_mut(),
            page["sessions"].as_array_mut(),
        ) {
            all.append(more);
        }
        response["next"] = page["next"].take();
    }
    if let Some(response) = response.as_object_mut() {
        response.remove("next");
    }
    Ok(response)
}

fn field<'v>(response: &'v Value, name: &str) -> &'v str {
    response[name].as_str().unwrap_or_default()
}

/// Formats an account change with the number of sessions that it revoked.
fn format_revocation(action: &str, response: &Value, kind: AccountKind) -> String {
    let (unreachable, note) = (
        unreachable_nodes_note(response),
        legacy_peers_note(response, kind.name()),
    );
    match response["sessionsEnded"].as_u64() {
        Some(1) => format!("{action}; 1 session ended{unreachable}\n{note}"),
        count => format!(
            "{action}; {} sessions ended{unreachable}\n{note}",
            count.unwrap_or_default()
        ),
    }
}

/// Returns a note if peers on an older release did not receive the change.
fn legacy_peers_note(response: &Value, noun: &str) -> String {
    match response[THIS_NODE_ONLY_FIELD] == true {
        true => {
            format!(
                "Not applied on all nodes: nodes that run an older release keep their own \
                 {noun}.\n"
            )
        }
        false => String::new(),
    }
}

/// Returns a note listing the nodes that have not applied a revocation yet, if any.
fn unreachable_nodes_note(response: &Value) -> String {
    match cell(&response["unreachable"]) {
        nodes if nodes.is_empty() => nodes,
        nodes => format!(
            "; no response from {nodes}, where the revocation takes effect once they are reachable"
        ),
    }
}

fn table_rows<const N: usize>(
    response: &Value,
    list: &str,
    columns: [&str; N],
) -> Vec<[String; N]> {
    let items = response[list]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    items
        .iter()
        .map(|item| columns.map(|column| cell(&item[column])))
        .collect()
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
