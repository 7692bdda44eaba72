//! Inputs, actions and timing parameters of the lease state machine.

/// Milliseconds on a node's monotonic clock.
pub(crate) type MonotonicMillis = u64;

/// Timing parameters of a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseTiming {
    /// Time without a renewal after which the lease may be claimed.
    pub(crate) duration: MonotonicMillis,
    /// Time before the lease's expiry at which the holder stops emitting.
    pub(crate) safety_margin: MonotonicMillis,
    /// Interval between renewals when there is no new checkpoint.
    pub(crate) renew_interval: MonotonicMillis,
    /// Minimum interval between renewals when there is a new checkpoint.
    pub(crate) checkpoint_interval: MonotonicMillis,
    /// Interval at which other nodes read the lease.
    pub(crate) poll_interval: MonotonicMillis,
    /// Delay before retrying after a failure to read or claim the lease, or to read the stream.
    pub(crate) retry_delay: MonotonicMillis,
}

impl Default for LeaseTiming {
    fn default() -> Self {
        Self {
            duration: 5000,
            safety_margin: 500,
            renew_interval: 1500,
            checkpoint_interval: 250,
            poll_interval: 400,
            retry_delay: 1000,
        }
    }
}

/// Version of the lease document, used for compare-and-swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseVersion {
    /// Fencing token: the number of times the lease has been claimed.
    pub(crate) fencing_token: i64,
    /// Number of times the lease has been written.
    pub(crate) renewal_count: i64,
}

/// The lease document in MongoDB.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lease<T> {
    pub(crate) version: LeaseVersion,
    /// Id of the claim that acquired the lease.
    pub(crate) holder_claim_id: String,
    /// Whether the holder has released the lease.
    pub(crate) is_released: bool,
    /// Resume token. `None` before the first checkpoint.
    pub(crate) resume_token: Option<T>,
    /// Number of changes that have been emitted or skipped since the stream was created.
    pub(crate) processed_change_count: i64,
}

/// A conditional write that renews the lease and may checkpoint or release it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LeaseRenewal<T> {
    pub(crate) fencing_token: i64,
    pub(crate) processed_change_count: i64,
    /// New resume token, if it has changed.
    pub(crate) resume_token: Option<T>,
    /// Number of gaps (runs of missed changes) since the last write to the lease.
    pub(crate) new_history_loss_count: i64,
    /// Whether this write releases the lease.
    pub(crate) releases_lease: bool,
}

/// Outcome of a conditional write.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WriteOutcome<R> {
    /// The write was applied.
    Applied(R),
    /// The write's condition did not hold.
    Rejected,
    /// The write may have been applied, or may still be.
    Unknown,
}

/// An event that drives the state machine.
#[derive(Clone, Debug)]
pub(crate) enum LeaseInput<T> {
    /// Time has passed.
    Tick,
    /// Result of reading the lease; `None` on failure.
    LeaseRead(Option<Lease<T>>),
    /// Result of a claim, with the updated lease on success.
    ClaimResult(WriteOutcome<Lease<T>>),
    /// Result of the last renewal.
    RenewalResult(WriteOutcome<()>),
    /// All changes up to this resume token were emitted or skipped. The count covers those since
    /// the previous such input.
    ChangesProcessed {
        stream_generation: u64,
        resume_token: T,
        change_count: i64,
    },
    /// The stream failed or could not be opened.
    StreamFailed { stream_generation: u64 },
    /// MongoDB no longer has the changes after the resume token.
    HistoryLost { stream_generation: u64 },
    /// All changes that were read have been emitted or skipped, after the driver was asked to drain
    /// the stream.
    StreamDrained { stream_generation: u64 },
    /// The node is shutting down.
    Shutdown,
}

/// An operation that the state machine asks its driver to perform.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaseAction<T> {
    /// Read the lease, creating it if it does not exist.
    ReadLease,
    /// Claim the lease if it still has the expected version.
    ClaimLease {
        expected_version: LeaseVersion,
        claim_id: String,
    },
    /// Open the change stream and emit the changes after the resume token, or from the present
    /// without one.
    OpenStream {
        stream_generation: u64,
        resume_token: Option<T>,
    },
    /// Stop reading, but finish and report the pending emits.
    DrainStream,
    /// Stop reading and emitting immediately.
    CloseStream,
    /// Write a renewal to the lease.
    RenewLease(LeaseRenewal<T>),
    /// Report that changes were missed.
    ReportMissedChanges,
}
