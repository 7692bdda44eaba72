//! The simulated driver: executes the core's actions, submits emits, and cleans up after a crash.

use super::host::Emit;
use super::{CheckResult, Event, FaultProfile, World};
use crate::slots::{
    Action, LogWrite, OwnershipClaim, SlotRequest, SlotResponse, Slots, WriteToken,
};

impl World {
    /// Returns a random latency for one disk write.
    fn disk_latency_ms(&mut self) -> u64 {
        if self.rng.percent(self.rates.slow_disk_percent) && !self.faults_stopped {
            self.rng.below(1500)
        } else {
            self.rng.below(8)
        }
    }

    /// Executes a host's pending actions, immediately or at the end of its turn.
    pub(super) fn schedule_actions(&mut self, host: usize) -> CheckResult {
        if self.rates.turn_ms == 0 || self.faults_stopped {
            return self.run_actions(host);
        }
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        if !std::mem::replace(&mut process.has_pending_turn, true) {
            let (boot, after) = (process.boot, self.rng.below(self.rates.turn_ms));
            self.schedule(after, Event::EndTurn(host, boot));
        }
        Ok(())
    }

    pub(super) fn on_turn_end(&mut self, host: usize, boot: u64) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        self.run_actions(host)
    }

    /// Executes a host's pending actions now. Only messages and requests are batched into turns;
    /// ticks, disk completions and gossip wait until the earlier actions are done.
    pub(super) fn run_actions(&mut self, host: usize) -> CheckResult {
        if let Some(process) = &mut self.hosts[host].process {
            process.has_pending_turn = false;
        }
        loop {
            let actions = self.core(host).map(Slots::take_actions).unwrap_or_default();
            if actions.is_empty() {
                let process = self.hosts[host].process.as_mut();
                if let Some(cause) = process.and_then(|it| it.pending_reset.take()) {
                    self.reset_identity(host, cause)?;
                }
                return self.check_promises(host);
            }
            for action in actions {
                self.run_action(host, action)?;
            }
        }
    }

    fn run_action(&mut self, host: usize, action: Action) -> CheckResult {
        let process_id = (host, self.hosts[host].boot);
        self.trace(|| match &action {
            Action::Deliver { .. } => String::new(),
            other => format!("host{host} {other:?}"),
        });
        match action {
            Action::Send { to, slot, message } => {
                self.check_send(host, slot, &message)?;
                if let Some(to) = self.route(host, to) {
                    self.send(host, to, slot, message);
                }
            }
            Action::StoreLog {
                slot,
                writes,
                token,
            } => {
                for write in &writes {
                    if let LogWrite::PutEntry(entry) = write {
                        let id_ttl_ms = self.id_ttl_ms();
                        let now_ms = self.now_ms;
                        self.oracles[usize::from(slot)].record_stored(entry, now_ms, id_ttl_ms)?;
                    }
                }
                let up_to = self.hosts[host].disk.write(slot, writes);
                if let Some(token) = token {
                    let after = self.disk_latency_ms();
                    self.schedule(
                        after,
                        Event::Flushed {
                            process: process_id,
                            up_to,
                            token,
                        },
                    );
                }
            }
            Action::SyncPromise {
                slot,
                promise,
                assignment,
                token,
            } => {
                if let Some(record) = &assignment {
                    self.oracles[usize::from(slot)].record_assignment_stored(record.epoch);
                }
                self.next_id += 1;
                let up_to = self.next_id;
                self.hosts[host]
                    .disk
                    .pending_syncs
                    .push((up_to, slot, promise, assignment));
                let after = self.disk_latency_ms();
                if self.stalled_disks.contains(&host) {
                    return Ok(());
                }
                self.schedule(
                    after,
                    Event::Synced {
                        process: process_id,
                        up_to,
                        token,
                    },
                );
            }
            Action::SyncMembership { membership, .. } if !self.rates.is_elastic => {
                self.hosts[host].disk.membership = *membership;
            }
            Action::SyncMembership { membership, token } => {
                if let Some(roster) = &membership.agreed {
                    self.check_roster(roster)?;
                }
                self.next_id += 1;
                let (up_to, token) = (self.next_id, token.unwrap_or(WriteToken(0)));
                let disk = &mut self.hosts[host].disk;
                disk.pending_memberships.push((up_to, *membership));
                let after = self.disk_latency_ms();
                self.schedule(
                    after,
                    Event::Synced {
                        process: process_id,
                        up_to,
                        token,
                    },
                );
            }
            Action::ResetIdentity { cause } => {
                if let Some(process) = &mut self.hosts[host].process {
                    process.pending_reset = Some(cause);
                }
            }
            Action::GapAppended { .. } => self.elastic_stats.gaps_appended += 1,
            Action::OpenStarted { slot, epoch } => {
                let id = self.hosts[host].id;
                self.oracles[usize::from(slot)].record_opening(epoch, id)?;
            }
            Action::OpenAborted { .. } => self.stats.opens_aborted += 1,
            Action::Opened {
                slot,
                epoch,
                replica_set,
                quorum_committed,
                history_reset,
            } => {
                self.stats.epochs_opened += 1;
                self.stats.epochs_with_quorum += u64::from(quorum_committed);
                self.stats.history_resets += u64::from(history_reset);
                self.check_opened(host, slot, epoch, replica_set, quorum_committed)?;
                if let Some(process) = &mut self.hosts[host].process {
                    process.claims.insert(
                        slot,
                        OwnershipClaim {
                            quorum_committed,
                            epoch,
                        },
                    );
                }
            }
            Action::Demoted { .. } => {}
            Action::Closed { slot } => {
                if let Some(process) = &mut self.hosts[host].process {
                    process.claims.remove(&slot);
                }
            }
            Action::Committed {
                slot,
                position,
                quorum_committed,
            } => {
                self.stats.committed += 1;
                self.oracles[usize::from(slot)].record_commit(position, quorum_committed)?;
                // With an agreed roster, invariant 13 applies instead.
                if quorum_committed && !self.rates.is_elastic {
                    self.check_superseded_commit(slot, position)?;
                }
            }
            Action::Respond {
                request_id,
                response,
            } => self.on_response(host, request_id, response)?,
            Action::EpochChanged { slot, .. } => self.on_epoch_changed(host, slot),
            Action::RenewRecords { slot } => self.renew_records(host, slot),
            Action::Joined {
                request_id, start, ..
            } => self.on_joined(host, request_id, start)?,
            Action::Deliver { slot, entries } => self.deliver(host, slot, &entries)?,
            Action::InterruptFeed { room, .. } => self.interrupt_room(host, &room),
            Action::RecordEvicted { record_owner, .. } => self.on_evicted(host, record_owner),
        }
        Ok(())
    }

    /// Returns the time for which emit ids must be deduplicated, or `None` if clocks jump.
    fn id_ttl_ms(&self) -> Option<u64> {
        match self.profile {
            FaultProfile::ClockSkew => None,
            FaultProfile::TightLimits => Some(2500),
            _ => Some(super::ID_TTL_MS - 1000),
        }
    }

    pub(super) fn emit(&mut self, host: usize, emit: Emit) -> CheckResult {
        let now = self.now(host);
        let Some(process) = &mut self.hosts[host].process else {
            self.unresolved_emits.push(emit);
            return Ok(());
        };
        let request_id = process.next_id();
        let request = SlotRequest::Emit {
            room: emit.room.clone(),
            id: emit.id.clone(),
            payload: emit.id.clone(),
        };
        let slot = emit.slot;
        process.emits.insert(request_id, emit);
        process.core.request(request_id, slot, request, now);
        self.schedule_actions(host)
    }

    fn on_response(&mut self, host: usize, request_id: u64, response: SlotResponse) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        if let Some(purpose) = process.request_purposes.remove(&request_id) {
            return self.on_gateway_response(host, purpose, response);
        }
        let Some(emit) = process.emits.remove(&request_id) else {
            return Ok(());
        };
        match response {
            SlotResponse::Committed {
                position,
                quorum_committed,
                ..
            } => {
                self.stats.emitted += 1;
                if !quorum_committed && self.rates.is_elastic {
                    self.emits_without_quorum.push((emit.clone(), position));
                }
                let oracle = &self.oracles[usize::from(emit.slot)];
                let written = oracle.entry_at(position);
                if written.is_none_or(|it| (&it.room, &it.id) != (&Some(emit.room), &emit.id)) {
                    return Err(format!(
                        "{position:?} holds {written:?}; the emit's id is at {:?}",
                        oracle.locate_id(&emit.id)
                    ));
                }
                if !oracle.is_committed(position) {
                    return Err(format!(
                        "4: {position:?} was acknowledged before its commit"
                    ));
                }
                Ok(())
            }
            SlotResponse::Unavailable => {
                self.stats.unavailable += 1;
                self.unresolved_emits.push(emit);
                Ok(())
            }
            other => Err(format!("unexpected response to an emit: {other:?}")),
        }
    }

    /// Ends a host's process: its pending emits become unresolved and its clients disconnect.
    pub(super) fn end_process(&mut self, host: usize) {
        if let Some(process) = self.hosts[host].process.take() {
            self.unresolved_emits.extend(process.emits.into_values());
            for client in &mut self.clients {
                if client
                    .connection
                    .is_some_and(|(it, boot, _)| (it, boot) == (host, process.boot))
                {
                    client.disconnect();
                }
            }
        }
    }
}
