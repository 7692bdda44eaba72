//! What a reader is told, what it asks for, and how long things take.

/// A node's own time: milliseconds since its start, never back.
pub(crate) type Millis = u64;

/// How long things take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseTiming {
    /// Without a beat for this long, a stream is free.
    pub(crate) duration: Millis,
    /// How much earlier than that its holder stops.
    pub(crate) safety_margin: Millis,
    /// How often the holder writes, if it has nothing to say.
    pub(crate) renew_interval: Millis,
    /// How often it writes at most, if it has.
    pub(crate) checkpoint_interval: Millis,
    /// How often the others read the lease.
    pub(crate) poll_interval: Millis,
    /// How long one waits after a failure.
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

/// What tells two states of the document apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseVersion {
    /// How often the stream was taken.
    pub(crate) fence: i64,
    /// How often it was written.
    pub(crate) renewals: i64,
}

/// The document.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Lease<T> {
    pub(crate) version: LeaseVersion,
    /// The claim that took it.
    pub(crate) holder: String,
    /// Its holder let it go.
    pub(crate) is_released: bool,
    /// Where to go on; nothing before the first reader has begun.
    pub(crate) token: Option<T>,
    /// Changes that were accepted since there is the stream.
    pub(crate) accepted_count: i64,
}

/// What a holder writes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LeaseRenewal<T> {
    pub(crate) fence: i64,
    pub(crate) accepted_count: i64,
    /// Where to go on, if that has changed.
    pub(crate) token: Option<T>,
    /// How often changes were missed since the last write.
    pub(crate) gaps: i64,
    /// It lets the stream go.
    pub(crate) is_released: bool,
}

/// What became of a write.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WriteOutcome<R> {
    /// It was done.
    Applied(R),
    /// Its condition did not hold.
    Rejected,
    /// It may have been done, or be done later.
    Unknown,
}

/// What happens.
#[derive(Clone, Debug)]
pub(crate) enum Input<T> {
    /// Time has passed.
    Tick,
    /// The document was read; nothing if it could not be.
    LeaseRead(Option<Lease<T>>),
    /// A claim was answered, with the document as it was left.
    ClaimResult(WriteOutcome<Lease<T>>),
    /// The last write was answered.
    RenewalResult(WriteOutcome<()>),
    /// All changes up to here were accepted, `count` of them since the last such message.
    Accepted {
        generation: u64,
        token: T,
        count: i64,
    },
    /// The stream broke off, or could not be opened.
    Broken { generation: u64 },
    /// MongoDB does not have the changes after the token any more.
    HistoryLost { generation: u64 },
    /// All that was read was accepted, as was asked for by [`Action::Finish`].
    Finished { generation: u64 },
    /// The node leaves.
    Leave,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action<T> {
    /// Read the document, and make it if there is none.
    ReadLease,
    /// Take the stream if the document is still as it was.
    Claim { from: LeaseVersion, claim: String },
    /// Read and emit from a place on, or from now.
    Open { generation: u64, token: Option<T> },
    /// Read no more; what was read is still emitted, and reported.
    Finish,
    /// Neither read nor emit.
    Close,
    /// Write the document.
    Renew(LeaseRenewal<T>),
    /// Tell that changes were missed.
    ReportGap,
}
