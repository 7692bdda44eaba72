//! Admits clients, and checks which rooms their logins entitle them to.

use std::{
    cell::{LazyCell, RefCell},
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde_json::json;
use tidings_common::{
    claims::{ClaimSet, Claims},
    rejection_log::{Cause, log_rejection},
};
use tidings_config as config;
use tidings_config::{Applicant, Channel};
use tidings_dataplane::{
    event::BROADCAST_ROOM,
    handler::{AdmittedClient, ConnectError, ConnectRequest, Effect, SocketContext, SocketView},
    login::{Login, LossReason},
};
use tidings_protocol::reason::Reason;

use super::{
    ChannelHandler,
    params::{EventError, RejectedParamValue, ValidatedSubscriptions},
    reply::to_raw_json,
    user_room_name,
};
use crate::auth::{
    logins::has_explicit_credentials,
    sessions::{AuthError, RejectionCode, rejection_error},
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
                let own_room = user.map(user_room_name);
                if own_room
                    .as_ref()
                    .is_some_and(|room| !self.permits(namespace, user, login, room))
                {
                    let message = "a channel gives the room of this user id to another user";
                    let error = rejection_error(RejectionCode::InvalidUser, message);
                    return Err(to_connect_error(error, request));
                }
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
        with_applicant(user, login, |applicant| {
            self.permits_applicant(namespace, applicant, room)
        })
    }

    fn permits_applicant(&self, namespace: &str, applicant: Applicant<'_>, room: &str) -> bool {
        let channels = self.channels.load();
        let channels = channels
            .values()
            .filter(|it| self.is_channel_in_namespace(it, namespace));
        config::is_room_permitted(channels, self.logins.user_id_rule(), applicant, room)
    }

    /// Returns whether this channel alone entitles a socket to a room.
    pub(super) fn channel_permits(
        &self,
        channel: &Channel,
        socket: &SocketView<'_>,
        room: &str,
    ) -> bool {
        with_applicant(logged_in_user(socket), socket.login, |applicant| {
            channel.grants_room(self.logins.user_id_rule(), applicant, room)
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
        let subscriptions = std::mem::take(&mut selection.accepted_subscriptions);
        with_applicant(user, socket.login, |applicant| {
            for subscription in subscriptions {
                let mut rooms = subscription.rooms.iter();
                match rooms.find(|room| !self.permits_applicant(socket.namespace, applicant, room))
                {
                    None => selection.accepted_subscriptions.push(subscription),
                    Some(room) => {
                        let id = &subscription.client_facing_id;
                        selection.rejected_values.push(reject_room(id, room, user));
                    }
                }
            }
        });
        Ok(())
    }

    /// Leaves the rooms that the socket's login no longer entitles it to, and returns them.
    pub(super) fn leave_forbidden_rooms(&self, context: &mut SocketContext<'_>) -> Vec<Arc<str>> {
        let socket = context.socket;
        let forbidden: Vec<_> =
            with_applicant(logged_in_user(&socket), socket.login, |applicant| {
                let is_forbidden = |room: &&Arc<str>| {
                    ***room != *BROADCAST_ROOM
                        && !socket.join_log.is_assigned(room)
                        && self.is_channel_room(socket.namespace, room)
                        && !self.permits_applicant(socket.namespace, applicant, room)
                };
                context.rooms.iter().filter(is_forbidden).cloned().collect()
            });
        context.push_effect(Effect::EvictFromRooms(
            forbidden.clone(),
            LossReason::Forbidden,
        ));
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
    with_applicant(user, socket.login, |applicant| {
        if channel.admits(applicant) {
            return Ok(());
        }
        match user.and(channel.require.first_unmet(applicant.has_claim)) {
            Some(claim) => Err(EventError::new(
                "forbidden",
                format!("the login's claim {claim:?} lacks a value that this channel requires"),
            )),
            None => Err(login_required_error()),
        }
    })
}

fn reject_room(value: &str, room: &str, user: Option<&str>) -> RejectedParamValue {
    log_rejection(Cause::ForeignRoom, || {
        format!("{room} for {}", user.unwrap_or("a guest"))
    });
    RejectedParamValue {
        value: to_raw_json(&value),
        code: "forbidden",
        message: format!("the room {room:?} may belong to another user or needs other claims"),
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
    // Most rooms need no claim, and one event can check 1,000 rooms against a long list.
    let claims = LazyCell::new(|| parse_claims(login));
    let values_by_claim = RefCell::new(HashMap::<String, HashSet<String>>::new());
    let has_claim = &|name: &str, value: &str| {
        let mut values_by_claim = values_by_claim.borrow_mut();
        let values = values_by_claim.entry(name.to_owned());
        values
            .or_insert_with(|| claims.values(name).into_iter().collect())
            .contains(value)
    };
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
