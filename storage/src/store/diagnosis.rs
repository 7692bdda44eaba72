//! PURE: the verdict on a storage thread that does not work: it may come back by itself, or only a
//! restart helps.
//!
//! A thread that stands still may wait for its disk: then a restart would wait for it as well, and
//! cost the clients that are connected. So the disk is asked beside it, again and again. If it
//! answers each time and the thread has still not moved, it is not the disk. Looks and answers are
//! counted and not time: a pause of the whole process is one look, and a slow disk, which answers
//! seldom, gives the thread as much more time as it takes itself.

use crate::health::StorageFault;

/// How often the disk has to answer beside a thread that does not move. With an answer at each look
/// the thread has then stood still for ten seconds.
const PROBES_BEFORE_RESTART: u32 = 10;

/// Looks without an answer after which the disk is said to hang.
const DISK_HANG_CHECKS: u32 = 6;

/// What the disk has said since the last look.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    /// Nothing; or it was not asked.
    Pending,
    /// It has written something through.
    Succeeded,
    /// It would not; says why.
    Failed(String),
}

/// What is to be made of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Diagnosis {
    /// The store does its work.
    Healthy,
    /// It does not, and it is not known yet whether that is the disk's fault.
    Undetermined,
    /// The disk does not work, says how: a restart would not help.
    DiskFault(String),
    /// The disk works: only a restart helps.
    NeedsRestart,
}

/// What is known since the trouble began.
#[derive(Debug, Default)]
pub(crate) struct StallDiagnoser {
    /// How often the disk has written something through.
    successful_probes: u32,
    /// Looks since it last answered.
    pending_checks: u32,
    /// Why it last refused, if it has not written anything since.
    probe_error: Option<String>,
}

impl StallDiagnoser {
    /// Takes what was seen at one look.
    pub(crate) fn update(
        &mut self,
        fault: Option<StorageFault<'_>>,
        disk: ProbeResult,
    ) -> Diagnosis {
        let Some(fault) = fault else {
            *self = Self::default();
            return Diagnosis::Healthy;
        };
        match disk {
            ProbeResult::Pending => self.pending_checks += 1,
            ProbeResult::Succeeded => {
                self.successful_probes += 1;
                self.pending_checks = 0;
                self.probe_error = None;
            }
            ProbeResult::Failed(reason) => {
                *self = Self {
                    probe_error: Some(reason),
                    ..Self::default()
                }
            }
        }
        let needed = match fault {
            StorageFault::Failed(_) => 1,
            StorageFault::ThreadStalled(_) | StorageFault::WriterStalled(_) => {
                PROBES_BEFORE_RESTART
            }
        };
        match &self.probe_error {
            Some(reason) => Diagnosis::DiskFault(format!("cannot be written: {reason}")),
            None if self.successful_probes >= needed => Diagnosis::NeedsRestart,
            None if self.pending_checks >= DISK_HANG_CHECKS => {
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

    const STALLED: Option<StorageFault<'_>> = Some(StorageFault::ThreadStalled(Duration::ZERO));
    const FAILED: Option<StorageFault<'_>> = Some(StorageFault::Failed("full"));

    /// The verdicts, each with how many looks in a row came to it.
    fn diagnose_all(
        checks: impl IntoIterator<Item = (Option<StorageFault<'static>>, ProbeResult)>,
    ) -> Vec<(Diagnosis, u32)> {
        let mut diagnoser = StallDiagnoser::default();
        let mut diagnoses: Vec<(Diagnosis, u32)> = Vec::new();
        for (fault, disk) in checks {
            let diagnosis = diagnoser.update(fault, disk);
            match diagnoses.last_mut() {
                Some((last, count)) if *last == diagnosis => *count += 1,
                _ => diagnoses.push((diagnosis, 1)),
            }
        }
        diagnoses
    }

    fn disk_hangs() -> Diagnosis {
        Diagnosis::DiskFault("does not answer".to_owned())
    }

    #[test]
    fn stall_with_healthy_disk_needs_restart() {
        let asked = std::iter::once((STALLED, ProbeResult::Pending));
        let answers = std::iter::repeat_n((STALLED, ProbeResult::Succeeded), 12);
        let expected = [
            (Diagnosis::Undetermined, PROBES_BEFORE_RESTART),
            (Diagnosis::NeedsRestart, 3),
        ];
        assert_eq!(diagnose_all(asked.chain(answers)), expected);
    }

    #[test]
    fn recovery_resets_diagnosis() {
        let nearly = || std::iter::repeat_n((STALLED, ProbeResult::Succeeded), 9);
        let checks = nearly()
            .chain([(None, ProbeResult::Pending)])
            .chain(nearly());
        let expected = [
            (Diagnosis::Undetermined, 9),
            (Diagnosis::Healthy, 1),
            (Diagnosis::Undetermined, 9),
        ];
        assert_eq!(diagnose_all(checks), expected);
    }

    #[test]
    fn hung_disk_never_needs_restart() {
        let checks = std::iter::repeat_n((STALLED, ProbeResult::Pending), 1000);
        let expected = [
            (Diagnosis::Undetermined, DISK_HANG_CHECKS - 1),
            (disk_hangs(), 1001 - DISK_HANG_CHECKS),
        ];
        assert_eq!(diagnose_all(checks), expected);
    }

    #[test]
    fn slow_disk_delays_restart() {
        let slow = [
            ProbeResult::Pending,
            ProbeResult::Pending,
            ProbeResult::Pending,
            ProbeResult::Succeeded,
        ];
        let checks = slow.into_iter().cycle().map(|answer| (STALLED, answer));
        let expected = [
            (Diagnosis::Undetermined, 4 * PROBES_BEFORE_RESTART - 1),
            (Diagnosis::NeedsRestart, 1),
        ];
        assert_eq!(diagnose_all(checks.take(40)), expected);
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
            diagnose_all(checks.map(|answer| (FAILED, answer))),
            expected
        );
    }

    #[test]
    fn failed_probe_resets_success_count() {
        let nearly = || std::iter::repeat_n((STALLED, ProbeResult::Succeeded), 9);
        let refused = (STALLED, ProbeResult::Failed("read-only".to_owned()));
        let checks = nearly().chain([refused]).chain(nearly());
        assert!(
            diagnose_all(checks)
                .iter()
                .all(|(it, _)| *it != Diagnosis::NeedsRestart)
        );
    }
}
