//! PURE: sizes a client's poll responses by how fast it has downloaded the previous ones.
//!
//! A client handles a response only when it has all of it. Until then it can neither answer a ping
//! nor upgrade, and a lost connection loses the whole response.

use std::time::{Duration, Instant};

use super::read_rate::{extrapolate, max_download_time};

/// Size of a response on a slow or unmeasured link.
const MIN_RESPONSE_BYTES: usize = 16 << 10;

/// Size up to which a response fits into one TCP segment, and so is as fast as any other reply.
const SINGLE_SEGMENT_BYTES: usize = 1 << 10;

/// Time that one response should take, including the round trip.
const TARGET_DOWNLOAD_TIME: Duration = Duration::from_secs(3);

/// Maximum ratio of a response to the measured one. A throttled link lets short bursts through.
const MAX_GROWTH_FACTOR: usize = 8;

/// Time after which a measurement no longer describes the link.
const MEASUREMENT_TTL: Duration = Duration::from_secs(10);

/// The size limit of one client's poll responses.
#[derive(Debug, Default)]
pub(crate) struct PollWindow {
    /// The limit that was last measured, and when.
    measured: Option<(usize, Instant)>,
    /// Size and start of the response that the client is downloading.
    in_flight: Option<(usize, Instant)>,
}

impl PollWindow {
    /// Returns the size limit of the next response.
    pub(crate) fn max_bytes(&self, now: Instant) -> usize {
        let fresh = self.measured.filter(|(_, at)| now < *at + MEASUREMENT_TTL);
        fresh.map_or(0, |(bytes, _)| bytes).max(MIN_RESPONSE_BYTES)
    }

    /// Records the start of a response.
    pub(crate) fn on_response(&mut self, bytes: usize, now: Instant) {
        self.in_flight = Some((bytes, now));
    }

    /// Records a poll, which shows that the previous response has arrived.
    pub(crate) fn on_poll(&mut self, ping_timeout: Duration, now: Instant) {
        let Some((bytes, sent_at)) = self.in_flight.take() else {
            return;
        };
        // A ping waits for one response and arrives with the next, and its pong takes time too.
        let target = TARGET_DOWNLOAD_TIME.min(ping_timeout / 3);
        let elapsed = now - sent_at;
        let limit =
            extrapolate(bytes, elapsed, target).min(bytes.saturating_mul(MAX_GROWTH_FACTOR));
        // A short response that arrives in time is no evidence against a higher limit.
        if elapsed > target || limit >= self.max_bytes(now) || bytes >= MIN_RESPONSE_BYTES {
            self.measured = Some((limit, now));
        }
    }

    /// Returns whether a response of several segments may still be on its way.
    pub(crate) fn is_downloading(&self) -> bool {
        self.in_flight
            .is_some_and(|(bytes, _)| bytes > SINGLE_SEGMENT_BYTES)
    }

    /// Returns when the slowest link has delivered the response in flight, if there is one.
    pub(crate) fn download_deadline(&self) -> Option<Instant> {
        self.in_flight
            .map(|(bytes, sent_at)| sent_at + max_download_time(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAYLOAD_BYTES: usize = 1_000_000;

    /// Downloads up to `queued` bytes with a round trip of 50 ms. Returns the response's size.
    fn poll(window: &mut PollWindow, now: &mut Instant, queued: usize, kbit: u64) -> usize {
        let bytes = window.max_bytes(*now).min(queued);
        window.on_response(bytes, *now);
        *now += Duration::from_millis(50 + bytes as u64 * 8 / kbit);
        window.on_poll(Duration::from_secs(20), *now);
        bytes
    }

    #[test]
    fn fast_client_gets_full_responses_from_the_third_until_it_is_idle() {
        let (mut window, mut now) = (PollWindow::default(), Instant::now());
        let sizes = [(); 200].map(|()| poll(&mut window, &mut now, PAYLOAD_BYTES, 50_000));
        assert_eq!(sizes[..2], [16 << 10, 128 << 10]);
        assert_eq!(sizes[2..], [PAYLOAD_BYTES; 198]);
        // Slightly smaller and slower responses renew the measurement too.
        let sizes = [(); 200].map(|()| poll(&mut window, &mut now, 300_000, 20_000));
        assert_eq!(sizes, [300_000; 200]);
        poll(&mut window, &mut now, 1, 50_000);
        assert!(window.max_bytes(now) >= PAYLOAD_BYTES);
        assert_eq!(window.max_bytes(now + MEASUREMENT_TTL), MIN_RESPONSE_BYTES);
    }

    #[test]
    fn responses_follow_a_changing_link() {
        let (mut window, mut now) = (PollWindow::default(), Instant::now());
        for kbit in [100, 400, 50] {
            let sizes = [(); 5].map(|()| poll(&mut window, &mut now, PAYLOAD_BYTES, kbit));
            for bytes in &sizes[1..] {
                assert!(
                    (2500..=3000).contains(&(*bytes as u64 * 8 / kbit)),
                    "{sizes:?}"
                );
            }
        }
    }
}
