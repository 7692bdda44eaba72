//! PURE: state machine that decides which node reads a change stream, and checkpoints its progress.
//!
//! A lease document in MongoDB names the holder and stores the resume token. Nodes use only their
//! own monotonic clocks, and only to measure durations:
//!
//! - The holder renews the lease periodically, incrementing its `renewals` counter. A node that
//!   sees the same counter for a full lease duration may claim the lease, conditional on the
//!   counter being unchanged. A claim increments the `fence`.
//! - Each renewal is conditional on the holder's fence and on `processed_change_count` not
//!   decreasing, so a delayed write from this or an earlier holder has no effect.
//! - The holder stops emitting one lease duration after it *sent* its last successful renewal.
//!   Other nodes started waiting after that write, so failover happens later.
//! - A resume token is checkpointed only once all changes up to it have been accepted. The next
//!   holder repeats any later ones with the same ids.

mod lease;
mod messages;

pub(crate) use messages::{
    Lease, LeaseAction, LeaseInput, LeaseRenewal, LeaseTiming, LeaseVersion, MonotonicMillis,
    WriteOutcome,
};

use lease::{HeldLease, StreamState};

/// One node's lease state machine for one stream.
#[derive(Debug)]
pub(crate) struct LeaseStateMachine<T> {
    node_name: String,
    timing: LeaseTiming,
    claim_count: u64,
    stream_generation: u64,
    state: LeaseState<T>,
    /// Id and send time of an attempt to claim the lease whose outcome is unknown.
    unconfirmed_claim: Option<(String, MonotonicMillis)>,
}

#[derive(Debug)]
enum LeaseState<T> {
    /// The lease is free or held by another node.
    PollingLease {
        /// Last observed lease version, and the time it was first seen.
        last_seen_version: Option<(LeaseVersion, MonotonicMillis)>,
        /// Time of the next poll. `None` while a poll is in flight.
        next_poll_at: Option<MonotonicMillis>,
    },
    ClaimingLease {
        sent_at: MonotonicMillis,
        claim_id: String,
        /// Whether the node is stopping. If the claim then succeeds, the lease is released at once.
        is_shutting_down: bool,
    },
    HoldingLease(HeldLease<T>),
    /// The node has shut down and no longer competes for the lease.
    Stopped,
}

impl<T: Clone> LeaseStateMachine<T> {
    /// Creates a reader that starts by polling the lease. `node_name` must be unique across nodes
    /// and restarts.
    pub(crate) fn new(node_name: String, timing: LeaseTiming, now: MonotonicMillis) -> Self {
        Self {
            node_name,
            timing,
            claim_count: 0,
            stream_generation: 0,
            state: LeaseState::PollingLease {
                last_seen_version: None,
                next_poll_at: Some(now),
            },
            unconfirmed_claim: None,
        }
    }

    /// Returns the time until which this node may emit, if it holds the lease.
    pub(crate) fn lease_expires_at(&self) -> Option<MonotonicMillis> {
        match &self.state {
            LeaseState::HoldingLease(held) => Some(held.expires_at),
            _ => None,
        }
    }

    /// Returns the fencing token, if this node holds the lease.
    pub(crate) fn fencing_token(&self) -> Option<i64> {
        match &self.state {
            LeaseState::HoldingLease(held) => Some(held.fencing_token),
            _ => None,
        }
    }

    /// Returns the resume token up to which all changes were emitted, if this node holds the lease.
    pub(crate) fn resume_token(&self) -> Option<&T> {
        match &self.state {
            LeaseState::HoldingLease(held) => held.resume_token.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the reader has finished shutting down.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.state, LeaseState::Stopped)
    }

    /// Returns the time at which the next `LeaseInput::Tick` is due.
    pub(crate) fn next_deadline(&self) -> Option<MonotonicMillis> {
        match &self.state {
            LeaseState::PollingLease { next_poll_at, .. } => *next_poll_at,
            LeaseState::ClaimingLease { .. } | LeaseState::Stopped => None,
            LeaseState::HoldingLease(held) => {
                let write = held
                    .pending_renewal_sent_at
                    .is_none()
                    .then(|| held.next_renewal_at(&self.timing));
                let open = match held.stream_state {
                    StreamState::Closed(at) => at,
                    StreamState::Open(_) | StreamState::Drained => MonotonicMillis::MAX,
                };
                Some(
                    held.expires_at
                        .min(write.unwrap_or(MonotonicMillis::MAX))
                        .min(open),
                )
            }
        }
    }

