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

use super::udp_socket::register_fd;

/// An alarm is late by a quarter of its time, within these bounds, while packets follow one another within the upper one.
/// Else by the lower one: the peer would take an acknowledgement that is late for a long way there and back.
const TIMER_SLACK: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(8));

/// Alarms at once. Each is a file, and strangers can begin connections: further ones have tokio's timers.
const MAX_TIMERFDS: usize = 256;

/// tokio as quinn's runtime, with alarms for timers.
#[derive(Debug)]
pub(super) struct TimerFdRuntime {
    permits: Arc<Semaphore>,
}

impl TimerFdRuntime {
    pub(super) fn new() -> Self {
        let permits = Arc::new(Semaphore::new(MAX_TIMERFDS));
        Self { permits }
    }

    fn new_timerfd(&self, deadline: Instant) -> Option<TimerFd> {
        let permit = self.permits.clone().try_acquire_owned().ok()?;
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
        Some(TimerFd {
            timer: register_fd(timer, Interest::READABLE).ok()?,
            schedule: Schedule::new(deadline),
            _permit: permit,
        })
    }
}

impl Runtime for TimerFdRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        match self.new_timerfd(deadline) {
            Some(timer) => Box::pin(timer),
            None => TokioRuntime.new_timer(deadline),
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
struct TimerFd {
    /// Never read: each time it rings is an edge (`timerfd_create(2)`, `epoll(7)`).
    timer: AsyncFd<OwnedFd>,
    schedule: Schedule,
    _permit: OwnedSemaphorePermit,
}

impl TimerFd {
    fn arm(&self, time: Duration) -> io::Result<()> {
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: time.try_into().map_err(io::Error::other)?,
        };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}

impl AsyncTimer for TimerFd {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.schedule.set_deadline(deadline);
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let now = Instant::now();
            if now >= self.schedule.deadline {
                return Poll::Ready(());
            }
            if let Some(at) = self.schedule.rearm_at(now)
                && self.arm(at - now).is_err()
            {
                // The kernel refuses only times that make no sense. Too early does no harm: quinn asks again.
                return Poll::Ready(());
            }
            match ready!(self.timer.poll_read_ready(cx)) {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime ends.
                Err(_) => return Poll::Pending,
            }
        }
    }
}

/// PURE: for when an alarm is set.
#[derive(Debug)]
struct Schedule {
    /// The time that is waited for.
    deadline: Instant,
    /// When it has to be noticed, once that is worked out.
    fire_by: Option<Instant>,
    /// When the kernel's timer rings.
    armed_at: Option<Instant>,
    /// When quinn has last asked, which it does with each packet.
    polled_at: Option<Instant>,
}

impl Schedule {
    fn new(deadline: Instant) -> Self {
        Self {
            deadline,
            fire_by: None,
            armed_at: None,
            polled_at: None,
        }
    }

    fn set_deadline(&mut self, deadline: Instant) {
        (self.deadline, self.fire_by) = (deadline, None);
    }

    /// For when the kernel's timer has to be set, if it has to. That is a system call, so one that would ring too early
    /// stays while it is more than half the way.
    fn rearm_at(&mut self, now: Instant) -> Option<Instant> {
        let left = self.deadline.saturating_duration_since(now);
        let slack = match self.polled_at.replace(now) {
            Some(polled_at) if now < polled_at + TIMER_SLACK.1 => {
                (left / 4).clamp(TIMER_SLACK.0, TIMER_SLACK.1)
            }
            _ => TIMER_SLACK.0,
        };
        let fire_by = *self.fire_by.get_or_insert(self.deadline + slack);
        let can_stay_armed = |armed_at: Instant| now + left / 2 < armed_at && armed_at <= fire_by;
        if self.armed_at.is_some_and(can_stay_armed) {
            return None;
        }
        self.armed_at = Some(fire_by);
        self.armed_at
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
    fn sliding_deadline_is_rarely_rearmed_and_never_fires() {
        let start = Instant::now();
        let mut schedule = Schedule::new(start);
        let mut set = 0;
        for now in (0..1000).map(|packet| start + ms(packet)) {
            assert!(schedule.armed_at.is_none_or(|armed_at| armed_at > now));
            schedule.set_deadline(now + ms(26));
            set += usize::from(schedule.rearm_at(now).is_some());
        }
        assert_eq!(set, 51);
    }

    /// Beyond 25 ms, a peer counts the wait for an acknowledgement into the round trip (RFC 9002, 5.3).
    #[test]
    fn only_busy_link_gets_extra_slack() {
        let start = Instant::now();
        for (pause, expected) in [(400, ms(25)), (8, ms(25)), (5, ms(30))] {
            let mut schedule = Schedule::new(start + ms(3000));
            schedule.rearm_at(start);
            let packet = start + ms(pause);
            schedule.set_deadline(packet + ms(24));
            assert_eq!(
                schedule.rearm_at(packet),
                Some(packet + expected),
                "{pause}"
            );
        }
    }

    proptest! {
        #[test]
        fn timer_is_always_armed_within_slack(
            steps in vec((0..40_u64, option::of(1..4000_u64)), 1..60),
        ) {
            let mut now = Instant::now();
            let mut schedule = Schedule::new(now);
            for (passed, moved) in steps {
                now += ms(passed);
                if let Some(time) = moved {
                    schedule.set_deadline(now + ms(time));
                }
                if now < schedule.deadline {
                    schedule.rearm_at(now);
                    let slack = moved.map_or(ms(8), |time| (ms(time) / 4).clamp(ms(1), ms(8)));
                    let armed_at = schedule.armed_at.unwrap();
                    prop_assert!(now < armed_at && armed_at <= schedule.deadline + slack);
                }
            }
        }
    }

    /// Waits for a timer in a task that nothing else wakes.
    async fn wait_for_timer(mut timer: Pin<Box<dyn AsyncTimer>>) -> Pin<Box<dyn AsyncTimer>> {
        let task = tokio::spawn(async {
            poll_fn(|cx| timer.as_mut().poll(cx)).await;
            timer
        });
        timeout(ms(10_000), task).await.expect("it rings").unwrap()
    }

    #[tokio::test]
    async fn reset_timer_fires_no_earlier_than_deadline() {
        let mut timer = TimerFdRuntime::new().new_timer(Instant::now());
        for (first, then) in [(3_600_000, 5), (20, 30), (1, 20), (2, 2)] {
            timer.as_mut().reset(Instant::now() + ms(first));
            let _ = poll_fn(|cx| Poll::Ready(timer.as_mut().poll(cx))).await;
            let deadline = Instant::now() + ms(then);
            timer.as_mut().reset(deadline);
            timer = wait_for_timer(timer).await;
            assert!(Instant::now() >= deadline);
        }
    }

    #[tokio::test]
    async fn falls_back_to_tokio_timers_at_timerfd_limit() {
        let (runtime, now) = (TimerFdRuntime::new(), Instant::now());
        let mut timers: Vec<_> = std::iter::from_fn(|| runtime.new_timerfd(now)).collect();
        assert_eq!(timers.len(), MAX_TIMERFDS);
        wait_for_timer(runtime.new_timer(now + ms(5))).await;
        timers.pop();
        assert!(runtime.new_timerfd(now).is_some());
    }
}
