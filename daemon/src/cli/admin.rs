//! Users, sessions, API keys and admins, from the command line.
//!
//! A running daemon is asked over its admin socket, as it alone may have the store open. When none
//! runs, the store is opened here. Either way the same [`AdminCall`] is performed.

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

/// Why users, sessions and keys are as they were.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// The daemon could not be asked, or refused.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No daemon runs, and its store could not be opened, or what was asked is not possible.
    #[error(transparent)]
    Direct(#[from] DirectError),
    /// The backup could not be written.
    #[error("cannot write the backup: {0}")]
    Write(#[source] std::io::Error),
    /// The settings are wrong, and needed: no daemon runs, or only they say which one is meant.
    #[error("{0}")]
    Settings(String),
    /// The work needs a runtime of its own, which could not be had.
    #[error("cannot start: {0}")]
    Runtime(#[source] std::io::Error),
}

impl AdminError {
    /// Whether neither the daemon nor the store could be reached.
    pub(super) fn is_unavailable(&self) -> bool {
        match self {
            Self::Client(error) => !matches!(error, ClientError::Rejected { .. }),
            Self::Direct(error) => error.is_unavailable(),
            Self::Write(_) | Self::Settings(_) => false,
            Self::Runtime(_) => true,
        }
    }
}

/// Performs a `tidings user` or `tidings admin` command, and answers what to print.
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

/// Performs a `tidings session` command, and answers what to print.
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
                format!("ended the session{}\n", unreachable_nodes_note(response))
            })
        }
    }
}

/// Performs a `tidings key` command, and answers what to print.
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
                format!("{key}Keep the key now: it cannot be shown again.\n{note}")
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
                "ended the key\n".to_owned()
            })
        }
    }
}

/// Asks the running daemon at a path; `text` puts the answer into words for people.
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
        // Perhaps it is another that was meant.
        node.settings()?;
    }
    result
}

/// What the node that keeps its socket there says of itself; none if none runs.
pub(super) async fn fetch_detailed_health(socket: &Path) -> Result<Option<Value>, ClientError> {
    /// It has all at hand.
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
            reason: format!("no answer within {HEALTH_TIMEOUT:?}"),
        }),
    }
}

/// Takes a backup into a file: of the running daemon, or of the store that none has open.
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

/// Performs the call where the target says; `text` puts the answer into words for people.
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

/// The node that is meant. While it runs only its folder has to be known: the settings may be half
/// edited, or lack the secrets that systemd hands to the service alone.
pub(super) struct TargetNode {
    /// Where it is asked.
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

    /// For what is done without it.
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

/// Who performs calls.
enum AdminConnection {
    /// The running daemon.
    Socket(Client),
    /// The store, opened here.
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

/// Sessions come in pages; the rest in one piece.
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

/// What was done to an account, and how many sessions ended by it.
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

/// What is to be known of a change where there are other nodes.
fn legacy_peers_note(response: &Value, noun: &str) -> String {
    match response[THIS_NODE_ONLY_FIELD] == true {
        true => {
            format!("Not on all nodes: those of an earlier release have {noun} of their own.\n")
        }
        false => String::new(),
    }
}

/// Where sessions may go on for a while, if anywhere.
fn unreachable_nodes_note(response: &Value) -> String {
    match cell(&response["unreachable"]) {
        nodes if nodes.is_empty() => nodes,
        nodes => format!("; no answer from {nodes}, where they end once it is reached"),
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
