//! PURE: the verdict on a storage thread that does not work: it may come back by itself, or only a
//! restart helps.
//!
//! A thread that stands still may wait for its disk: then a restart would wait for it as well, and
//! cost the clients that are connected. So the disk is asked beside it, again and again. If it
//! answers each time and the thread has still not moved, it is not the disk. Looks and answers are
//! counted and not time: a pause of the whole process is one look, and a slow disk, which answers
//! seldom, gives the thread as much more time as it takes itself.

use crate::health::Trouble;

/// How often the disk has to answer beside a thread that does not move. With an answer at each look
/// the thread has then stood still for ten seconds.
const PROOFS: u32 = 10;

/// Looks without an answer after which the disk is said to hang.
const PATIENCE: u32 = 6;

/// What the disk has said since the last look.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DiskAnswer {
    /// Nothing; or it was not asked.
    None,
    /// It has written something through.
    Works,
    /// It would not; says why.
    Refuses(String),
}

/// What is to be made of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The store does its work.
    Well,
    /// It does not, and it is not known yet whether that is the disk's fault.
    Silent,
    /// The disk does not work, says how: a restart would not help.
    Disk(String),
    /// The disk works: only a restart helps.
    Lost,
}

/// What is known since the trouble began.
#[derive(Debug, Default)]
pub(crate) struct Judge {
    /// How often the disk has written something through.
    proofs: u32,
    /// Looks since it last answered.
    waited: u32,
    /// Why it last refused, if it has not written anything since.
    refusal: Option<String>,
}

impl Judge {
    /// Takes what was seen at one look.
    pub(crate) fn look(&mut self, trouble: Option<Trouble<'_>>, disk: DiskAnswer) -> Verdict {
        let Some(trouble) = trouble else {
            *self = Self::default();
            return Verdict::Well;
        };
        match disk {
            DiskAnswer::None => self.waited += 1,
            DiskAnswer::Works => {
                self.proofs += 1;
                self.waited = 0;
                self.refusal = None;
            }
            DiskAnswer::Refuses(why) => {
                *self = Self {
                    refusal: Some(why),
                    ..Self::default()
                }
            }
        }
        let needed = match trouble {
            Trouble::Failed(_) => 1,
            Trouble::Thread(_) | Trouble::Writer(_) => PROOFS,
        };
        match &self.refusal {
            Some(why) => Verdict::Disk(format!("cannot be written: {why}")),
            None if self.proofs >= needed => Verdict::Lost,
            None if self.waited >= PATIENCE => Verdict::Disk("does not answer".to_owned()),
            None => Verdict::Silent,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const STUCK: Option<Trouble<'_>> = Some(Trouble::Thread(Duration::ZERO));
    const FAILED: Option<Trouble<'_>> = Some(Trouble::Failed("full"));

    /// The verdicts, each with how many looks in a row came to it.
    fn course(
        looks: impl IntoIterator<Item = (Option<Trouble<'static>>, DiskAnswer)>,
    ) -> Vec<(Verdict, u32)> {
        let mut judge = Judge::default();
        let mut course: Vec<(Verdict, u32)> = Vec::new();
        for (trouble, disk) in looks {
            let verdict = judge.look(trouble, disk);
            match course.last_mut() {
                Some((last, count)) if *last == verdict => *count += 1,
                _ => course.push((verdict, 1)),
            }
        }
        course
    }

    fn hangs() -> Verdict {
        Verdict::Disk("does not answer".to_owned())
    }

    #[test]
    fn a_thread_that_stands_still_beside_a_disk_that_works_is_lost() {
        let asked = std::iter::once((STUCK, DiskAnswer::None));
        let answers = std::iter::repeat_n((STUCK, DiskAnswer::Works), 12);
        let expected = [(Verdict::Silent, PROOFS), (Verdict::Lost, 3)];
        assert_eq!(course(asked.chain(answers)), expected);
    }

    #[test]
    fn one_that_moves_again_is_as_if_nothing_had_been() {
        let nearly = || std::iter::repeat_n((STUCK, DiskAnswer::Works), 9);
        let looks = nearly().chain([(None, DiskAnswer::None)]).chain(nearly());
        let expected = [
            (Verdict::Silent, 9),
            (Verdict::Well, 1),
            (Verdict::Silent, 9),
        ];
        assert_eq!(course(looks), expected);
    }

    #[test]
    fn one_that_waits_for_a_disk_that_hangs_is_never_lost() {
        let looks = std::iter::repeat_n((STUCK, DiskAnswer::None), 1000);
        let expected = [(Verdict::Silent, PATIENCE - 1), (hangs(), 1001 - PATIENCE)];
        assert_eq!(course(looks), expected);
    }

    #[test]
    fn a_slow_disk_gives_the_thread_more_time() {
        let slow = [
            DiskAnswer::None,
            DiskAnswer::None,
            DiskAnswer::None,
            DiskAnswer::Works,
        ];
        let looks = slow.into_iter().cycle().map(|answer| (STUCK, answer));
        let expected = [(Verdict::Silent, 4 * PROOFS - 1), (Verdict::Lost, 1)];
        assert_eq!(course(looks.take(40)), expected);
    }

    #[test]
    fn a_store_that_failed_is_lost_once_its_disk_works() {
        let full = || DiskAnswer::Refuses("full".to_owned());
        let looks = [
            DiskAnswer::None,
            full(),
            DiskAnswer::None,
            full(),
            DiskAnswer::Works,
        ];
        let refused = Verdict::Disk("cannot be written: full".to_owned());
        let expected = [(Verdict::Silent, 1), (refused, 3), (Verdict::Lost, 1)];
        assert_eq!(course(looks.map(|answer| (FAILED, answer))), expected);
    }

    #[test]
    fn a_refusal_begins_the_proof_anew() {
        let nearly = || std::iter::repeat_n((STUCK, DiskAnswer::Works), 9);
        let refused = (STUCK, DiskAnswer::Refuses("read-only".to_owned()));
        let looks = nearly().chain([refused]).chain(nearly());
        assert!(course(looks).iter().all(|(it, _)| *it != Verdict::Lost));
    }
}
