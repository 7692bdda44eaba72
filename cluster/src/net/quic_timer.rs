//! QUIC connection timers that avoid needless wakeups.
//!
//! A link resets its timer with nearly every packet, and most deadlines are never reached. tokio's
//! timer wheel still wakes for them, and again on each of its own turns: under light traffic that
//! is one wakeup in three. Each link therefore has a `timerfd` that is armed slightly late. quinn
//! checks the clock on every packet, so a busy link needs no timer at all.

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

/// Minimum slack by which a timer may fire late. It applies while packets are sparse, because the
/// peer would count a late acknowledgement as round-trip time.
const MIN_TIMER_SLACK: Duration = Duration::from_millis(1);

/// Maximum slack. While packets arrive less than this apart, the slack is a quarter of the timeout,
/// clamped between the minimum and the maximum.
const MAX_TIMER_SLACK: Duration = Duration::from_millis(8);

/// Maximum number of `timerfd`s. Each takes a file descriptor and unauthenticated hosts can open
/// connections, so further connections use tokio's timers.
const MAX_TIMERFDS: usize = 256;

/// quinn runtime that uses tokio for tasks and `timerfd`s for timers.
#[derive(Debug)]
pub(super) struct TimerFdRuntime {
    timerfd_permits: Arc<Semaphore>,
}

impl TimerFdRuntime {
    pub(super) fn new() -> Self {
        let timerfd_permits = Arc::new(Semaphore::new(MAX_TIMERFDS));
        Self { timerfd_permits }
    }

    fn try_create_timerfd(&self, deadline: Instant) -> Option<TimerFd> {
        let permit = self.timerfd_permits.clone().try_acquire_owned().ok()?;
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
        Some(TimerFd {
            timer: register_fd(timer, Interest::READABLE).ok()?,
            schedule: TimerSchedule::new(deadline),
            _permit: permit,
        })
    }
}

impl Runtime for TimerFdRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        match self.try_create_timerfd(deadline) {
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
    /// The kernel timer. It is never read: every expiry is an edge-triggered event
    /// (`timerfd_create(2)`, `epoll(7)`).
    timer: AsyncFd<OwnedFd>,
    schedule: TimerSchedule,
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
            if let Some(at) = self.schedule.plan_rearm_time(now)
                && self.arm(at - now).is_err()
            {
                // The kernel rejects only invalid times. Firing early is harmless: quinn polls
                // again.
                return Poll::Ready(());
            }
            match ready!(self.timer.poll_read_ready(cx)) {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime is shutting down.
                Err(_) => return Poll::Pending,
            }
        }
    }
}

/// PURE: decides when the kernel timer must be re-armed.
#[derive(Debug)]
struct TimerSchedule {
    /// The deadline that quinn requested.
    deadline: Instant,
    /// Deadline plus slack, once computed.
    latest_fire_time: Option<Instant>,
    /// Time for which the kernel timer is armed.
    armed_fire_time: Option<Instant>,
    /// Time of quinn's last poll. quinn polls on every packet.
    last_polled_at: Option<Instant>,
}

impl TimerSchedule {
    fn new(deadline: Instant) -> Self {
        Self {
            deadline,
            latest_fire_time: None,
            armed_fire_time: None,
            last_polled_at: None,
        }
    }

    fn set_deadline(&mut self, deadline: Instant) {
        (self.deadline, self.latest_fire_time) = (deadline, None);
    }

    /// Returns the time to re-arm the kernel timer for, or `None` if it can stay as it is.
    ///
    /// Re-arming costs a system call, so a timer that would fire early is left armed while it
    /// covers more than half of the remaining time.
    fn plan_rearm_time(&mut self, now: Instant) -> Option<Instant> {
        let left = self.deadline.saturating_duration_since(now);
        let slack = match self.last_polled_at.replace(now) {
            Some(polled_at) if now < polled_at + MAX_TIMER_SLACK => {
                (left / 4).clamp(MIN_TIMER_SLACK, MAX_TIMER_SLACK)
            }
            _ => MIN_TIMER_SLACK,
        };
        let fire_by = *self.latest_fire_time.get_or_insert(self.deadline + slack);
        let can_stay_armed = |armed_at: Instant| now + left / 2 < armed_at && armed_at <= fire_by;
        if self.armed_fire_time.is_some_and(can_stay_armed) {
            return None;
        }
        self.armed_fire_time = Some(fire_by);
        self.armed_fire_time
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
        let mut schedule = TimerSchedule::new(start);
        let mut set = 0;
        for now in (0..1000).map(|packet| start + ms(packet)) {
            assert!(
                schedule
                    .armed_fire_time
                    .is_none_or(|armed_at| armed_at > now)
            );
            schedule.set_deadline(now + ms(26));
            set += usize::from(schedule.plan_rearm_time(now).is_some());
        }
        assert_eq!(set, 51);
    }

    /// Checks that an idle link's timer gets only the minimum slack. Beyond 25 ms, a peer counts
    /// the acknowledgement delay as round-trip time (RFC 9002, 5.3).
    #[test]
    fn only_busy_link_gets_extra_timer_slack() {
        let start = Instant::now();
        for (pause, expected) in [(400, ms(25)), (8, ms(25)), (5, ms(30))] {
            let mut schedule = TimerSchedule::new(start + ms(3000));
            schedule.plan_rearm_time(start);
            let packet = start + ms(pause);
            schedule.set_deadline(packet + ms(24));
            assert_eq!(
                schedule.plan_rearm_time(packet),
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
            let mut schedule = TimerSchedule::new(now);
            for (passed, moved) in steps {
                now += ms(passed);
                if let Some(time) = moved {
                    schedule.set_deadline(now + ms(time));
                }
                if now < schedule.deadline {
                    schedule.plan_rearm_time(now);
                    let slack = moved.map_or(ms(8), |time| (ms(time) / 4).clamp(ms(1), ms(8)));
                    let armed_at = schedule.armed_fire_time.unwrap();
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
        timeout(ms(10_000), task)
            .await
            .expect("the timer fires")
            .unwrap()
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
        let mut timers: Vec<_> = std::iter::from_fn(|| runtime.try_create_timerfd(now)).collect();
        assert_eq!(timers.len(), MAX_TIMERFDS);
        wait_for_timer(runtime.new_timer(now + ms(5))).await;
        timers.pop();
        assert!(runtime.try_create_timerfd(now).is_some());
    }
}
