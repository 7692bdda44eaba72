//! PURE: state machine that decides which node reads a change stream, and checkpoints its progress.
//!
//! A lease document in MongoDB names the holder and stores the resume token. Nodes use only their
//! own monotonic clocks, and only to measure durations:
//!
//! - The holder renews the lease periodically, incrementing its `renewals` counter. A node that
//!   sees the same counter for a full lease duration may claim the lease, conditional on the
//!   counter being unchanged. A claim increments the `fence`.
//! - Each renewal is conditional on the holder's fence and on `accepted_count` not decreasing, so a
//!   delayed write from this or an earlier holder has no effect.
//! - The holder stops emitting one lease duration after it *sent* its last successful renewal.
//!   Other nodes started waiting after that write, so failover happens later.
//! - A resume token is checkpointed only once all changes up to it have been accepted. The next
//!   holder repeats any later ones with the same ids.

mod lease;
mod messages;

pub(crate) use messages::{
    Action, Input, Lease, LeaseRenewal, LeaseTiming, LeaseVersion, Millis, WriteOutcome,
};

use lease::{HeldLease, StreamState};

/// One node's lease state machine for one stream.
#[derive(Debug)]
pub(crate) struct Reader<T> {
    name: String,
    timing: LeaseTiming,
    claim_count: u64,
    generation: u64,
    state: State<T>,
    /// A claim whose outcome is unknown, and the time it was sent.
    unconfirmed_claim: Option<(String, Millis)>,
}

#[derive(Debug)]
enum State<T> {
    /// The lease is free or held by another node.
    Watching {
        /// Last observed lease version, and the time it was first seen.
        last_seen: Option<(LeaseVersion, Millis)>,
        /// Time of the next poll. `None` while a poll is in flight.
        next_poll_at: Option<Millis>,
    },
    Claiming {
        sent_at: Millis,
        claim: String,
        /// Whether the node is stopping. If the claim then succeeds, the lease is released at once.
        is_leaving: bool,
    },
    Holding(HeldLease<T>),
    /// The node has stopped participating.
    Stopped,
}

impl<T: Clone> Reader<T> {
    /// Creates a reader that starts by polling the lease. `name` must be unique across nodes and
    /// restarts.
    pub(crate) fn new(name: String, timing: LeaseTiming, now: Millis) -> Self {
        Self {
            name,
            timing,
            claim_count: 0,
            generation: 0,
            state: State::Watching {
                last_seen: None,
                next_poll_at: Some(now),
            },
            unconfirmed_claim: None,
        }
    }

    /// Returns the time until which this node may emit, if it holds the lease.
    pub(crate) fn lease_expires_at(&self) -> Option<Millis> {
        match &self.state {
            State::Holding(held) => Some(held.expires_at),
            _ => None,
        }
    }

    /// Returns the fencing token, if this node holds the lease.
    pub(crate) fn fence(&self) -> Option<i64> {
        match &self.state {
            State::Holding(held) => Some(held.fence),
            _ => None,
        }
    }

    /// Returns the token up to which all changes were accepted, if this node holds the lease.
    pub(crate) fn resume_token(&self) -> Option<&T> {
        match &self.state {
            State::Holding(held) => held.token.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the reader has finished shutting down.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.state, State::Stopped)
    }

