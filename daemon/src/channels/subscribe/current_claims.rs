//! Asks the application for a login's current claims, where older ones could decide a request wrongly.
//!
//! That is so if a removal has followed the last answer, or if that answer refuses the request. Each
//! request or batch asks once, and again only after another removal. The rate limit therefore bounds
//! the questions that a client can cause.

use std::time::Duration;

use tidings_common::clock::now_ms;
use tidings_config::{Approval, Channel};
use tidings_dataplane::{
    handler::{Effect, SocketContext},
    login::Login,
};

use super::{StepResult, SubscribeRequest, find_channel, is_resumed_stream};
use crate::{
    auth::forward_auth::Removed,
    channels::{
        ChannelHandler,
        access::{check_channel_access, socket_user_id},
        params::{EventError, RawParams, RejectedParamValue, Subscription},
        renewal::unconfirmed_login_error,
    },
};

/// Longest time for which the client's later packets wait, to keep their order.
const MAX_READ_PAUSE: Duration = Duration::from_secs(5);

/// The answer that a request needs.
pub(super) struct ClaimsNeed {
    /// The answer's request must have a higher number.
    newer_than: u64,
    /// Whether the old claims may decide if the application does not respond. They then admit a part.
    has_fallback: bool,
}

impl ChannelHandler {
    /// Returns the answer for which a request must wait, if any.
    pub(super) fn find_claims_need(
        &self,
        context: &mut SocketContext<'_>,
        channel: &Channel,
        accepted: &[Subscription],
        rejected: &[RejectedParamValue],
        request: &SubscribeRequest,
    ) -> Result<Option<ClaimsNeed>, EventError> {
        let socket = context.socket;
        let recheck = socket.login.and_then(Login::recheck);
        let Some((recheck, clock)) = recheck.zip(self.logins.removal_clock()) else {
            return Ok(None);
        };
        let own_removal = clock.last_removal(Removed::User(&socket_user_id(context)));
        if request.has_awaited_claims {
            // Only this user's removal repeats the question, so that others' cannot starve the request.
            return Ok(
                (own_removal > recheck.request_number).then_some(ClaimsNeed {
                    newer_than: own_removal,
                    has_fallback: false,
                }),
            );
        }
        let last_removal = own_removal.max(clock.last_removal(Removed::Anyone));
        let is_outdated = last_removal > recheck.request_number;

        let permitted_count = self.count_permitted(context, channel, accepted, request);
        let is_refused = permitted_count < accepted.len()
            || check_channel_access(&socket, channel).is_err()
            || rejected.iter().any(|it| it.code == "forbidden");
        let has_fallback = !is_outdated && permitted_count > 0;
        let batch_answer = request
            .is_batched
            .then(|| self.subscriber(context).batch().was_login_confirmed);
        let newer_than = match batch_answer.flatten() {
            _ if !is_outdated && !is_refused => return Ok(None),
            Some(false) if !has_fallback => return Err(unconfirmed_login_error()),
            Some(_) if !is_outdated => return Ok(None),
            None if is_refused => clock.next_number(),
            _ => last_removal,
        };
        Ok(Some(ClaimsNeed {
            newer_than,
            has_fallback,
        }))
    }

    fn count_permitted(
        &self,
        context: &SocketContext<'_>,
        channel: &Channel,
        subscriptions: &[Subscription],
        request: &SubscribeRequest,
    ) -> usize {
        self.with_rules_for(&context.socket, |rules, applicant| {
            let is_permitted = |it: &&Subscription| {
                it.rooms.iter().zip(&channel.rooms).all(|(room, template)| {
                    rules.permits(
                        applicant,
                        Approval::Request(&request.channel_name, template),
                        room,
                    )
                })
            };
            subscriptions.iter().filter(is_permitted).count()
        })
    }

    /// Suspends a request until the application has answered, and then expands it again.
    pub(super) fn wait_for_claims(
        &self,
        context: &mut SocketContext<'_>,
        params: RawParams,
        mut request: SubscribeRequest,
        need: ClaimsNeed,
    ) -> StepResult {
        if is_resumed_stream(&context.socket) {
            // The request itself has not been counted.
            let counted = self
                .limits
                .try_count_paced_event(context.socket.limit_key, now_ms());
            counted.map_err(|wait| EventError::rate_limited(wait.seconds()))?;
        }
        self.check_memory(context, &request)?;
        request.has_awaited_claims = true;
        let suspended = self.suspend(context, request);
        context.push_effect(Effect::PauseReading(MAX_READ_PAUSE));
        self.recheck_login(context, need.newer_than, move |this, login| {
            let is_confirmed = login.is_some();
            let mut effects = login.map_or(Vec::new(), |it| this.renewal_effects(it, None));
            // Reading resumes after this turn, unless the next steps pause it again.
            effects.push(Effect::ResumeReading);
            effects.extend(suspended.into_effects(move |this, context, request| {
                if request.is_batched {
                    this.subscriber(context).batch().was_login_confirmed = Some(is_confirmed);
                }
                if !is_confirmed && !need.has_fallback {
                    return Err(unconfirmed_login_error());
                }
                let channels = this.channels.load();
                let channel = find_channel(&channels, &request.channel_name)?;
                this.select_values(context, channel, params, request)
            }));
            effects
        });
        Ok(())
    }
}
