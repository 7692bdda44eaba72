//! Backpressure before a request is queued (rule *send-window*). Only a short queue may form behind
//! the windows, so that an admitted request still has time to commit. Other callers wait in turn.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::HistoryError;
use crate::input::SlotRead;
use crate::slots::{BatchFailures, RequestClass, SlotProtocol, SlotRequest};

/// Maximum total size of this node's in-flight requests; above it, callers wait (backpressure).
/// This allows a few thousand appends. More would add latency without raising throughput.
const MAX_IN_FLIGHT_BYTES: usize = 8 << 20;
/// Fixed cost of a request against `MAX_IN_FLIGHT_BYTES`, on top of its estimated size.
const REQUEST_OVERHEAD_BYTES: usize = 896;
/// Maximum size of the emits that are admitted and not sent yet, and likewise of the record writes.
pub(crate) const MAX_BACKLOG_BYTES: usize = 64 << 10;
/// Time after which an emit is refused instead of admitted. The rest of its deadline is for the
/// commit.
pub(crate) const MAX_ADMISSION_WAIT: Duration = Duration::from_millis(1500);
/// Number of waiting batches from which no further one starts. If all advanced together, none would
/// finish in time.
const MAX_WAITING_BATCHES: usize = 2;
/// Time after which a batch that has not started is refused.
const MAX_BATCH_START_WAIT: Duration = Duration::from_secs(1);
/// Reads have a limit of their own, and are dropped if they wait too long.
const LIMITED_CLASSES: [RequestClass; 2] = [RequestClass::Emit, RequestClass::RecordWrite];

/// The limits that a request passes on its way to the driver.
#[derive(Debug)]
pub(crate) struct Admission {
    in_flight_bytes: Arc<Semaphore>,
    /// Indexed by [`RequestClass`]. Empty on a standalone node, which has no links to wait for.
    backlog_bytes: Vec<Arc<Semaphore>>,
    /// Held by the next batch to start. The lock is fair.
    next_batch: Mutex<()>,
    waiting_batch_count: watch::Sender<usize>,
}

/// The progress of appends that a caller submits together. Once one is refused, so are the rest.
#[derive(Clone, Debug, Default)]
pub struct AppendBatch {
    /// Time after which an append is refused instead of waiting.
    pub deadline: Option<Instant>,
    has_started: bool,
    is_refused: bool,
    pub(crate) failures: BatchFailures,
}

impl AppendBatch {
    /// Returns whether an append was refused because the cluster is overloaded.
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }
}

/// Counts a batch as waiting until it is dropped.
struct WaitingBatch<'a>(&'a watch::Sender<usize>);

impl Drop for WaitingBatch<'_> {
    fn drop(&mut self) {
        self.0.send_if_modified(|count| {
            *count -= 1;
            *count + 1 == MAX_WAITING_BATCHES
        });
    }
}

/// An admitted request's share of the limits.
pub(crate) struct AdmissionPermit {
    /// Held until the caller has its response.
    pub(crate) in_flight: OwnedSemaphorePermit,
    /// Held until the request is sent.
    pub(crate) backlog: Option<OwnedSemaphorePermit>,
    /// The part of the request's deadline that has passed.
    pub(crate) waited: Duration,
}

/// The backlog permits of the requests that the driver has passed to the core.
#[derive(Default)]
pub(crate) struct BacklogPermits([Option<OwnedSemaphorePermit>; 2]);

impl Admission {
    pub(crate) fn new(is_clustered: bool) -> Self {
        let classes = LIMITED_CLASSES.iter().filter(|_| is_clustered);
        Self {
            in_flight_bytes: Arc::new(Semaphore::new(MAX_IN_FLIGHT_BYTES)),
            next_batch: Mutex::default(),
            waiting_batch_count: watch::Sender::new(0),
            backlog_bytes: classes
                .map(|_| Arc::new(Semaphore::new(MAX_BACKLOG_BYTES)))
                .collect(),
        }
    }

