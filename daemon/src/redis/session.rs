//! The authentication and protocol version of a connection to either Redis port.

use std::time::{Duration, Instant};

use tidings_common::clock::now_ms;

use super::{
    commands::{self, Port, RequestedProtocol},
    resp::{CommandLimits, Reply},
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
    started_at: Instant,
    /// The API key, once the client has authenticated.
    api_key: Option<String>,
    pub(super) scopes: Scopes,
    pub(super) uses_resp3: bool,
}

impl Session {
    pub(super) fn new(port: Port, api_keys: ApiKeys) -> Self {
        Self {
            port,
            api_keys,
            started_at: Instant::now(),
            api_key: None,
            scopes: Scopes::NONE,
            uses_resp3: false,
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
