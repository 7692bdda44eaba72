//! PURE: diagnoses whether a stalled or failed store may recover, or needs a restart.
//!
//! A stalled thread may be waiting for its disk. A restart would then block as well, and disconnect
//! all clients for nothing. The disk is therefore probed repeatedly: if every probe succeeds and
//! the thread is still stalled, the disk is not the cause.
//!
//! Checks and probes are counted instead of time. A suspended process thus counts as one check, and
//! a slow disk extends the thread's time in proportion.

use crate::health::StorageFault;

/// Number of successful disk probes during a stall after which a restart is needed. With one probe
/// per watchdog check, the storage thread has then been stalled for ten seconds.
const SUCCESSFUL_PROBES_BEFORE_RESTART: u32 = 10;

/// Number of watchdog checks without a disk probe result after which the disk is reported as hung.
const CHECKS_BEFORE_DISK_IS_HUNG: u32 = 6;

/// Result of the disk probe since the last check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    /// The probe is still running, or none was started.
    Pending,
    /// The probe file was written and synced.
    Succeeded,
    /// The probe failed, for this reason.
    Failed(String),
}

/// The watchdog's assessment of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Diagnosis {
    /// The store is working.
    Healthy,
    /// The store is not working, and it is not known yet whether the disk is the cause.
    Undetermined,
    /// The disk is not working, as described, so a restart would not help.
    DiskFault(String),
    /// The disk works, so only a restart helps.
    NeedsRestart,
}

/// Diagnoses a stalled or failed store from the disk probe results since the fault began.
#[derive(Debug, Default)]
pub(crate) struct StallDiagnoser {
    successful_probe_count: u32,
    /// Checks since the last probe result.
    checks_since_probe_result: u32,
    /// Error of the last probe, unless one has succeeded since.
    last_probe_error: Option<String>,
}