    /// Returns the time at which the next `Input::Tick` is due.
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        match &self.state {
            State::Watching { next_poll_at, .. } => *next_poll_at,
            State::Claiming { .. } | State::Stopped => None,
            State::Holding(held) => {
                let write = held
                    .write_sent_at
                    .is_none()
                    .then(|| held.next_write_at(&self.timing));
                let open = match held.stream {
                    StreamState::Closed(at) => at,
                    StreamState::Open(_) | StreamState::Finished => Millis::MAX,
                };
                Some(held.expires_at.min(write.unwrap_or(Millis::MAX)).min(open))
            }
        }
    }

    /// Processes an input and returns the actions to perform.
    pub(crate) fn handle(&mut self, input: Input<T>, now: Millis) -> Vec<Action<T>> {
        let mut actions = Vec::new();
        match input {
            Input::Tick => {}
            Input::LeaseRead(lease) => self.lease_seen(lease, now, &mut actions),
            Input::ClaimResult(outcome) => self.on_claim_result(outcome, now, &mut actions),
            Input::RenewalResult(outcome) => self.on_renewal_result(&outcome, now, &mut actions),
            Input::Leave => self.leave(&mut actions),
            Input::Accepted { .. }
            | Input::Broken { .. }
            | Input::HistoryLost { .. }
            | Input::Finished { .. } => self.on_pump_input(input, now, &mut actions),
        }
        self.run_due_actions(now, &mut actions);
        actions
    }

    /// Performs the time-based transitions that are due.
    fn run_due_actions(&mut self, now: Millis, actions: &mut Vec<Action<T>>) {
        match &mut self.state {
            State::Watching { next_poll_at, .. } if next_poll_at.is_some_and(|at| at <= now) => {
                *next_poll_at = None;
                actions.push(Action::ReadLease);
            }
            State::Holding(held) if held.expires_at <= now => {
                self.lose_lease(now, actions);
                self.run_due_actions(now, actions);
            }
            State::Holding(held) => {
                if held.write_sent_at.is_none() && held.next_write_at(&self.timing) <= now {
                    held.write_sent_at = Some(now);
                    actions.push(Action::Renew(held.next_renewal()));
                }
                if let StreamState::Closed(at) = held.stream
                    && at <= now
                {
                    self.generation += 1;
                    held.stream = StreamState::Open(self.generation);
                    let token = held.token.clone();
                    actions.push(Action::Open {
                        generation: self.generation,
                        token,
                    });
                }
            }
            _ => {}
        }
    }

    /// Closes the stream, because another node may hold the lease by now.
    fn lose_lease(&mut self, now: Millis, actions: &mut Vec<Action<T>>) {
        actions.push(Action::Close);
        let is_leaving = matches!(&self.state, State::Holding(held) if held.is_leaving);
        match is_leaving {
            true => self.state = State::Stopped,
            false => self.start_watching(now),
        }
    }

    /// Returns to polling the lease, starting at `now`.
    fn start_watching(&mut self, now: Millis) {
        self.state = State::Watching {
            last_seen: None,
            next_poll_at: Some(now),
        };
    }

    fn lease_seen(&mut self, lease: Option<Lease<T>>, now: Millis, actions: &mut Vec<Action<T>>) {
        let State::Watching {
            last_seen,
            next_poll_at,
        } = &mut self.state
        else {
            return;
        };
        *next_poll_at = Some(now + self.timing.retry_delay);
        let Some(lease) = lease else { return };
        *next_poll_at = Some(now + self.timing.poll_interval);
        if let Some((claim, sent_at)) = self.unconfirmed_claim.take()
            && lease.holder == claim
        {
            // The claim succeeded, but its response was lost.
            return self.start_holding(lease, sent_at);
        }
        let since = match last_seen {
            Some((version, since)) if *version == lease.version => *since,
            _ => now,
        };
        *last_seen = Some((lease.version, since));
        if lease.is_released || now >= since + self.timing.duration {
            self.claim_count += 1;
            let claim = format!("{}/{}", self.name, self.claim_count);
            let from = lease.version;
            self.state = State::Claiming {
                sent_at: now,
                claim: claim.clone(),
                is_leaving: false,
            };
            actions.push(Action::Claim { from, claim });
        }
    }

    fn on_claim_result(
        &mut self,
        outcome: WriteOutcome<Lease<T>>,
        now: Millis,
        actions: &mut Vec<Action<T>>,
    ) {
        let State::Claiming {
            sent_at,
            claim,
            is_leaving,
        } = &self.state
        else {
            return;
        };
        let (sent_at, is_leaving) = (*sent_at, *is_leaving);
        match outcome {
            WriteOutcome::Applied(lease) => self.start_holding(lease, sent_at),
            WriteOutcome::Rejected => self.start_watching(now + self.timing.retry_delay),
            WriteOutcome::Unknown => {
                self.unconfirmed_claim = Some((claim.clone(), sent_at));
                self.start_watching(now + self.timing.retry_delay);
            }
        }
        if is_leaving {
            self.leave(actions);
        }
    }

    /// Starts holding the lease, whose duration counts from `sent_at`, the time the claim was sent.
    fn start_holding(&mut self, lease: Lease<T>, sent_at: Millis) {
        self.unconfirmed_claim = None;
        self.state = State::Holding(HeldLease {
            fence: lease.version.fence,
            expires_at: sent_at + self.timing.duration - self.timing.safety_margin,
            accepted_count: lease.accepted_count,
            token: lease.token,
            is_token_dirty: false,
            unsaved_gaps: 0,
            gaps_in_flight: 0,
            write_sent_at: None,
            last_write_at: sent_at,
            retry_at: 0,
            stream: StreamState::Closed(sent_at),
            is_leaving: false,
            is_releasing: false,
        });
    }

    fn on_renewal_result(
        &mut self,
        outcome: &WriteOutcome<()>,
        now: Millis,
        actions: &mut Vec<Action<T>>,
    ) {
        let State::Holding(held) = &mut self.state else {
            return;
        };
        let Some(sent_at) = held.write_sent_at.take() else {
            return;
        };
        match outcome {
            WriteOutcome::Applied(()) if held.is_releasing => self.state = State::Stopped,
            WriteOutcome::Applied(()) => {
                held.expires_at = sent_at + self.timing.duration - self.timing.safety_margin;
                held.last_write_at = sent_at;
                held.unsaved_gaps -= held.gaps_in_flight;
            }
            WriteOutcome::Rejected => self.lose_lease(now, actions),
            WriteOutcome::Unknown => {
                // Resend the checkpoint after a short delay.
                held.is_token_dirty = held.token.is_some();
                held.retry_at = now + self.timing.checkpoint_interval;
            }
        }
    }

    fn on_pump_input(&mut self, input: Input<T>, now: Millis, actions: &mut Vec<Action<T>>) {
        let State::Holding(held) = &mut self.state else {
            return;
        };
        let is_current = |generation| held.stream == StreamState::Open(generation);
        match input {
            Input::Accepted {
                generation,
                token,
                count,
            } if is_current(generation) => {
                held.token = Some(token);
                held.accepted_count += count;
                held.is_token_dirty = true;
            }
            Input::Broken { generation } if is_current(generation) => {
                held.stream = match held.is_leaving {
                    true => StreamState::Finished,
                    false => StreamState::Closed(now + self.timing.retry_delay),
                };
            }
            Input::HistoryLost { generation } if is_current(generation) => {
                // A stream that was opened without a resume token has missed nothing.
                let missed = held.token.take().is_some();
                held.unsaved_gaps += i64::from(missed);
                if missed {
                    actions.push(Action::ReportGap);
                }
                held.is_token_dirty = false;
                let delay = if missed { 0 } else { self.timing.retry_delay };
                held.stream = match held.is_leaving {
                    true => StreamState::Finished,
                    false => StreamState::Closed(now + delay),
                };
            }
            Input::Finished { generation } if is_current(generation) => {
                held.stream = StreamState::Finished
            }
            _ => {}
        }
    }

    fn leave(&mut self, actions: &mut Vec<Action<T>>) {
        match &mut self.state {
            State::Holding(held) => {
                held.is_leaving = true;
                match held.stream {
                    StreamState::Open(_) => actions.push(Action::Finish),
                    StreamState::Closed(_) | StreamState::Finished => {
                        held.stream = StreamState::Finished
                    }
                }
            }
            State::Claiming { is_leaving, .. } => *is_leaving = true,
            State::Watching { .. } | State::Stopped => self.state = State::Stopped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reader with a claim in flight, and the input that grants the claim.
    fn claiming() -> (Reader<u64>, Input<u64>) {
        let lease = Lease {
            version: LeaseVersion {
                fence: 0,
                renewals: 0,
            },
            holder: String::new(),
            is_released: true,
            token: None,
            accepted_count: 0,
        };
        let mut reader = Reader::new("a".into(), LeaseTiming::default(), 0);
        reader.handle(Input::Tick, 0);
        reader.handle(Input::LeaseRead(Some(lease.clone())), 0);
        (reader, Input::ClaimResult(WriteOutcome::Applied(lease)))
    }

    fn releases(actions: &[Action<u64>]) -> bool {
        matches!(
            actions,
            [Action::Renew(LeaseRenewal {
                is_released: true,
                ..
            })]
        )
    }

    #[test]
    fn shutdown_during_claim_releases_lease() {
        let (mut reader, claimed) = claiming();
        reader.handle(Input::Leave, 0);
        assert!(releases(&reader.handle(claimed, 0)));
    }

    #[test]
    fn shutdown_during_renewal_releases_lease() {
        let (mut reader, claimed) = claiming();
        reader.handle(claimed, 0);
        let now = LeaseTiming::default().renew_interval;
        assert!(matches!(
            reader.handle(Input::Tick, now)[..],
            [Action::Renew(_)]
        ));
        reader.handle(Input::Leave, now);
        reader.handle(Input::Finished { generation: 1 }, now);
        assert!(releases(
            &reader.handle(Input::RenewalResult(WriteOutcome::Applied(())), now)
        ));
        reader.handle(Input::RenewalResult(WriteOutcome::Applied(())), now);
        assert!(reader.is_stopped());
    }
}
