//! Inputs, actions and timing parameters of the lease state machine.

/// Milliseconds on a node's monotonic clock.
pub(crate) type Millis = u64;

/// Timing parameters of a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseTiming {
    /// Time without a renewal after which the lease may be claimed.
    pub(crate) duration: Millis,
    /// Time before the lease's expiry at which the holder stops emitting.
    pub(crate) safety_margin: Millis,
    /// Interval between renewals when there is no new checkpoint.
    pub(crate) renew_interval: Millis,
    /// Minimum interval between renewals when there is a new checkpoint.
    pub(crate) checkpoint_interval: Millis,
    /// Interval at which other nodes read the lease.
    pub(crate) poll_interval: Millis,
    /// Delay after a failure.
    pub(crate) retry_delay: Millis,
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
    pub(crate) fence: i64,
    /// Number of times the lease has been written.
    pub(crate) renewals: i64,
}

/// The lease document in MongoDB.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lease<T> {
    pub(crate) version: LeaseVersion,
    /// Id of the claim that acquired the lease.
    pub(crate) holder: String,
    /// Whether the holder has released the lease.
    pub(crate) is_released: bool,
    /// Resume token. `None` before the first checkpoint.
    pub(crate) token: Option<T>,
    /// Changes accepted since the stream was created.
    pub(crate) accepted_count: i64,
}

/// A conditional write that renews the lease and may checkpoint or release it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LeaseRenewal<T> {
    pub(crate) fence: i64,
    pub(crate) accepted_count: i64,
    /// New resume token, if it has changed.
    pub(crate) token: Option<T>,
    /// Number of gaps since the last write.
    pub(crate) gaps: i64,
    /// Whether this write releases the lease.
    pub(crate) is_released: bool,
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
pub(crate) enum Input<T> {
    /// Time has passed.
    Tick,
    /// Result of reading the lease; `None` on failure.
    LeaseRead(Option<Lease<T>>),
    /// Result of a claim, with the updated lease on success.
    ClaimResult(WriteOutcome<Lease<T>>),
    /// Result of the last renewal.
    RenewalResult(WriteOutcome<()>),
    /// All changes up to `token` were accepted, `count` of them since the previous such input.
    Accepted {
        generation: u64,
        token: T,
        count: i64,
    },
    /// The stream failed or could not be opened.
    Broken { generation: u64 },
    /// MongoDB no longer has the changes after the resume token.
    HistoryLost { generation: u64 },
    /// All changes that were read have been accepted, in response to [`Action::Finish`].
    Finished { generation: u64 },
    /// The node is shutting down.
    Leave,
}

/// An operation that the state machine asks its driver to perform.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action<T> {
    /// Read the lease, creating it if it does not exist.
    ReadLease,
    /// Claim the lease if its version is still `from`.
    Claim { from: LeaseVersion, claim: String },
    /// Start reading and emitting after `token`, or from the present.
    Open { generation: u64, token: Option<T> },
    /// Stop reading, but finish and report the pending emits.
    Finish,
    /// Stop reading and emitting immediately.
    Close,
    /// Write a renewal to the lease.
    Renew(LeaseRenewal<T>),
    /// Report that changes were missed.
    ReportGap,
}
