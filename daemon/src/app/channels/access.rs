//! Admits clients, and checks which rooms their logins entitle them to.

use std::{cell::LazyCell, sync::Arc};

use serde_json::json;

use super::{
    ChannelHandler,
    params::{EventError, RejectedParamValue, ValidatedSubscriptions},
    reply::to_raw_json,
    subscribe::socket_user_id,
    user_room_name,
};
use crate::{
    app::{
        auth::{AuthError, RejectionCode},
        logins::has_explicit_credentials,
    },
    claims::{ClaimSet, Claims},
    config::{self, Applicant, Channel},
    handler::{AdmittedClient, ConnectError, ConnectRequest, Effect, SocketContext, SocketView},
    login::Login,
    protocol::reason::Reason,
    rejection_log::{Cause, log_rejection},
};

/// Maximum size of the claims in a presence event. A list of users repeats them up to 1,000 times.
const MAX_PRESENCE_CLAIMS_BYTES: usize = 1024;

impl ChannelHandler {
    /// Turns the outcome of an authentication into the admission of a user or a guest.
    pub(super) fn admit(
        &self,
        request: &ConnectRequest,
        authenticated: Result<AdmittedClient, AuthError>,
    ) -> Result<AdmittedClient, ConnectError> {
        let namespace = &*request.namespace;
        let admits_guests = || {
            let channels = self.channels.load();
            channels
                .values()
                .any(|it| it.guests && self.is_channel_in_namespace(it, namespace))
        };
        match authenticated {
            Ok(mut client) => {
                let (user, login) = (client.user.as_deref(), client.login.as_deref());
                let own_room = user.map(user_room_name).filter(|room| {
                    let is_permitted = self.permits(namespace, user, login, room);
                    if !is_permitted {
                        log_rejection(Cause::ForeignRoom, || room.to_string());
                    }
                    is_permitted
                });
                client.initial_rooms = own_room.into_iter().collect();
                Ok(client)
            }
            Err(AuthError::Rejected { .. })
                if !has_explicit_credentials(request) && admits_guests() =>
            {
                Ok(AdmittedClient {
                    login: Some(Box::new(Login::Guest)),
                    ..AdmittedClient::default()
                })
            }
            Err(error) => Err(to_connect_error(error, request)),
        }
    }

    /// Returns whether a login entitles its user, or a guest, to a room.
    pub(super) fn permits(
        &self,
        namespace: &str,
        user: Option<&str>,
        login: Option<&Login>,
        room: &str,
    ) -> bool {
        let channels = self.channels.load();
        let channels = channels
            .values()
            .filter(|it| self.is_channel_in_namespace(it, namespace));
        with_applicant(user, login, |applicant| {
            config::is_room_permitted(channels, self.logins.user_id_rule(), applicant, room)
        })
    }

    /// Moves the subscriptions that the socket is not entitled to among the rejected values.
    pub(super) fn retain_permitted(
        &self,
        socket: &SocketView<'_>,
        channel: &Channel,
        selection: &mut ValidatedSubscriptions,
    ) -> Result<(), EventError> {
        check_channel_access(socket, channel)?;
        let user = logged_in_user(socket);
        selection.accepted_subscriptions.retain(|subscription| {
            let mut rooms = subscription.rooms.iter();
            let Some(room) =
                rooms.find(|room| !self.permits(socket.namespace, user, socket.login, room))
            else {
                return true;
            };
            log_rejection(Cause::ForeignRoom, || {
                format!("{room} for {}", user.unwrap_or("a guest"))
            });
            selection.rejected_values.push(RejectedParamValue {
                value: to_raw_json(&subscription.client_facing_id),
                code: "forbidden",
                message: format!(
                    "the room {room:?} may belong to another user or needs other claims"
                ),
            });
            false
        });
        Ok(())
    }

