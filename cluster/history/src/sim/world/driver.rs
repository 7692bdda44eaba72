//! The simulated driver: executes the core's actions, submits emits, and cleans up after a crash.

use super::host::Emit;
use super::{CheckResult, Event, FaultProfile, World};
use crate::slots::{
    Action, LogWrite, OwnershipClaim, SlotProtocol, SlotRequest, SlotResponse, WriteToken,
};

impl World {
    /// Returns a random latency for one disk write.
    pub(super) fn random_disk_latency_ms(&mut self) -> u64 {
        if self
            .rng
            .true_with_percent_chance(self.fault_rates.slow_disk_percent)
            && !self.faults_stopped
        {
            self.rng.next_below(1500)
        } else {
            self.rng.next_below(8)
        }
    }

    /// Executes a host's pending actions, immediately or at the end of its turn.
    pub(super) fn schedule_actions(&mut self, host: usize) -> CheckResult {
        if self.fault_rates.input_batching_ms == 0 || self.faults_stopped {
            return self.run_actions(host);
        }
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        if !std::mem::replace(&mut process.has_batched_actions, true) {
            let (boot, after) = (
                process.boot_number,
                self.rng.next_below(self.fault_rates.input_batching_ms),
            );
            self.schedule_event(after, Event::RunBatchedActions(host, boot));
        }
        Ok(())
    }

