//! The authentication, protocol version and transaction of a connection to either Redis port.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tidings_common::clock::now_ms;

use super::{
    commands::{self, Port, RequestedProtocol},
    refusals::{RefusedCommands, is_handshake_probe},
    resp::{CommandLimits, Reply},
    transaction::Transaction,
};
use crate::auth::keys::{ApiKeys, Scopes};

/// Time that a client has to authenticate.
pub(super) const AUTH_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits on commands before authentication.
const UNAUTHENTICATED_LIMITS: CommandLimits = CommandLimits {
    max_args: 10,
    max_arg_bytes: 1 << 10,
    skip_oversized: false,
};

pub(super) struct Session {
    port: Port,
    api_keys: ApiKeys,
    refused_commands: Arc<RefusedCommands>,
    started_at: Instant,
    /// The API key, once the client has authenticated.
    api_key: Option<String>,
    pub(super) scopes: Scopes,
    pub(super) uses_resp3: bool,
    pub(super) transaction: Transaction,
}

impl Session {
    pub(super) fn new(
        port: Port,
        api_keys: ApiKeys,
        refused_commands: Arc<RefusedCommands>,
    ) -> Self {
        Self {
            port,
            api_keys,
            refused_commands,
            started_at: Instant::now(),
            api_key: None,
            scopes: Scopes::NONE,
            uses_resp3: false,
            transaction: Transaction::Closed,
        }
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.api_key.is_some()
    }

    /// Returns the given limits, or much lower ones before authentication.
    pub(super) fn command_limits(&self, max_args: usize, max_arg_bytes: usize) -> CommandLimits {
        match self.api_key {
            None => UNAUTHENTICATED_LIMITS,
            Some(_) => CommandLimits {
                max_args,
                max_arg_bytes,
                skip_oversized: true,
            },
        }
    }

    /// Executes RESET.
    pub(super) fn reset(&mut self) -> Reply {
        *self = Self::new(
            self.port,
            self.api_keys.clone(),
            self.refused_commands.clone(),
        );
        Reply::SimpleString("RESET")
    }

    /// Reports a refused command, aborts its transaction, and returns the reply.
    pub(super) fn refuse(&mut self, command: &[Bytes], error: String) -> Reply {
        let is_harmless = !self.transaction.is_open() && is_handshake_probe(command);
        if self.is_authenticated() && !is_harmless {
            self.refused_commands.record(self.port, command);
        }
        if matches!(command, [name, ..] if name.eq_ignore_ascii_case(b"exec")) {
            self.transaction = Transaction::Closed;
            return Reply::Error(format!(
                "EXECABORT Transaction discarded because of: {error}"
            ));
        }
        self.transaction.abort();
        Reply::Error(error)
    }

    pub(super) fn hello(&mut self, RequestedProtocol(resp3): RequestedProtocol) -> Reply {
        self.uses_resp3 = resp3.unwrap_or(self.uses_resp3);
        commands::hello_reply(self.uses_resp3)
    }

    /// Executes AUTH, or HELLO with credentials.
    pub(super) async fn auth(
        &mut self,
        password: String,
        hello: Option<RequestedProtocol>,
    ) -> Reply {
        match (self.verify(password).await, hello) {
            (Err(reason), _) => Reply::Error(reason),
            (Ok(()), None) => Reply::SimpleString("OK"),
            (Ok(()), Some(hello)) => self.hello(hello),
        }
    }

    /// Returns an error if the key has been revoked, or none was given in time.
    pub(super) async fn recheck_key(&mut self) -> Result<(), Reply> {
        match self.api_key.clone() {
            Some(key) => self.verify(key).await.map_err(Reply::Error),
            None if self.started_at.elapsed() > AUTH_TIMEOUT => {
                Err(Reply::Error("NOAUTH timed out".into()))
            }
            None => Ok(()),
        }
    }

    async fn verify(&mut self, password: String) -> Result<(), String> {
        let caller = self.api_keys.verify(&password, now_ms()).await;
        let caller = caller.map_err(|reason| format!("WRONGPASS {reason}"))?;
        caller
            .require_scope(self.port.scope())
            .map_err(|reason| format!("NOPERM {reason}"))?;
        (self.api_key, self.scopes) = (Some(password), caller.scopes);
        Ok(())
    }
}