    /// Leaves the rooms that the socket's login no longer entitles it to, and returns them.
    pub(super) fn leave_forbidden_rooms(&self, context: &mut SocketContext<'_>) -> Vec<Arc<str>> {
        let socket = context.socket;
        let is_forbidden = |room: &&Arc<str>| {
            !socket.join_log.is_assigned(room)
                && self.is_channel_room(socket.namespace, room)
                && !self.permits(
                    socket.namespace,
                    logged_in_user(&socket),
                    socket.login,
                    room,
                )
        };
        let rooms = context
            .rooms
            .iter()
            .filter(|room| ***room != *crate::event::BROADCAST_ROOM);
        let forbidden: Vec<_> = rooms.filter(is_forbidden).cloned().collect();
        for room in &forbidden {
            self.release_subscription_quota(socket.id, &socket_user_id(context), room);
            context.push_effect(Effect::LeaveRoom(room.clone()));
        }
        forbidden
    }

    /// Returns the claims that the channels of a room show in presence events.
    pub(super) fn select_presence_claims(
        &self,
        namespace: &str,
        room: &str,
        claims: &Claims,
    ) -> Claims {
        let channels = self.channels.load();
        let has_room = |channel: &&Channel| {
            self.is_channel_in_namespace(channel, namespace)
                && channel.rooms.iter().any(|it| it.matches(room))
        };
        let names: Vec<_> = channels
            .values()
            .filter(has_room)
            .flat_map(|it| &it.presence_claims)
            .collect();
        if names.is_empty() {
            return Claims::default();
        }
        let selected = claims.parse().select(names.into_iter().map(String::as_str));
        let fits = selected
            .as_json()
            .is_some_and(|it| it.get().len() <= MAX_PRESENCE_CLAIMS_BYTES);
        if fits { selected } else { Claims::default() }
    }
}

/// Fails unless the socket meets a channel's `guests` and `require` settings.
pub(super) fn check_channel_access(
    socket: &SocketView<'_>,
    channel: &Channel,
) -> Result<(), EventError> {
    let user = logged_in_user(socket);
    match (
        with_applicant(user, socket.login, |it| channel.admits(it)),
        user,
    ) {
        (true, _) => Ok(()),
        (false, Some(_)) => Err(EventError::new(
            "forbidden",
            "the login lacks a claim that this channel requires",
        )),
        (false, None) => Err(login_required_error()),
    }
}

/// Returns the error for a guest who tries something that only users may.
pub(super) fn login_required_error() -> EventError {
    EventError::new("unauthorized", "this needs a login")
}

/// Returns the socket's user, unless it is a guest.
pub(super) fn logged_in_user<'a>(socket: &SocketView<'a>) -> Option<&'a str> {
    let user = socket
        .user
        .filter(|_| !socket.login.is_some_and(Login::is_guest));
    user.map(|user| &**user)
}

/// Parses the claims of a login.
pub(super) fn parse_claims(login: Option<&Login>) -> ClaimSet<'_> {
    login
        .and_then(Login::claims)
        .map(Claims::parse)
        .unwrap_or_default()
}

fn with_applicant<T>(
    user: Option<&str>,
    login: Option<&Login>,
    decide: impl FnOnce(Applicant<'_>) -> T,
) -> T {
    // Most rooms need no claim.
    let claims = LazyCell::new(|| parse_claims(login));
    let has_claim = &|name: &str, value: &str| claims.contains(name, value);
    decide(Applicant { user, has_claim })
}

/// Converts an authentication error for the protocol. Also logs it, since pages often hide it.
fn to_connect_error(error: AuthError, request: &ConnectRequest) -> ConnectError {
    match error {
        AuthError::Rejected { code, message } => {
            let cause = match code {
                RejectionCode::InvalidToken
                | RejectionCode::ExpiredToken
                | RejectionCode::RevokedToken => Cause::InvalidToken,
                RejectionCode::Unauthorized => Cause::RejectedByApplication,
                RejectionCode::InvalidUser => Cause::InvalidUserId,
                _ => Cause::InvalidSession,
            };
            let code = code.as_str();
            log_rejection(cause, || {
                format!("{code}: {message}, from {}", request.handshake.ip)
            });
            let data = Some(to_raw_json(&json!({ "code": code })));
            ConnectError::Permanent { message, data }
        }
        AuthError::SessionLookupFailed(error) => {
            tracing::warn!(%error, "failed to look up a session");
            ConnectError::Transient(Reason::Unavailable)
        }
        AuthError::Unavailable => ConnectError::Transient(Reason::Unavailable),
    }
}
