//! Admits clients, and checks which rooms their logins entitle them to.

use std::{
    cell::{LazyCell, RefCell},
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use serde_json::json;
use tidings_common::{
    claims::{ClaimSet, Claims},
    rejection_log::{ACCEPTED_LOGINS, Cause, log_rejection},
};
use tidings_config::{AccessRules, Applicant, Approval, Channel};
use tidings_dataplane::{
    event::BROADCAST_ROOM,
    handler::{
        AdmittedClient, ApplicationHandler, ConnectError, ConnectRequest, Effect, SocketContext,
        SocketView,
    },
    ids::ANONYMOUS_USER_NAME,
    login::{Login, LossReason},
};
use tidings_protocol::reason::Reason;

use super::{ChannelHandler, params::EventError, reply::to_raw_json, user_room_name};
use crate::auth::{
    logins::{Logins, has_explicit_credentials},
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
        match authenticated {
            Ok(mut client) => {
                let (user, login) = (client.user.as_deref(), client.login.as_deref());
                let own_room = user.map(user_room_name);
                if own_room
                    .as_ref()
                    .is_some_and(|room| !self.is_room_permitted(namespace, user, login, room, None))
                {
                    let message = "a channel gives the room of this user id to another user";
                    let error = rejection_error(RejectionCode::InvalidUser, message);
                    return Err(to_connect_error(error, request, &self.logins));
                }
                ACCEPTED_LOGINS.record();
                client.initial_rooms = own_room.into_iter().collect();
                Ok(client)
            }
            Err(AuthError::Rejected { .. })
                if !has_explicit_credentials(request) && self.admits_guests(namespace) =>
            {
                Ok(AdmittedClient {
                    login: Some(Box::new(Login::Guest)),
                    ..AdmittedClient::default()
                })
            }
            Err(error) => Err(to_connect_error(error, request, &self.logins)),
        }
    }

    fn admits_guests(&self, namespace: &str) -> bool {
        let channels = self.channels.load();
        channels
            .values()
            .any(|it| it.guests && self.is_channel_in_namespace(it, namespace))
    }

    /// Calls `decide` with a namespace's current rules and a client's login. Every decision on a room
    /// is made through this.
    pub(super) fn with_rules<T>(
        &self,
        namespace: &str,
        user: Option<&str>,
        login: Option<&Login>,
        decide: impl FnOnce(AccessRules<'_>, Applicant<'_>) -> T,
    ) -> T {
        let (channels, none) = (self.channels.load(), BTreeMap::new());
        let rules = AccessRules {
            namespace,
            channels: if self.linked_namespaces.is_implicitly_linked(namespace) {
                &none
            } else {
                &channels
            },
            hooks: self.hooks.settings(),
            user_id_rule: self.logins.user_id_rule(),
        };
        with_applicant(user, login, |applicant| decide(rules, applicant))
    }

    /// Calls `with_rules` for a connected socket.
    pub(super) fn with_rules_for<T>(
        &self,
        socket: &SocketView<'_>,
        decide: impl FnOnce(AccessRules<'_>, Applicant<'_>) -> T,
    ) -> T {
        self.with_rules(
            socket.namespace,
            logged_in_user(socket),
            socket.login,
            decide,
        )
    }

    /// Leaves the rooms that the socket's login no longer entitles it to, and returns them.
    pub(super) fn leave_forbidden_rooms(&self, context: &mut SocketContext<'_>) -> Vec<Arc<str>> {
        let socket = context.socket;
        self.leave_unless_permitted(context, |room| {
            **room != *BROADCAST_ROOM
                && !socket.join_log.is_assigned(room)
                && self.is_channel_room(socket.namespace, room)
        })
    }

    /// Ends the subscriptions that reloaded settings forbid, and returns their number. Disconnects a
    /// guest if its namespace admits none any more.
    pub(super) fn apply_settings(&self, context: &mut SocketContext<'_>) -> usize {
        let socket = context.socket;
        let left = self.leave_unless_permitted(context, |_| false);
        if socket.login.is_some_and(Login::is_guest) && !self.admits_guests(socket.namespace) {
            context.push_effect(Effect::EndLogin);
        }
        left.len()
    }

    /// Checks the rooms that channels have granted, and those others that `is_checked` selects. Leaves
    /// and returns the forbidden ones.
    fn leave_unless_permitted(
        &self,
        context: &mut SocketContext<'_>,
        is_checked: impl Fn(&Arc<str>) -> bool,
    ) -> Vec<Arc<str>> {
        let socket = context.socket;
        let forbidden: Vec<_> = self.with_rules_for(&socket, |rules, applicant| {
            let is_forbidden = |room: &&Arc<str>| {
                // A pending room is checked against its channel when its snapshot arrives.
                let channels = socket
                    .join_log
                    .granting_channels(room)
                    .filter(|it| !it.is_empty());
                (channels.is_some() || is_checked(room))
                    && !rules.permits(applicant, approval_of(channels), room)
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
    if channel.is_closed() {
        return Err(EventError::new(
            "unknown_event",
            "the channel no longer exists",
        ));
    }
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

/// Returns the hooks that have admitted a member, given the channels that granted its room.
pub(super) fn approval_of(channels: Option<&[String]>) -> Approval<'_> {
    channels.map_or(Approval::All, Approval::Channels)
}

/// Returns the socket's user id, or the anonymous id.
pub(super) fn socket_user_id(context: &SocketContext<'_>) -> Arc<str> {
    let user = context.socket.user.cloned();
    user.unwrap_or_else(|| ANONYMOUS_USER_NAME.into())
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
fn to_connect_error(error: AuthError, request: &ConnectRequest, logins: &Logins) -> ConnectError {
    match error {
        AuthError::Rejected { code, message } => {
            let cause = match code {
                RejectionCode::InvalidToken => Cause::InvalidToken,
                RejectionCode::ExpiredToken
                | RejectionCode::RevokedToken
                | RejectionCode::ExpiredSession => Cause::EndedLogin,
                RejectionCode::MissingCredentials if logins.accepts_cookies() => {
                    Cause::MissingCookie
                }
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
            tidings_common::warn_throttled!(error = error, "failed to look up a session");
            ConnectError::Transient(Reason::Unavailable)
        }
        AuthError::Unavailable => ConnectError::Transient(Reason::Unavailable),
    }
}
