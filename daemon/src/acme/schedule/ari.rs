//! When the CA wants a certificate renewed (ARI, RFC 9773): at once if it is about to be revoked.

use super::{DAY, HOUR};

/// Between two questions, whatever the CA says (section 4.3.2).
const PAUSES: (i64, i64) = (60, DAY);

/// The pause after an error that will not pass soon (section 4.3.3).
pub(in super::super) const LONG: i64 = 6 * HOUR;

/// Pauses after one that may pass; after further ones it is [`LONG`].
const SHORT: [i64; 5] = [60, 2 * 60, 4 * 60, 8 * 60, 16 * 60];

/// What the CA said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct Told {
    /// The time that it suggests, from and until.
    pub(in super::super) window: (i64, i64),
    /// A page that explains it.
    pub(in super::super) why: Option<String>,
    /// In how many seconds it is to be asked again.
    pub(in super::super) pause: i64,
}

/// What is known of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct Advice {
    /// What it said last.
    pub(in super::super) window: Option<(i64, i64)>,
    /// A moment of that.
    pub(super) at: Option<i64>,
    /// A page that explains it.
    pub(in super::super) why: Option<String>,
    /// When it is asked again.
    pub(in super::super) ask: i64,
    /// Questions in a row that were not answered.
    misses: usize,
}

impl Advice {
    /// The CA has answered. `draw` is random, and the same for each answer about one certificate: what
    /// is drawn anew at each start, or whenever the CA moves the time a little, would come early too
    /// often.
    pub(in super::super) fn told(self, told: Told, draw: u64, now: i64) -> Self {
        let (from, until) = told.window;
        if until <= from {
            // As good as no answer (section 4.2).
            return self.missed(false, 0, now);
        }
        let width = u128::from(from.abs_diff(until));
        let into = (width * u128::from(draw)) >> u64::BITS;
        Self {
            window: Some(told.window),
            at: Some(from.saturating_add_unsigned(into as u64)),
            why: told.why,
            ask: now + told.pause.clamp(PAUSES.0, PAUSES.1),
            misses: 0,
        }
    }

    /// There was no answer, and the CA wants to be left alone for `rest` seconds. What it said before
    /// still counts.
    pub(in super::super) fn missed(self, may_pass: bool, rest: i64, now: i64) -> Self {
        let pause = SHORT.get(self.misses).filter(|_| may_pass);
        Self {
            ask: now + pause.unwrap_or(&LONG).max(&rest.min(DAY)),
            misses: self.misses + 1,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(window: (i64, i64), pause: i64) -> Told {
        Told {
            window,
            why: None,
            pause,
        }
    }

    /// Section 4.2: "a uniform random time within the suggested window".
    #[test]
    fn moments_are_spread_over_the_whole_of_windows_of_any_width() {
        for width in [2, 60, 3600, 2 * DAY, 400 * DAY] {
            let (from, until) = (1000 * DAY, 1000 * DAY + width);
            let moment = |draw| {
                let advice = Advice::default().told(told((from, until), 0), draw, 0);
                advice.at.unwrap() - from
            };
            assert_eq!(moment(0), 0);
            assert_eq!(moment(u64::MAX / 2 + 1), width / 2);
            assert_eq!(moment(u64::MAX), width - 1);
        }
    }

    #[test]
    fn the_moment_stays_over_restarts_and_moves_with_the_window() {
        let moment = |advice: Advice, from| advice.told(told((from, from + 100), 0), 1 << 62, 0);
        let first = moment(Advice::default(), 1000);
        assert_eq!(first.at, Some(1025));
        assert_eq!(moment(first.clone(), 1000).at, first.at);
        assert_eq!(moment(first, 2000).at, Some(2025));
    }

    #[test]
    fn the_ca_is_asked_when_it_says_and_more_rarely_while_it_does_not_answer() {
        let ask = |pause| {
            let told = told((10, 20), pause);
            Advice::default().told(told, 0, 1000).ask - 1000
        };
        assert_eq!([ask(0), ask(600), ask(i64::MAX)], [60, 600, DAY]);

        let mut advice = Advice::default().told(told((10, 20), 0), 0, 0);
        let mut pauses = Vec::new();
        for _ in 0..7 {
            advice = advice.missed(true, 0, 0);
            pauses.push(advice.ask);
        }
        assert_eq!(pauses, [60, 120, 240, 480, 960, LONG, LONG]);
        // What it said is not forgotten.
        assert_eq!(advice.at, Some(10));
        assert_eq!(Advice::default().missed(false, 0, 0).ask, LONG);
        assert_eq!(Advice::default().missed(true, 7000, 0).ask, 7000);
        // Section 4.2: such a window is as good as no answer.
        let kept = advice.told(told((30, 30), 60), 0, 0);
        assert_eq!((kept.at, kept.ask), (Some(10), LONG));
    }
}
