//! Renews the login of a connected socket: with a new token, or by asking the application again.

use serde::Deserialize;
use serde_json::{json, value::RawValue};
use tidings_dataplane::{
    handler::{ClientEvent, Effect, SocketContext},
    login::{ExternalLogin, Login, REFRESH_EVENT_NAME},
};
use tidings_util::timestamp::format_rfc3339;

use super::{
    ChannelHandler,
    access::socket_user_id,
    hook_calls::report_error_effects,
    params::EventError,
    reply::{EventOutcome, to_raw_json},
};
use crate::auth::{logins::RecheckOutcome, sessions::AuthError};

/// The argument of that event: the same object as `auth`, or the token alone.
#[derive(Deserialize)]
#[serde(untagged)]
enum RefreshArgument {
    Object { token: String },
    Token(String),
}

impl ChannelHandler {
    /// Returns whether the node handles `event` as a renewal. Without tokens, the name is the
    /// application's.
    pub(super) fn is_refresh_event(&self, namespace: &str, event: &str) -> bool {
        event == REFRESH_EVENT_NAME
            && self.logins.accepts_tokens()
            && !self.linked_namespaces.is_authenticated_by_server(namespace)
    }

    /// Handles `auth:refresh`, which without a token asks the application again. If that fails,
    /// the socket keeps its login.
    pub(super) fn refresh_token(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        if context.socket.login.and_then(Login::as_external).is_none() {
            return Err(EventError::new(
                "forbidden",
                "the socket did not log in with a token; connect again",
            ));
        }
        let argument = event.event.args.first().copied().unwrap_or(RawValue::NULL);
        let can_recheck = context.socket.login.and_then(Login::recheck).is_some();
        if let Some(clock) = self.logins.removal_clock()
            && can_recheck
            && matches!(argument.get(), "null" | "{}")
        {
            let ack = event.ack_id;
            self.recheck_login(
                context,
                clock.next_number(),
                move |this, login| match login {
                    Some(login) => this.renewal_effects(login, ack),
                    None => {
                        report_error_effects(REFRESH_EVENT_NAME, &unconfirmed_login_error(), ack)
                    }
                },
            );
            return Ok(EventOutcome::Deferred);
        }
        let Ok(RefreshArgument::Object { token } | RefreshArgument::Token(token)) =
            serde_json::from_str(argument.get())
        else {
            return Err(EventError::new(
                "invalid_params",
                "the argument must be an object with the string token",
            ));
        };
        let (this, ack) = (self.clone(), event.ack_id);
        let (user, handshake) = (socket_user_id(context), context.socket.handshake.clone());
        context.push_effect(Effect::SpawnTask(Box::pin(async move {
            let error = match this.logins.authenticate_renewal(&token, &handshake).await {
                Ok((new_user, login)) if *new_user == *user => {
                    return this.renewal_effects(login, ack);
                }
                Ok(_) => EventError::new("user_mismatch", "the token belongs to another user"),
                Err(AuthError::Rejected { code, message }) => {
                    EventError::new(code.as_str(), message)
                }
                Err(_) => unconfirmed_login_error(),
            };
            report_error_effects(REFRESH_EVENT_NAME, &error, ack)
        })));
        Ok(EventOutcome::Deferred)
    }

    /// Asks the application whether a socket's user is still logged in, unless it has answered a
    /// request whose number is above `newer_than`. `then` gets the login if it is confirmed.
    pub(super) fn recheck_login(
        &self,
        context: &mut SocketContext<'_>,
        newer_than: u64,
        then: impl FnOnce(Self, Option<ExternalLogin>) -> Vec<Effect> + Send + 'static,
    ) {
        let authorization = current_authorization(context);
        let (user, handshake) = (socket_user_id(context), context.socket.handshake.clone());
        let this = self.clone();
        context.push_effect(Effect::SpawnTask(Box::pin(async move {
            let outcome = this
                .logins
                .recheck(&user, &handshake, authorization.clone(), newer_than)
                .await;
            vec![Effect::RunCallback(Box::new(move |context| {
                let current = context.socket.login.and_then(Login::as_external);
                let number = |it: &ExternalLogin| it.recheck.as_ref().map(|it| it.request_number);
                let (login, end) = match outcome {
                    // A token that the client has presented meanwhile is not affected.
                    _ if current_authorization(context) != authorization => {
                        (current.cloned(), None)
                    }
                    RecheckOutcome::Confirmed(login)
                        if current.and_then(number) > number(&login) =>
                    {
                        (current.cloned(), None)
                    }
                    RecheckOutcome::Confirmed(login) => (Some(login), None),
                    RecheckOutcome::Ended => (None, Some(Effect::EndLogin)),
                    RecheckOutcome::Doubtful => (None, Some(Effect::ExpireLogin)),
                    RecheckOutcome::Unknown => (None, None),
                };
                context
                    .requested_effects
                    .extend(end.into_iter().chain(then(this, login)));
            }))]
        })));
    }

    /// Returns the effects that replace a login and apply its claims.
    pub(super) fn renewal_effects(self, login: ExternalLogin, ack: Option<u64>) -> Vec<Effect> {
        let expires = login.expires_at_ms.map(format_rfc3339);
        let apply_claims = move |context: &mut SocketContext<'_>| {
            let left = self.leave_forbidden_rooms(context);
            if let Some(id) = ack {
                context.ack(
                    id,
                    to_raw_json(&json!({ "ok": true, "expires": expires, "left": left })),
                );
            }
        };
        vec![
            Effect::RenewLogin(Box::new(Login::External(login))),
            Effect::RunCallback(Box::new(apply_claims)),
        ]
    }
}

/// Returns the error for a request that needed a current answer of the application.
pub(super) fn unconfirmed_login_error() -> EventError {
    EventError::new("unavailable", AuthError::Unavailable.to_string())
}

fn current_authorization(context: &SocketContext<'_>) -> Option<std::sync::Arc<str>> {
    context.socket.login?.recheck()?.authorization.clone()
}