impl StallDiagnoser {
    /// Records one watchdog check and returns the diagnosis.
    pub(crate) fn diagnose(
        &mut self,
        fault: Option<StorageFault<'_>>,
        disk: ProbeResult,
    ) -> Diagnosis {
        let Some(fault) = fault else {
            *self = Self::default();
            return Diagnosis::Healthy;
        };
        match disk {
            ProbeResult::Pending => self.checks_since_probe_result += 1,
            ProbeResult::Succeeded => {
                self.successful_probe_count += 1;
                self.checks_since_probe_result = 0;
                self.last_probe_error = None;
            }
            ProbeResult::Failed(reason) => {
                *self = Self {
                    last_probe_error: Some(reason),
                    ..Self::default()
                }
            }
        }
        let needed = match fault {
            StorageFault::Failed(_) => 1,
            StorageFault::ThreadStalled(_) | StorageFault::WriterStalled(_) => {
                SUCCESSFUL_PROBES_BEFORE_RESTART
            }
        };
        match &self.last_probe_error {
            Some(reason) => Diagnosis::DiskFault(format!("cannot be written: {reason}")),
            None if self.successful_probe_count >= needed => Diagnosis::NeedsRestart,
            None if self.checks_since_probe_result >= CHECKS_BEFORE_DISK_IS_HUNG => {
                Diagnosis::DiskFault("does not answer".to_owned())
            }
            None => Diagnosis::Undetermined,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const STALLED_FAULT: Option<StorageFault<'_>> =
        Some(StorageFault::ThreadStalled(Duration::ZERO));
    const FAILED_FAULT: Option<StorageFault<'_>> = Some(StorageFault::Failed("full"));

    /// Feeds `checks` to a new diagnoser, and returns its diagnoses, run-length encoded.
    fn diagnose_check_sequence(
        checks: impl IntoIterator<Item = (Option<StorageFault<'static>>, ProbeResult)>,
    ) -> Vec<(Diagnosis, u32)> {
        let mut diagnoser = StallDiagnoser::default();
        let mut diagnoses: Vec<(Diagnosis, u32)> = Vec::new();
        for (fault, disk) in checks {
            let diagnosis = diagnoser.diagnose(fault, disk);
            match diagnoses.last_mut() {
                Some((last, count)) if *last == diagnosis => *count += 1,
                _ => diagnoses.push((diagnosis, 1)),
            }
        }
        diagnoses
    }

    fn hung_disk_diagnosis() -> Diagnosis {
        Diagnosis::DiskFault("does not answer".to_owned())
    }

    #[test]
    fn stall_with_healthy_disk_needs_restart() {
        let asked = std::iter::once((STALLED_FAULT, ProbeResult::Pending));
        let answers = std::iter::repeat_n((STALLED_FAULT, ProbeResult::Succeeded), 12);
        let expected = [
            (Diagnosis::Undetermined, SUCCESSFUL_PROBES_BEFORE_RESTART),
            (Diagnosis::NeedsRestart, 3),
        ];
        assert_eq!(diagnose_check_sequence(asked.chain(answers)), expected);
    }

    #[test]
    fn recovery_resets_diagnosis() {
        let nearly = || std::iter::repeat_n((STALLED_FAULT, ProbeResult::Succeeded), 9);
        let checks = nearly()
            .chain([(None, ProbeResult::Pending)])
            .chain(nearly());
        let expected = [
            (Diagnosis::Undetermined, 9),
            (Diagnosis::Healthy, 1),
            (Diagnosis::Undetermined, 9),
        ];
        assert_eq!(diagnose_check_sequence(checks), expected);
    }

    #[test]
    fn hung_disk_never_needs_restart() {
        let checks = std::iter::repeat_n((STALLED_FAULT, ProbeResult::Pending), 1000);
        let expected = [
            (Diagnosis::Undetermined, CHECKS_BEFORE_DISK_IS_HUNG - 1),
            (hung_disk_diagnosis(), 1001 - CHECKS_BEFORE_DISK_IS_HUNG),
        ];
        assert_eq!(diagnose_check_sequence(checks), expected);
    }

    #[test]
    fn slow_disk_delays_needs_restart_diagnosis() {
        let slow = [
            ProbeResult::Pending,
            ProbeResult::Pending,
            ProbeResult::Pending,
            ProbeResult::Succeeded,
        ];
        let checks = slow
            .into_iter()
            .cycle()
            .map(|answer| (STALLED_FAULT, answer));
        let expected = [
            (
                Diagnosis::Undetermined,
                4 * SUCCESSFUL_PROBES_BEFORE_RESTART - 1,
            ),
            (Diagnosis::NeedsRestart, 1),
        ];
        assert_eq!(diagnose_check_sequence(checks.take(40)), expected);
    }

    #[test]
    fn failed_store_needs_restart_once_disk_works() {
        let full = || ProbeResult::Failed("full".to_owned());
        let checks = [
            ProbeResult::Pending,
            full(),
            ProbeResult::Pending,
            full(),
            ProbeResult::Succeeded,
        ];
        let refused = Diagnosis::DiskFault("cannot be written: full".to_owned());
        let expected = [
            (Diagnosis::Undetermined, 1),
            (refused, 3),
            (Diagnosis::NeedsRestart, 1),
        ];
        assert_eq!(
            diagnose_check_sequence(checks.map(|answer| (FAILED_FAULT, answer))),
            expected
        );
    }

    #[test]
    fn failed_probe_resets_success_count() {
        let nearly = || std::iter::repeat_n((STALLED_FAULT, ProbeResult::Succeeded), 9);
        let refused = (STALLED_FAULT, ProbeResult::Failed("read-only".to_owned()));
        let checks = nearly().chain([refused]).chain(nearly());
        assert!(
            diagnose_check_sequence(checks)
                .iter()
                .all(|(it, _)| *it != Diagnosis::NeedsRestart)
        );
    }
}