    /// Processes an input and returns the actions to perform.
    pub(crate) fn handle_input(
        &mut self,
        input: LeaseInput<T>,
        now: MonotonicMillis,
    ) -> Vec<LeaseAction<T>> {
        let mut actions = Vec::new();
        match input {
            LeaseInput::Tick => {}
            LeaseInput::LeaseRead(lease) => self.on_lease_read(lease, now, &mut actions),
            LeaseInput::ClaimResult(outcome) => self.on_claim_result(outcome, now, &mut actions),
            LeaseInput::RenewalResult(outcome) => {
                self.on_renewal_result(&outcome, now, &mut actions)
            }
            LeaseInput::Shutdown => self.begin_shutdown(&mut actions),
            LeaseInput::ChangesProcessed { .. }
            | LeaseInput::StreamFailed { .. }
            | LeaseInput::HistoryLost { .. }
            | LeaseInput::StreamDrained { .. } => self.on_stream_input(input, now, &mut actions),
        }
        self.run_due_actions(now, &mut actions);
        actions
    }

    /// Performs the time-based transitions that are due.
    fn run_due_actions(&mut self, now: MonotonicMillis, actions: &mut Vec<LeaseAction<T>>) {
        match &mut self.state {
            LeaseState::PollingLease { next_poll_at, .. }
                if next_poll_at.is_some_and(|at| at <= now) =>
            {
                *next_poll_at = None;
                actions.push(LeaseAction::ReadLease);
            }
            LeaseState::HoldingLease(held) if held.expires_at <= now => {
                self.on_lease_lost(now, actions);
                self.run_due_actions(now, actions);
            }
            LeaseState::HoldingLease(held) => {
                if held.pending_renewal_sent_at.is_none()
                    && held.next_renewal_at(&self.timing) <= now
                {
                    held.pending_renewal_sent_at = Some(now);
                    actions.push(LeaseAction::RenewLease(held.begin_renewal()));
                }
                if let StreamState::Closed(at) = held.stream_state
                    && at <= now
                {
                    self.stream_generation += 1;
                    held.stream_state = StreamState::Open(self.stream_generation);
                    let resume_token = held.resume_token.clone();
                    actions.push(LeaseAction::OpenStream {
                        stream_generation: self.stream_generation,
                        resume_token,
                    });
                }
            }
            _ => {}
        }
    }

    /// Closes the stream, because another node may hold the lease by now.
    fn on_lease_lost(&mut self, now: MonotonicMillis, actions: &mut Vec<LeaseAction<T>>) {
        actions.push(LeaseAction::CloseStream);
        let is_leaving =
            matches!(&self.state, LeaseState::HoldingLease(held) if held.is_shutting_down);
        match is_leaving {
            true => self.state = LeaseState::Stopped,
            false => self.start_polling_lease(now),
        }
    }

    /// Returns to polling the lease, starting at `now`.
    fn start_polling_lease(&mut self, now: MonotonicMillis) {
        self.state = LeaseState::PollingLease {
            last_seen_version: None,
            next_poll_at: Some(now),
        };
    }

    fn on_lease_read(
        &mut self,
        lease: Option<Lease<T>>,
        now: MonotonicMillis,
        actions: &mut Vec<LeaseAction<T>>,
    ) {
        let LeaseState::PollingLease {
            last_seen_version,
            next_poll_at,
        } = &mut self.state
        else {
            return;
        };
        *next_poll_at = Some(now + self.timing.retry_delay);
        let Some(lease) = lease else { return };
        *next_poll_at = Some(now + self.timing.poll_interval);
        if let Some((claim, sent_at)) = self.unconfirmed_claim.take()
            && lease.holder_claim_id == claim
        {
            // The claim succeeded, but its response was lost.
            return self.start_holding_lease(lease, sent_at);
        }
        let since = match last_seen_version {
            Some((version, since)) if *version == lease.version => *since,
            _ => now,
        };
        *last_seen_version = Some((lease.version, since));
        if lease.is_released || now >= since + self.timing.duration {
            self.claim_count += 1;
            let claim_id = format!("{}/{}", self.node_name, self.claim_count);
            let expected_version = lease.version;
            self.state = LeaseState::ClaimingLease {
                sent_at: now,
                claim_id: claim_id.clone(),
                is_shutting_down: false,
            };
            actions.push(LeaseAction::ClaimLease {
                expected_version,
                claim_id,
            });
        }
    }