    pub(super) fn on_input_batch_end(&mut self, host: usize, boot: u64) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        self.run_actions(host)
    }

    /// Executes a host's pending actions now. Only messages and requests are batched into turns;
    /// ticks, disk completions and gossip wait until the earlier actions are done.
    pub(super) fn run_actions(&mut self, host: usize) -> CheckResult {
        if let Some(process) = &mut self.hosts[host].process {
            process.has_batched_actions = false;
        }
        loop {
            let actions = self
                .slot_protocol_mut(host)
                .map(SlotProtocol::take_actions)
                .unwrap_or_default();
            if actions.is_empty() {
                let process = self.hosts[host].process.as_mut();
                if let Some(cause) = process.and_then(|it| it.pending_identity_reset.take()) {
                    self.assign_new_node_id(host, cause)?;
                }
                return self.check_promises_never_decrease(host);
            }
            for action in actions {
                self.run_action(host, action)?;
            }
        }
    }

    fn run_action(&mut self, host: usize, action: Action) -> CheckResult {
        let process_id = (host, self.hosts[host].boot_number);
        self.trace(|| match &action {
            Action::DeliverEntries { .. } => String::new(),
            other => format!("host{host} {other:?}"),
        });
        match action {
            Action::SendMessage { to, slot, message } => {
                self.check_outgoing_message(host, slot, &message)?;
                if let Some(to) = self.destination_host(host, to) {
                    self.send_message(host, to, slot, message);
                }
            }
            Action::StoreLogWrites {
                slot,
                writes,
                write_token,
            } => {
                for write in &writes {
                    if let LogWrite::PutEvent(entry) | LogWrite::AppendRecordChange(entry, _) =
                        write
                    {
                        let entry = &entry.row.to_entry(entry.seq);
                        let id_ttl_ms = self.emit_id_ttl_ms();
                        let now_ms = self.now_ms;
                        self.slot_oracles[usize::from(slot)].record_stored_entry(
                            entry,
                            now_ms,
                            Some(id_ttl_ms),
                        )?;
                    }
                }
                let up_to_batch_no = self.hosts[host].disk.queue_batch(slot, writes);
                if let Some(write_token) = write_token {
                    let after = self.random_disk_latency_ms();
                    self.schedule_event(
                        after,
                        Event::FlushCompletes {
                            host_and_boot: process_id,
                            up_to_batch_no,
                            write_token,
                        },
                    );
                }
            }
            Action::FsyncEpochPromise {
                slot,
                promised_epoch,
                replica_assignment,
                write_token,
            } => {
                if let Some(record) = &replica_assignment {
                    self.slot_oracles[usize::from(slot)].record_assignment_stored(record.epoch);
                }
                self.next_id += 1;
                let up_to_fsync_no = self.next_id;
                self.hosts[host].disk.pending_promise_syncs.push((
                    up_to_fsync_no,
                    slot,
                    promised_epoch,
                    replica_assignment,
                ));
                let after = self.random_disk_latency_ms()
                    + self.hosts[host].disk.schedule_durable_write(self.now_ms);
                if self.hosts_with_stalled_disk.contains(&host) {
                    return Ok(());
                }
                self.schedule_event(
                    after,
                    Event::FsyncCompletes {
                        host_and_boot: process_id,
                        up_to_fsync_no,
                        write_token,
                    },
                );
            }
            Action::FsyncMembership {
                membership,
                write_token,
            } => {
                let stored_voters = &self.hosts[host].disk.membership.voters;
                let has_shrunk = !stored_voters.is_subset(&membership.voters);
                match (&membership.agreed_roster, &self.lineages) {
                    (Some(roster), None) => self.check_roster_change_is_valid(roster)?,
                    (Some(_), Some(_)) if has_shrunk => self.record_lost_store(host),
                    _ => {}
                }
                self.next_id += 1;
                let (up_to_fsync_no, write_token) =
                    (self.next_id, write_token.unwrap_or(WriteToken(0)));
                let disk = &mut self.hosts[host].disk;
                disk.pending_membership_syncs
                    .push((up_to_fsync_no, *membership));
                let after = self.random_disk_latency_ms()
                    + self.hosts[host].disk.schedule_durable_write(self.now_ms);
                self.schedule_event(
                    after,
                    Event::FsyncCompletes {
                        host_and_boot: process_id,
                        up_to_fsync_no,
                        write_token,
                    },
                );
            }
            Action::EmitDeduplicated { .. } | Action::CompleteRetry { .. } => {}
            Action::GapMarkerAppended { .. } => self.membership_stats.gaps_appended += 1,
            Action::SlotOpenStarted { slot, epoch } => {
                let id = self.hosts[host].id;
                self.slot_oracles[usize::from(slot)].record_epoch_open_started(epoch, id)?;
            }
            Action::SlotOpenAborted { .. } => self.stats.opens_aborted += 1,
            Action::SlotOpened {
                slot,
                epoch,
                replica_set,
                quorum_committed,
                was_history_reset,
                ..
            } => {
                self.stats.epochs_opened += 1;
                self.stats.epochs_with_quorum += u64::from(quorum_committed);
                self.stats.history_resets += u64::from(was_history_reset);
                self.check_opened_epoch(host, slot, epoch, replica_set, quorum_committed)?;
                if let Some(process) = &mut self.hosts[host].process {
                    let claim = OwnershipClaim {
                        quorum_committed,
                        epoch,
                    };
                    process.slot_claims.insert(slot, claim);
                    self.send_claim(host, (slot, claim, true));
                }
            }
            Action::EpochLostQuorum { .. } => {}
            Action::SlotClosed { slot } => {
                if let Some(process) = &mut self.hosts[host].process
                    && let Some(claim) = process.slot_claims.remove(&slot)
                {
                    self.send_claim(host, (slot, claim, false));
                }
            }
            Action::LogCommitted {
                slot,
                position,
                quorum_committed,
            } => {
                self.stats.committed += 1;
                let quorum_committed = quorum_committed && self.lineages.is_none();
                self.slot_oracles[usize::from(slot)].record_commit(position, quorum_committed)?;
                if quorum_committed {
                    self.check_no_commit_in_stale_epoch(slot, position)?;
                }
            }
            Action::CompleteRequest {
                request_id,
                response,
            } => self.on_response(host, request_id, response)?,
            Action::EpochChanged { slot, .. } => self.on_epoch_changed(host, slot),
            Action::RenewRecoveryRecords { slot } => self.renew_recovery_records(host, slot),
            Action::RoomJoined {
                request_id,
                start_position,
                ..
            } => self.on_room_joined(host, request_id, start_position)?,
            Action::DeliverEntries { slot, entries } => {
                self.deliver_entries(host, slot, &entries)?
            }
            Action::InterruptRoomFeed { room, .. } => self.close_sockets_in_room(host, &room),
            Action::RecoveryRecordTakenOver {
                evicted_connection, ..
            } => self.close_replaced_socket(host, evicted_connection),
        }
        Ok(())
    }

    /// Returns the time for which emit ids must be deduplicated.
    fn emit_id_ttl_ms(&self) -> u64 {
        match self.fault_profile {
            FaultProfile::ClockSkew | FaultProfile::TightLogLimits => 2500,
            _ => super::EMIT_ID_TTL_MS - 1000,
        }
    }

    pub(super) fn submit_emit(&mut self, host: usize, emit: Emit) -> CheckResult {
        let now = self.host_clock(host);
        let Some(process) = &mut self.hosts[host].process else {
            self.emits_with_unknown_outcome.push(emit);
            return Ok(());
        };
        let request_id = process.next_id();
        let request = SlotRequest::Emit {
            room: emit.room.clone(),
            emit_id: emit.id.clone(),
            payload: emit.id.clone(),
        };
        let slot = emit.slot;
        process.pending_emits.insert(request_id, emit);
        process
            .slot_protocol
            .submit_request(request_id, slot, request, now);
        self.schedule_actions(host)
    }

    fn on_response(&mut self, host: usize, request_id: u64, response: SlotResponse) -> CheckResult {
        self.on_deletion_response(host, request_id, &response);
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        if let Some(purpose) = process.request_purposes.remove(&request_id) {
            return self.on_gateway_response(host, purpose, response);
        }
        let Some(emit) = process.pending_emits.remove(&request_id) else {
            return Ok(());
        };
        match response {
            SlotResponse::Committed {
                position,
                quorum_committed,
                ..
            } => {
                self.stats.emitted += 1;
                if quorum_committed {
                    self.record_kept_event(host, &emit, position);
                }
                let oracle = &self.slot_oracles[usize::from(emit.slot)];
                let position = oracle.resolve_old_position(position);
                self.acknowledged_emits
                    .push((emit.clone(), position, quorum_committed));
                let written = oracle.entry_at(position);
                if written.is_none_or(|it| (&it.room, &it.emit_id) != (&Some(emit.room), &emit.id))
                {
                    return Err(format!(
                        "{position:?} holds {written:?}; the emit's id is at {:?}",
                        oracle.positions_of_emit_id(&emit.id)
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
                self.emits_with_unknown_outcome.push(emit);
                Ok(())
            }
            other => Err(format!("unexpected response to an emit: {other:?}")),
        }
    }

    /// Ends a host's process: its pending emits become unresolved and its clients disconnect.
    pub(super) fn end_process(&mut self, host: usize) {
        if let Some(process) = self.hosts[host].process.take() {
            self.emits_with_unknown_outcome
                .extend(process.pending_emits.into_values());
            for client in &mut self.clients {
                if client
                    .connection
                    .is_some_and(|(it, boot, _)| (it, boot) == (host, process.boot_number))
                {
                    client.disconnect();
                }
            }
        }
    }
}
