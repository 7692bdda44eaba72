//! CLI commands for users, sessions, API keys and admins.
//!
//! A running daemon has exclusive access to the store, so it is called over its admin socket.
//! Otherwise the store is opened directly. Both paths perform the same [`AdminCall`].

use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tidings_config as config;
use tidings_config::{Config, ConfigError};

use super::{
    CliError,
    args::{self, ApiKeyCommand, SessionCommand, TargetNodeArgs},
    output::{format_key_value_lines, format_table},
    password,
};
use crate::{
    auth::{
        accounts::SessionView,
        admin_rpc::{
            AccountKind, AdminCall, BACKUP_PATH, DETAILED_HEALTH_PATH,
            response::{
                AccountList, ApiKeyList, CreatedApiKey, EmptyBody, Replicated, Revocation,
                SessionPage,
            },
        },
    },
    http::bodies::health::DetailedHealthBody,
    json::{to_json, to_json_text},
};

mod client;
mod direct;

use client::AdminSocketClient;
pub(super) use client::ClientError;
use direct::OfflineStore;
pub(super) use direct::{OfflineStoreError, check_data_dir};

/// Error from a call to the daemon or the store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// The daemon was unreachable or rejected the request.
    #[error(transparent)]
    DaemonRequest(#[from] ClientError),
    /// No daemon is running, and opening the store or performing the call failed.
    #[error(transparent)]
    DirectStoreAccess(#[from] OfflineStoreError),
    /// A change is stored on this node, but these nodes did not confirm it.
    #[error(
        "the change is not confirmed: this node has stored it, and passes it to {0} once they are \
         in contact; to apply a removal now, repeat it there"
    )]
    Unconfirmed(String),
    /// Writing the backup failed.
    #[error("cannot write the backup: {0}")]
    WriteBackup(#[source] std::io::Error),
    /// The settings are invalid, and are needed to open the store or to locate the node.
    #[error("{0}")]
    InvalidSettings(String),
    /// Starting the async runtime failed.
    #[error("cannot start the async runtime: {0}")]
    StartRuntime(#[source] std::io::Error),
}

impl AdminError {
    /// Returns whether the daemon, its peers or the store were unreachable.
    pub(super) fn is_unavailable(&self) -> bool {
        match self {
            Self::DaemonRequest(error) => !matches!(error, ClientError::Rejected { .. }),
            Self::DirectStoreAccess(error) => error.is_unavailable(),
            Self::WriteBackup(_) | Self::InvalidSettings(_) => false,
            Self::Unconfirmed(_) | Self::StartRuntime(_) => true,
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
            let password = password::read_password(password.password_stdin)?;
            let added = format!("added {name}\n");
            run_admin_call_and_format_result(
                &target,
                AdminCall::AddAccount {
                    kind,
                    name,
                    password,
                },
                |_: &EmptyBody| added,
            )
        }
        args::AccountCommand::Passwd {
            name,
            password,
            target,
        } => {
            let password = password::read_password(password.password_stdin)?;
            let changed = format!("changed the password of {name}");
            let call = AdminCall::SetPassword {
                kind,
                name,
                password,
            };
            run_admin_call_and_format_result(&target, call, |response| {
                format_account_change(&changed, response)
            })
        }
        args::AccountCommand::List(target) => run_admin_call_and_format_result(
            &target,
            AdminCall::ListAccounts(kind),
            format_accounts,
        ),
        args::AccountCommand::Remove { name, target } => {
            let removed = format!("removed {name}");
            let call = AdminCall::RemoveAccount { kind, name };
            run_admin_call_and_format_result(&target, call, |response| {
                format_account_change(&removed, response)
            })
        }
    }
}

/// Runs a `tidings session` command and returns its output.
pub(super) fn run_session_command(command: SessionCommand) -> Result<String, CliError> {
    match command {
        SessionCommand::Create { user, ttl, target } => {
            let ttl_secs = ttl.as_ref().map(Duration::as_secs);
            run_admin_call_and_format_result(
                &target,
                AdminCall::CreateSession { user, ttl_secs },
                |session: &SessionView| {
                    format_key_value_lines(&[
                        ("sessionID", &session.session_id),
                        ("userId", &session.user_id),
                        ("expires", &session.expires),
                    ])
                },
            )
        }
        SessionCommand::List { user, target } => run_admin_call_and_format_result(
            &target,
            AdminCall::ListSessions {
                user,
                after_session_id: None,
            },
            format_sessions,
        ),
        SessionCommand::Revoke { id, target } => run_admin_call_and_format_result(
            &target,
            AdminCall::RevokeSession { id },
            format_session_revocation,
        ),
    }
}

/// Runs a `tidings key` command and returns its output.
pub(super) fn run_key_command(command: ApiKeyCommand) -> Result<String, CliError> {
    match command {
        ApiKeyCommand::Create {
            name,
            scopes,
            target,
        } => {
            let scopes = scopes
                .iter()
                .map(|scope| scope.as_str().to_owned())
                .collect();
            run_admin_call_and_format_result(
                &target,
                AdminCall::CreateApiKey { name, scopes },
                |CreatedApiKey { metadata, token }: &CreatedApiKey| {
                    let key = format_key_value_lines(&[("id", &metadata.id), ("key", token)]);
                    format!("{key}Save the key now: it cannot be shown again.\n")
                },
            )
        }
        ApiKeyCommand::List(target) => {
            run_admin_call_and_format_result(&target, AdminCall::ListApiKeys, format_api_keys)
        }
        ApiKeyCommand::Revoke { id, target } => run_admin_call_and_format_result(
            &target,
            AdminCall::RevokeApiKey { id },
            |_: &EmptyBody| "revoked the key\n".to_owned(),
        ),
    }
}

/// Sends a request to the running daemon and formats the response as JSON or with `format_text`.
pub(super) fn query_node_and_format_response<T: DeserializeOwned>(
    target: &TargetNodeArgs,
    method: &'static str,
    path: &str,
    format_text: impl FnOnce(&T) -> String,
) -> Result<String, CliError> {
    let response = send_request_to_running_node(target, method, path)?;
    format_response(target, &response, format_text)
}

pub(super) fn send_request_to_running_node(
    target: &TargetNodeArgs,
    method: &'static str,
    path: &str,
) -> Result<Value, AdminError> {
    send_request(&TargetNode::resolve(target)?, method, path, None)
}

/// Sends a request to the admin socket of a running node.
pub(super) fn send_request(
    node: &TargetNode,
    method: &'static str,
    path: &str,
    body: Option<Value>,
) -> Result<Value, AdminError> {
    let result = block_on(async {
        let mut client = AdminSocketClient::connect(&node.admin_socket_path).await?;
        Ok::<_, AdminError>(client.request_json((method, path.to_owned(), body)).await?)
    });
    if let Err(AdminError::DaemonRequest(ClientError::DaemonNotRunning(_))) = result {
        // Invalid settings may have pointed to the wrong node, so report them first.
        node.settings()?;
    }
    result
}

/// Fetches the detailed health report from an admin socket. Returns `None` if no node is running.
pub(super) async fn fetch_detailed_health(
    socket: &Path,
) -> Result<Option<DetailedHealthBody>, ClientError> {
    fetch_report(socket, DETAILED_HEALTH_PATH).await
}

/// Fetches the status report at `path`. Returns `None` if no daemon is running.
pub(super) async fn fetch_report<T: DeserializeOwned>(
    socket: &Path,
    path: &str,
) -> Result<Option<T>, ClientError> {
    /// Timeout for the request. Short, because the daemon builds its report from memory.
    const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
    let result = async {
        let mut client = AdminSocketClient::connect(socket).await?;
        client.request_without_body("GET", path).await
    };
    match tokio::time::timeout(REPORT_TIMEOUT, result).await {
        Ok(Ok(response)) => client::parse_response(&response).map(Some),
        Ok(Err(ClientError::DaemonNotRunning(_))) => Ok(None),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(ClientError::NoResponse {
            socket_path: socket.to_owned(),
            reason: format!("timed out after {REPORT_TIMEOUT:?}"),
        }),
    }
}

/// Writes a backup to `out`, from the running daemon or else directly from the store.
pub(super) fn write_backup(node: &TargetNode, out: &mut File) -> Result<(), AdminError> {
    block_on(async {
        match AdminSocketClient::connect(&node.admin_socket_path).await {
            Ok(mut client) => client.download(BACKUP_PATH, out).await,
            Err(ClientError::DaemonNotRunning(_)) => {
                let config = node.settings()?;
                let direct = OfflineStore::open(config).await?;
                let result = direct.write_backup(config, out).await;
                direct.close().await?;
                result
            }
            Err(error) => Err(error.into()),
        }
    })
}

/// Performs `call` on the target node and formats the response as JSON or with `format_text`.
/// An unconfirmed change prints its result too, which may be the only copy of a key, and then fails.
fn run_admin_call_and_format_result<T: DeserializeOwned>(
    target: &TargetNodeArgs,
    call: AdminCall,
    format_text: impl FnOnce(&T) -> String,
) -> Result<String, CliError> {
    let response = run_admin_call_on_node(target, call)?;
    let output = format_response(target, &response, format_text)?;
    let replicated: Replicated<EmptyBody> = parse_response(&response)?;
    let error = match &replicated.nodes_out_of_contact[..] {
        [] => return Ok(output),
        nodes => AdminError::Unconfirmed(nodes.join(", ")),
    };
    // The exit code must report the change, even if the output's reader has gone.
    let _ = super::write_output(&output);
    Err(error.into())
}

fn run_admin_call_on_node(target: &TargetNodeArgs, call: AdminCall) -> Result<Value, AdminError> {
    let node = TargetNode::resolve(target)?;
    block_on(async {
        let mut connection = AdminConnection::open(&node).await?;
        let response = execute_paginated_call(&mut connection, call).await;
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
    pub(super) admin_socket_path: PathBuf,
    settings: Result<Config, ConfigError>,
}

impl TargetNode {
    pub(super) fn resolve(target: &TargetNodeArgs) -> Result<Self, AdminError> {
        let file = target.settings.config.as_deref();
        let mut settings = Config::load(file, config::process_env_vars());
        let dir = match (&target.data_dir, &settings) {
            (Some(dir), _) => dir.clone(),
            (None, Ok(config)) => config.node.data_dir.clone(),
            (None, Err(error)) => config::find_data_dir(file, config::process_env_vars())
                .ok_or_else(|| AdminError::InvalidSettings(error.to_string()))?,
        };
        let mut node = Config::default().node;
        node.data_dir.clone_from(&dir);
        if let Ok(config) = &mut settings {
            config.node.data_dir = dir;
        }
        Ok(Self {
            admin_socket_path: node.admin_socket_path(),
            settings,
        })
    }

    /// Returns the full configuration, which is needed when no daemon is running.
    pub(super) fn settings(&self) -> Result<&Config, AdminError> {
        let settings = self.settings.as_ref();
        settings.map_err(|error| AdminError::InvalidSettings(error.to_string()))
    }
}

/// Reads a response as the type that the daemon wrote.
pub(super) fn parse_response<T: DeserializeOwned>(response: &Value) -> Result<T, AdminError> {
    Ok(client::parse_response(response)?)
}

/// Formats a response with `format_text`, or as JSON, including the fields that `T` does not have.
pub(super) fn format_response<T: DeserializeOwned>(
    target: &TargetNodeArgs,
    response: &Value,
    format_text: impl FnOnce(&T) -> String,
) -> Result<String, CliError> {
    Ok(match target.json {
        true => format!("{response}\n"),
        false => format_text(&parse_response(response)?),
    })
}

/// Formats a report as JSON or with `format_text`.
pub(super) fn format_output<T: Serialize>(
    target: &TargetNodeArgs,
    report: &T,
    format_text: impl FnOnce(&T) -> String,
) -> String {
    match target.json {
        true => to_json_text(report) + "\n",
        false => format_text(report),
    }
}

pub(super) fn block_on<T>(
    work: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, AdminError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(AdminError::StartRuntime)?.block_on(work)
}

/// Connection over which admin calls are performed.
enum AdminConnection {
    /// Admin socket of the running daemon.
    DaemonSocket(AdminSocketClient),
    /// Store opened by this process.
    DirectStore(OfflineStore),
}

impl AdminConnection {
    async fn open(node: &TargetNode) -> Result<Self, AdminError> {
        match AdminSocketClient::connect(&node.admin_socket_path).await {
            Ok(client) => Ok(Self::DaemonSocket(client)),
            Err(ClientError::DaemonNotRunning(_)) => {
                let direct = OfflineStore::open(node.settings()?).await?;
                Ok(Self::DirectStore(direct))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn execute_admin_call(&mut self, call: &AdminCall) -> Result<Value, AdminError> {
        match self {
            Self::DaemonSocket(client) => Ok(client.send_account_call(call).await?),
            Self::DirectStore(direct) => Ok(direct.execute_account_call(call).await?),
        }
    }

    async fn close(self) -> Result<(), AdminError> {
        match self {
            Self::DaemonSocket(_) => Ok(()),
            Self::DirectStore(direct) => Ok(direct.close().await?),
        }
    }
}

/// Performs `call` and, for a session list, fetches and merges all pages.
async fn execute_paginated_call(
    connection: &mut AdminConnection,
    call: AdminCall,
) -> Result<Value, AdminError> {
    let response = connection.execute_admin_call(&call).await?;
    let AdminCall::ListSessions { user, .. } = call else {
        return Ok(response);
    };
    let mut all: SessionPage<Value> = parse_response(&response)?;
    while let Some(next) = all.next {
        let call = AdminCall::ListSessions {
            user: user.clone(),
            after_session_id: Some(next),
        };
        let page: SessionPage<Value> =
            parse_response(&connection.execute_admin_call(&call).await?)?;
        all.sessions.extend(page.sessions);
        all.next = page.next;
    }
    Ok(to_json(all))
}

fn format_accounts(list: &AccountList) -> String {
    let accounts = list.users.iter().chain(&list.admins).flatten();
    let rows = accounts.map(|it| [it.name.clone(), it.created.clone()]);
    format_table(["NAME", "CREATED"], &Vec::from_iter(rows))
}

fn format_sessions(page: &SessionPage<SessionView>) -> String {
    let sessions = page.sessions.iter().cloned();
    let rows = sessions.map(|it| [it.session_id, it.user_id, it.expires]);
    format_table(["SESSION ID", "USER", "EXPIRES"], &Vec::from_iter(rows))
}

fn format_api_keys(list: &ApiKeyList) -> String {
    let keys = list.keys.iter().cloned();
    let rows = keys.map(|it| [it.id, it.name, it.scopes.to_string(), it.created]);
    format_table(["ID", "NAME", "SCOPES", "CREATED"], &Vec::from_iter(rows))
}

/// Formats an account change with the number of sessions that it revoked.
fn format_account_change(action: &str, response: &Revocation) -> String {
    let warning = warning_line(response);
    match response.sessions_ended {
        1 => format!("{action}; 1 session ended\n{warning}"),
        count => format!("{action}; {count} sessions ended\n{warning}"),
    }
}

fn format_session_revocation(response: &Revocation) -> String {
    let action = match response.warning {
        Some(_) => "disconnected the session's sockets",
        None => "revoked the session",
    };
    format!("{action}\n{}", warning_line(response))
}

fn warning_line(response: &Revocation) -> String {
    let warning = response.warning.as_ref();
    warning.map_or_else(String::new, |it| format!("warning: {it}\n"))
}