    fn on_claim_result(
        &mut self,
        outcome: WriteOutcome<Lease<T>>,
        now: MonotonicMillis,
        actions: &mut Vec<LeaseAction<T>>,
    ) {
        let LeaseState::ClaimingLease {
            sent_at,
            claim_id,
            is_shutting_down,
        } = &self.state
        else {
            return;
        };
        let (sent_at, is_leaving) = (*sent_at, *is_shutting_down);
        match outcome {
            WriteOutcome::Applied(lease) => self.start_holding_lease(lease, sent_at),
            WriteOutcome::Rejected => self.start_polling_lease(now + self.timing.retry_delay),
            WriteOutcome::Unknown => {
                self.unconfirmed_claim = Some((claim_id.clone(), sent_at));
                self.start_polling_lease(now + self.timing.retry_delay);
            }
        }
        if is_leaving {
            self.begin_shutdown(actions);
        }
    }

    /// Starts holding the lease, whose duration counts from `sent_at`, the time the claim was sent.
    fn start_holding_lease(&mut self, lease: Lease<T>, sent_at: MonotonicMillis) {
        self.unconfirmed_claim = None;
        self.state = LeaseState::HoldingLease(HeldLease {
            fencing_token: lease.version.fencing_token,
            expires_at: sent_at + self.timing.duration - self.timing.safety_margin,
            processed_change_count: lease.processed_change_count,
            resume_token: lease.resume_token,
            has_unsaved_resume_token: false,
            needs_checkpoint: false,
            unsaved_history_loss_count: 0,
            in_flight_history_loss_count: 0,
            pending_renewal_sent_at: None,
            last_write_at: sent_at,
            retry_write_at: 0,
            stream_state: StreamState::Closed(sent_at),
            is_shutting_down: false,
            is_releasing: false,
        });
    }

    fn on_renewal_result(
        &mut self,
        outcome: &WriteOutcome<()>,
        now: MonotonicMillis,
        actions: &mut Vec<LeaseAction<T>>,
    ) {
        let LeaseState::HoldingLease(held) = &mut self.state else {
            return;
        };
        let Some(sent_at) = held.pending_renewal_sent_at.take() else {
            return;
        };
        match outcome {
            WriteOutcome::Applied(()) if held.is_releasing => self.state = LeaseState::Stopped,
            WriteOutcome::Applied(()) => {
                held.expires_at = sent_at + self.timing.duration - self.timing.safety_margin;
                held.last_write_at = sent_at;
                held.unsaved_history_loss_count -= held.in_flight_history_loss_count;
            }
            WriteOutcome::Rejected => self.on_lease_lost(now, actions),
            WriteOutcome::Unknown => {
                // Resend the checkpoint after a short delay.
                held.has_unsaved_resume_token = held.resume_token.is_some();
                held.needs_checkpoint = held.has_unsaved_resume_token;
                held.retry_write_at = now + self.timing.checkpoint_interval;
            }
        }
    }

    fn on_stream_input(
        &mut self,
        input: LeaseInput<T>,
        now: MonotonicMillis,
        actions: &mut Vec<LeaseAction<T>>,
    ) {
        let LeaseState::HoldingLease(held) = &mut self.state else {
            return;
        };
        let is_current = |generation| held.stream_state == StreamState::Open(generation);
        match input {
            LeaseInput::ChangesProcessed {
                stream_generation,
                resume_token,
                change_count,
            } if is_current(stream_generation) => {
                held.needs_checkpoint |= change_count > 0 || held.resume_token.is_none();
                held.resume_token = Some(resume_token);
                held.processed_change_count += change_count;
                held.has_unsaved_resume_token = true;
            }
            LeaseInput::StreamFailed { stream_generation } if is_current(stream_generation) => {
                held.stream_state = match held.is_shutting_down {
                    true => StreamState::Drained,
                    false => StreamState::Closed(now + self.timing.retry_delay),
                };
            }
            LeaseInput::HistoryLost { stream_generation } if is_current(stream_generation) => {
                // A stream that was opened without a resume token has missed nothing.
                let missed = held.resume_token.take().is_some();
                held.unsaved_history_loss_count += i64::from(missed);
                if missed {
                    actions.push(LeaseAction::ReportMissedChanges);
                }
                held.has_unsaved_resume_token = false;
                let delay = if missed { 0 } else { self.timing.retry_delay };
                held.stream_state = match held.is_shutting_down {
                    true => StreamState::Drained,
                    false => StreamState::Closed(now + delay),
                };
            }
            LeaseInput::StreamDrained { stream_generation } if is_current(stream_generation) => {
                held.stream_state = StreamState::Drained
            }
            _ => {}
        }
    }