    /// Like [`Self::admit`], for one emit of a batch.
    pub(crate) async fn admit_in_batch(
        &self,
        request: &SlotRequest,
        batch: &mut AppendBatch,
    ) -> Result<AdmissionPermit, HistoryError> {
        if self.backlog_bytes.is_empty() {
            return self.admit(request, None).await;
        }
        let mut waited = Duration::ZERO;
        if !std::mem::replace(&mut batch.has_started, true) {
            let started_at = Instant::now();
            let turn = async {
                let _first_in_line = self.next_batch.lock().await;
                let _ = self
                    .waiting_batch_count
                    .subscribe()
                    .wait_for(|count| *count < MAX_WAITING_BATCHES)
                    .await;
            };
            batch.is_refused = timeout(MAX_BATCH_START_WAIT, turn).await.is_err();
            waited = started_at.elapsed().min(MAX_BATCH_START_WAIT);
        }
        if batch.is_refused {
            return Err(HistoryError::Overloaded);
        }
        self.waiting_batch_count.send_if_modified(|count| {
            *count += 1;
            false
        });
        let _waiting = WaitingBatch(&self.waiting_batch_count);
        let permit = self.admit(request, batch.deadline).await;
        batch.is_refused = permit.is_err();
        permit.map(|it| AdmissionPermit {
            waited: waited + it.waited,
            ..it
        })
    }

    /// Waits until a request may be queued. An emit waits at most `MAX_ADMISSION_WAIT`, or until
    /// `deadline`. It is then refused if its sender can retry, and otherwise queued anyway.
    pub(crate) async fn admit(
        &self,
        request: &SlotRequest,
        deadline: Option<Instant>,
    ) -> Result<AdmissionPermit, HistoryError> {
        let (bytes, class) = (request.estimated_bytes(), request.class());
        let (mut backlog, mut waited) = (None, Duration::ZERO);
        if let Some(limit) = self.backlog_bytes.get(class as usize) {
            let permit = acquire(limit, bytes.min(MAX_BACKLOG_BYTES));
            if class == RequestClass::Emit {
                let started_at = Instant::now();
                let latest = started_at + MAX_ADMISSION_WAIT;
                let permit = timeout_at(deadline.map_or(latest, |it| it.min(latest)), permit).await;
                if permit.is_err() && request.retried_room().is_none() {
                    return Err(HistoryError::Overloaded);
                }
                backlog = permit.ok();
                waited = started_at.elapsed().min(MAX_ADMISSION_WAIT);
            } else {
                backlog = Some(permit.await);
            }
        }
        let bytes = (REQUEST_OVERHEAD_BYTES + bytes).min(MAX_IN_FLIGHT_BYTES);
        Ok(AdmissionPermit {
            in_flight: acquire(&self.in_flight_bytes, bytes).await,
            backlog,
            waited,
        })
    }

    /// Waits until reads may be queued together. See [`AdmissionPermit::split_from`].
    pub(crate) async fn admit_reads(&self, reads: &[SlotRead]) -> OwnedSemaphorePermit {
        let sizes = reads.iter().map(|it| it.request.estimated_bytes());
        let bytes = reads.len() * REQUEST_OVERHEAD_BYTES + sizes.sum::<usize>();
        acquire(&self.in_flight_bytes, bytes.min(MAX_IN_FLIGHT_BYTES)).await
    }

    pub(crate) fn can_admit_emit(&self, bytes: usize) -> bool {
        let has_room = |limit: &Semaphore, max: usize| {
            limit.available_permits() >= (REQUEST_OVERHEAD_BYTES + bytes).min(max)
        };
        has_room(&self.in_flight_bytes, MAX_IN_FLIGHT_BYTES)
            && self
                .backlog_bytes
                .get(RequestClass::Emit as usize)
                .is_none_or(|it| has_room(it, MAX_BACKLOG_BYTES))
    }

