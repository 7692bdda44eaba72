//! PURE: places Engine.IO pings within a WebSocket's output.
//!
//! A client gives up if no ping arrives for a heartbeat, however much else does. A timer's ping
//! cannot overtake the output in the kernel, a tunnel or a proxy, so the bytes between two pings
//! are limited too. The pongs then show how far the client has read, whatever lies in between.

use std::time::{Duration, Instant};

use tidings_protocol::engine::ping_frame;

use super::{
    outbox::Outbox,
    read_rate::{MIN_BYTES_PER_SECOND, extrapolate},
};

/// Output before the first ping of a burst. A slow client answers it before it could count as a
/// slow reader.
const FIRST_SPACING_BYTES: usize = 16 << 10;

/// Longest time that the slowest link needs from one ping to the next.
pub(crate) const MAX_PING_GAP: Duration = Duration::from_secs(20);

/// Factor by which a measured client may slow down and still get its pings in time.
const SLOWDOWN_MARGIN: u32 = 4;

/// Shortest time over which a client's rate is measured, because pongs can arrive in bunches.
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(250);

/// The positions of the pings in one client's output.
#[derive(Debug)]
pub(crate) struct PingSpacing {
    /// Time in which the client must get from one ping to the next.
    max_gap_ms: u16,
    unanswered_count: u32,
    /// Output that may still be written before a ping.
    remaining_bytes: usize,
    /// Spacing that the client's rate allows, so that a fast client sends few pongs.
    measured_bytes: usize,
    /// Output since the last ping.
    unmarked_bytes: usize,
    /// Output that the unanswered pings will confirm.
    unconfirmed_bytes: usize,
    /// Output that pongs have confirmed since `sampled_at`.
    confirmed_bytes: usize,
    sampled_at: Instant,
}

impl PingSpacing {
    pub(crate) fn new(ping_timeout: Duration, now: Instant) -> Self {
        Self {
            max_gap_ms: ping_timeout.min(MAX_PING_GAP).as_millis() as u16,
            unanswered_count: 0,
            remaining_bytes: FIRST_SPACING_BYTES,
            measured_bytes: 0,
            unmarked_bytes: 0,
            unconfirmed_bytes: 0,
            confirmed_bytes: 0,
            sampled_at: now,
        }
    }

    /// Puts a ping at the front of `outbox` if one is due. Returns the bytes until the next one.
    #[inline]
    pub(super) fn prepare_write(&mut self, outbox: &mut Outbox) -> usize {
        if outbox.queued_bytes() > self.remaining_bytes
            && let Some(len) = outbox.front_len_at_packet_boundary()
            && len > self.remaining_bytes
        {
            let ping = ping_frame();
            self.remaining_bytes = ping.websocket_len() + self.spacing_bytes().max(len);
            self.unanswered_count = self.unanswered_count.saturating_add(1);
            self.unconfirmed_bytes += std::mem::take(&mut self.unmarked_bytes);
            outbox.push_front(ping);
        }
        self.remaining_bytes
    }

    #[inline]
    pub(super) fn on_written(&mut self, bytes: usize) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
        self.unmarked_bytes += bytes;
    }

    /// Starts over at a ping of the timer, which fires only if the client is idle or has slowed.
    pub(crate) fn on_timer_ping(&mut self) {
        self.remaining_bytes = FIRST_SPACING_BYTES;
        self.measured_bytes = 0;
        self.unmarked_bytes = 0;
    }

    /// Records a pong, and returns whether it confirms output.
    pub(crate) fn on_pong(&mut self, now: Instant) -> bool {
        if self.unanswered_count == 0 {
            return false;
        }
        // The average saves a list of the pings' positions.
        let bytes = self.unconfirmed_bytes / self.unanswered_count as usize;
        self.unanswered_count -= 1;
        self.unconfirmed_bytes -= bytes;
        self.confirmed_bytes += bytes;
        let elapsed = now - self.sampled_at;
        if elapsed >= MIN_SAMPLE_TIME {
            let period = Duration::from_millis(self.max_gap_ms.into()) / SLOWDOWN_MARGIN;
            self.measured_bytes = extrapolate(self.confirmed_bytes, elapsed, period);
            (self.confirmed_bytes, self.sampled_at) = (0, now);
        }
        true
    }

    fn spacing_bytes(&self) -> usize {
        let slowest = MIN_BYTES_PER_SECOND * usize::from(self.max_gap_ms) / 1000;
        slowest.max(self.measured_bytes).max(FIRST_SPACING_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use tidings_protocol::frame::Frame;

    use super::*;

    /// Writes `frames`, and returns how many of them precede each ping.
    fn write(spacing: &mut PingSpacing, frames: &[Frame]) -> Vec<usize> {
        let (mut outbox, mut count, mut positions) = (Outbox::default(), 0, Vec::new());
        outbox.push_all(frames, 0);
        while !outbox.is_empty() {
            let max_bytes = spacing.prepare_write(&mut outbox);
            let mut slices = [IoSlice::new(&[]); 64];
            let filled = outbox.fill_io_slices(&mut slices, max_bytes);
            for slice in &slices[..filled] {
                match slice[..] == ping_frame().websocket_bytes()[..] {
                    true => positions.push(count),
                    false => count += 1,
                }
            }
            let written = slices.iter().map(|it| it.len()).sum();
            outbox.consume_written_bytes(written);
            spacing.on_written(written);
        }
        positions
    }

    fn kibibytes(count: usize) -> Vec<Frame> {
        vec![Frame::text(&"4".repeat(1020)); count]
    }

    #[test]
    fn burst_is_divided_by_pings_and_only_their_pongs_count() {
        let now = Instant::now();
        let mut spacing = PingSpacing::new(MAX_PING_GAP, now);
        assert_eq!(write(&mut spacing, &kibibytes(200)), [16, 96, 176]);
        assert_eq!(
            [(); 4].map(|()| spacing.on_pong(now)),
            [true, true, true, false]
        );
    }

    #[test]
    fn ping_precedes_a_large_packet_but_never_an_attachment() {
        let mut spacing = PingSpacing::new(MAX_PING_GAP, Instant::now());
        let large = "4".repeat(200_000);
        let frames = [
            Frame::text(&large),
            Frame::binary(large.as_bytes()),
            Frame::text("4"),
        ];
        assert_eq!(write(&mut spacing, &frames), [0, 2]);
    }

    #[test]
    fn fast_client_gets_few_pings_until_it_is_idle() {
        let mut now = Instant::now();
        let mut spacing = PingSpacing::new(MAX_PING_GAP, now);
        let mut ping_count = 0;
        // 1 MB/s for a minute.
        for _ in 0..6000 {
            now += Duration::from_millis(10);
            ping_count += write(&mut spacing, &kibibytes(10)).len();
            spacing.on_pong(now);
        }
        assert!((12..20).contains(&ping_count), "{ping_count}");
        spacing.on_timer_ping();
        assert_eq!(write(&mut spacing, &kibibytes(100)), [16, 96]);
    }
}
