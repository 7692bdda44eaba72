//! The timers of QUIC connections, which wake a thread only when they must.
//!
//! A link moves its timer with nearly each packet, and most times never come. tokio's wheel wakes for those all the
//! same, and once more at each of its own turns: while little is forwarded, that is one wake in three. So each link has
//! a timer of the kernel, which is a little late: quinn looks at the clock whenever it has a packet, and then needs none.

use std::{
    io,
    net::UdpSocket,
    os::fd::OwnedFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::udp_socket::watched;

/// An alarm is late by a quarter of its time, within these bounds, while packets follow one another within the upper one.
/// Else by the lower one: the peer would take an acknowledgement that is late for a long way there and back.
const LATE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(8));

/// Alarms at once. Each is a file, and strangers can begin connections: further ones have tokio's timers.
const MOST: usize = 256;

/// tokio as quinn's runtime, with alarms for timers.
#[derive(Debug)]
pub(super) struct WithAlarms {
    files: Arc<Semaphore>,
}

impl WithAlarms {
    pub(super) fn new() -> Self {
        let files = Arc::new(Semaphore::new(MOST));
        Self { files }
    }

    fn alarm(&self, due: Instant) -> Option<Alarm> {
        let permit = self.files.clone().try_acquire_owned().ok()?;
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
        Some(Alarm {
            timer: watched(timer, Interest::READABLE).ok()?,
            setting: Setting::new(due),
            _permit: permit,
        })
    }
}

impl Runtime for WithAlarms {
    fn new_timer(&self, due: Instant) -> Pin<Box<dyn AsyncTimer>> {
        match self.alarm(due) {
            Some(alarm) => Box::pin(alarm),
            None => TokioRuntime.new_timer(due),
        }
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}

/// The timer of one connection.
#[derive(Debug)]
struct Alarm {
    /// Never read: each time it rings is an edge (`timerfd_create(2)`, `epoll(7)`).
    timer: AsyncFd<OwnedFd>,
    setting: Setting,
    _permit: OwnedSemaphorePermit,
}

impl Alarm {
    fn ring_in(&self, time: Duration) -> io::Result<()> {
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: time.try_into().map_err(io::Error::other)?,
        };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}

impl AsyncTimer for Alarm {
    fn reset(mut self: Pin<&mut Self>, due: Instant) {
        self.setting.move_to(due);
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let now = Instant::now();
            if now >= self.setting.due {
                return Poll::Ready(());
            }
            if let Some(at) = self.setting.anew(now)
                && self.ring_in(at - now).is_err()
            {
                // The kernel refuses only times that make no sense. Too early does no harm: quinn asks again.
                return Poll::Ready(());
            }
            match ready!(self.timer.poll_read_ready(cx)) {
                Ok(mut rung) => rung.clear_ready(),
                // The runtime ends.
                Err(_) => return Poll::Pending,
            }
        }
    }
}

/// PURE: for when an alarm is set.
#[derive(Debug)]
struct Setting {
    /// The time that is waited for.
    due: Instant,
    /// When it has to be noticed, once that is worked out.
    latest: Option<Instant>,
    /// When the kernel's timer rings.
    rings: Option<Instant>,
    /// When quinn has last asked, which it does with each packet.
    asked: Option<Instant>,
}

impl Setting {
    fn new(due: Instant) -> Self {
        Self {
            due,
            latest: None,
            rings: None,
            asked: None,
        }
    }

    fn move_to(&mut self, due: Instant) {
        (self.due, self.latest) = (due, None);
    }

    /// For when the kernel's timer has to be set, if it has to. That is a system call, so one that would ring too early
    /// stays while it is more than half the way.
    fn anew(&mut self, now: Instant) -> Option<Instant> {
        let left = self.due.saturating_duration_since(now);
        let late = match self.asked.replace(now) {
            Some(asked) if now < asked + LATE.1 => (left / 4).clamp(LATE.0, LATE.1),
            _ => LATE.0,
        };
        let latest = *self.latest.get_or_insert(self.due + late);
        let stays = |rings: Instant| now + left / 2 < rings && rings <= latest;
        if self.rings.is_some_and(stays) {
            return None;
        }
        self.rings = Some(latest);
        self.rings
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use proptest::{collection::vec, option, prop_assert, proptest};
    use tokio::time::timeout;

    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_time_that_moves_on_with_each_packet_is_seldom_set_and_never_rings() {
        let start = Instant::now();
        let mut setting = Setting::new(start);
        let mut set = 0;
        for now in (0..1000).map(|packet| start + ms(packet)) {
            assert!(setting.rings.is_none_or(|rings| rings > now));
            setting.move_to(now + ms(26));
            set += usize::from(setting.anew(now).is_some());
        }
        assert_eq!(set, 51);
    }

    /// Beyond 25 ms, a peer counts the wait for an acknowledgement into the round trip (RFC 9002, 5.3).
    #[test]
    fn only_a_busy_link_waits_for_its_next_packet() {
        let start = Instant::now();
        for (pause, rings) in [(400, ms(25)), (8, ms(25)), (5, ms(30))] {
            let mut setting = Setting::new(start + ms(3000));
            setting.anew(start);
            let packet = start + ms(pause);
            setting.move_to(packet + ms(24));
            assert_eq!(setting.anew(packet), Some(packet + rings), "{pause}");
        }
    }

    proptest! {
        #[test]
        fn it_is_always_set_to_ring_and_never_much_too_late(
            steps in vec((0..40_u64, option::of(1..4000_u64)), 1..60),
        ) {
            let mut now = Instant::now();
            let mut setting = Setting::new(now);
            for (passed, moved) in steps {
                now += ms(passed);
                if let Some(time) = moved {
                    setting.move_to(now + ms(time));
                }
                if now < setting.due {
                    setting.anew(now);
                    let late = moved.map_or(ms(8), |time| (ms(time) / 4).clamp(ms(1), ms(8)));
                    let rings = setting.rings.unwrap();
                    prop_assert!(now < rings && rings <= setting.due + late);
                }
            }
        }
    }

    /// Waits for a timer in a task that nothing else wakes.
    async fn rings(mut timer: Pin<Box<dyn AsyncTimer>>) -> Pin<Box<dyn AsyncTimer>> {
        let waits = tokio::spawn(async {
            poll_fn(|cx| timer.as_mut().poll(cx)).await;
            timer
        });
        timeout(ms(10_000), waits).await.expect("it rings").unwrap()
    }

    #[tokio::test]
    async fn it_wakes_each_time_and_not_before_its_time_wherever_that_was_moved() {
        let mut timer = WithAlarms::new().new_timer(Instant::now());
        for (first, then) in [(3_600_000, 5), (20, 30), (1, 20), (2, 2)] {
            timer.as_mut().reset(Instant::now() + ms(first));
            let _ = poll_fn(|cx| Poll::Ready(timer.as_mut().poll(cx))).await;
            let due = Instant::now() + ms(then);
            timer.as_mut().reset(due);
            timer = rings(timer).await;
            assert!(Instant::now() >= due);
        }
    }

    #[tokio::test]
    async fn connections_beyond_the_files_have_timers_too() {
        let (runtime, now) = (WithAlarms::new(), Instant::now());
        let mut alarms: Vec<_> = std::iter::from_fn(|| runtime.alarm(now)).collect();
        assert_eq!(alarms.len(), MOST);
        rings(runtime.new_timer(now + ms(5))).await;
        alarms.pop();
        assert!(runtime.alarm(now).is_some());
    }
}