    /// Returns whether the next emit has to wait until earlier ones are sent.
    pub(crate) fn is_emit_backlog_full(&self) -> bool {
        self.backlog_bytes
            .get(RequestClass::Emit as usize)
            .is_some_and(|it| it.available_permits() == 0)
    }

    /// Waits until all callers so far have their responses.
    pub(crate) async fn wait_until_idle(&self) {
        drop(acquire(&self.in_flight_bytes, MAX_IN_FLIGHT_BYTES).await);
    }
}

impl AdmissionPermit {
    /// Takes a read's share of its batch's permit, so that a slow slot holds only its own.
    pub(crate) fn split_from(batch: &mut OwnedSemaphorePermit, read: &SlotRequest) -> Self {
        let bytes = (REQUEST_OVERHEAD_BYTES + read.estimated_bytes()).min(batch.num_permits());
        Self {
            in_flight: batch.split(bytes).expect("the permit has that many bytes"),
            backlog: None,
            waited: Duration::ZERO,
        }
    }
}

impl BacklogPermits {
    pub(crate) fn add(&mut self, class: RequestClass, permit: OwnedSemaphorePermit) {
        match &mut self.0[class as usize] {
            Some(held) => held.merge(permit),
            empty => *empty = Some(permit),
        }
    }

    /// Releases what exceeds the core's backlog.
    pub(crate) fn release_sent(&mut self, core: &SlotProtocol) {
        for class in LIMITED_CLASSES {
            if let Some(held) = &mut self.0[class as usize] {
                drop(held.split(held.num_permits().saturating_sub(core.backlog_bytes(class))));
            }
        }
    }
}

async fn acquire(limit: &Arc<Semaphore>, bytes: usize) -> OwnedSemaphorePermit {
    let permit = limit.clone().acquire_many_owned(bytes as u32).await;
    permit.expect("the semaphore is never closed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::RETRIED_ID_PREFIX;

    fn large_emit(id: &'static str) -> SlotRequest {
        SlotRequest::Emit {
            room: "a".into(),
            emit_id: id.into(),
            payload: vec![0; MAX_BACKLOG_BYTES].into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batches_finish_in_turn_or_are_refused_as_a_whole() {
        let (admission, mut batches) =
            (Arc::new(Admission::new(true)), tokio::task::JoinSet::new());
        for _ in 0..20 {
            let admission = admission.clone();
            batches.spawn(async move {
                let (mut batch, mut count) = (AppendBatch::default(), 0);
                while count < 10
                    && let Ok(permit) = admission
                        .admit_in_batch(&large_emit("id"), &mut batch)
                        .await
                {
                    count += 1;
                    tokio::spawn(async move {
                        tokio::time::sleep(Duration::from_millis(30)).await;
                        drop(permit);
                    });
                }
                count
            });
        }
        let counts = std::collections::BTreeSet::from_iter(batches.join_all().await);
        assert_eq!(counts, [0, 10].into());
    }

    #[tokio::test(start_paused = true)]
    async fn full_backlog_refuses_only_emits_that_their_senders_can_retry() {
        let (admission, start) = (Admission::new(true), Instant::now());
        let (emit, retried) = (large_emit("id"), large_emit(RETRIED_ID_PREFIX));
        let first = admission.admit(&emit, None).await;
        for (deadline, wait) in [(Some(start), Duration::ZERO), (None, MAX_ADMISSION_WAIT)] {
            assert_eq!(
                admission.admit(&emit, deadline).await.err(),
                Some(HistoryError::Overloaded)
            );
            assert_eq!(start.elapsed(), wait);
        }
        let admitted = admission.admit(&retried, None).await;
        assert_eq!(admitted.map(|it| it.waited), Ok(MAX_ADMISSION_WAIT));
        drop(first);
        assert!(admission.admit(&emit, Some(start)).await.is_ok());
    }
}