    fn begin_shutdown(&mut self, actions: &mut Vec<LeaseAction<T>>) {
        match &mut self.state {
            LeaseState::HoldingLease(held) => {
                held.is_shutting_down = true;
                match held.stream_state {
                    StreamState::Open(_) => actions.push(LeaseAction::DrainStream),
                    StreamState::Closed(_) | StreamState::Drained => {
                        held.stream_state = StreamState::Drained
                    }
                }
            }
            LeaseState::ClaimingLease {
                is_shutting_down, ..
            } => *is_shutting_down = true,
            LeaseState::PollingLease { .. } | LeaseState::Stopped => {
                self.state = LeaseState::Stopped
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reader with a claim in flight, and the input that grants the claim.
    fn machine_with_pending_claim() -> (LeaseStateMachine<u64>, LeaseInput<u64>) {
        let lease = Lease {
            version: LeaseVersion {
                fencing_token: 0,
                renewal_count: 0,
            },
            holder_claim_id: String::new(),
            is_released: true,
            resume_token: None,
            processed_change_count: 0,
        };
        let mut reader = LeaseStateMachine::new("a".into(), LeaseTiming::default(), 0);
        reader.handle_input(LeaseInput::Tick, 0);
        reader.handle_input(LeaseInput::LeaseRead(Some(lease.clone())), 0);
        (
            reader,
            LeaseInput::ClaimResult(WriteOutcome::Applied(lease)),
        )
    }

    fn is_lease_release(actions: &[LeaseAction<u64>]) -> bool {
        matches!(
            actions,
            [LeaseAction::RenewLease(LeaseRenewal {
                releases_lease: true,
                ..
            })]
        )
    }

    #[test]
    fn progress_without_changes_waits_for_the_ordinary_renewal() {
        let (mut reader, claimed) = machine_with_pending_claim();
        reader.handle_input(claimed, 0);
        let (timing, mut now) = (LeaseTiming::default(), 0);
        for (resume_token, change_count, delay) in [
            (1, 0, timing.checkpoint_interval),
            (2, 0, timing.renew_interval),
            (3, 1, timing.checkpoint_interval),
        ] {
            let progress = LeaseInput::ChangesProcessed {
                stream_generation: 1,
                resume_token,
                change_count,
            };
            reader.handle_input(progress, now);
            now += delay;
            assert_eq!(reader.next_deadline(), Some(now));
            let actions = reader.handle_input(LeaseInput::Tick, now);
            let [LeaseAction::RenewLease(renewal)] = &actions[..] else {
                panic!("expected a renewal, got {actions:?}");
            };
            assert_eq!(renewal.resume_token, Some(resume_token));
            reader.handle_input(LeaseInput::RenewalResult(WriteOutcome::Applied(())), now);
        }
    }

    #[test]
    fn shutdown_during_claim_releases_lease() {
        let (mut reader, claimed) = machine_with_pending_claim();
        reader.handle_input(LeaseInput::Shutdown, 0);
        assert!(is_lease_release(&reader.handle_input(claimed, 0)));
    }

    #[test]
    fn shutdown_during_renewal_releases_lease() {
        let (mut reader, claimed) = machine_with_pending_claim();
        reader.handle_input(claimed, 0);
        let now = LeaseTiming::default().renew_interval;
        assert!(matches!(
            reader.handle_input(LeaseInput::Tick, now)[..],
            [LeaseAction::RenewLease(_)]
        ));
        reader.handle_input(LeaseInput::Shutdown, now);
        reader.handle_input(
            LeaseInput::StreamDrained {
                stream_generation: 1,
            },
            now,
        );
        assert!(is_lease_release(&reader.handle_input(
            LeaseInput::RenewalResult(WriteOutcome::Applied(())),
            now
        )));
        reader.handle_input(LeaseInput::RenewalResult(WriteOutcome::Applied(())), now);
        assert!(reader.is_stopped());
    }
}
