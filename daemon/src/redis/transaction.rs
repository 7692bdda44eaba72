//! The commands between `MULTI` and `EXEC`, as in
//! <https://redis.io/docs/latest/develop/using-commands/transactions/>.

use bytes::Bytes;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_dataplane::{
    ingress::pubsub::Message,
    memory_budget::{MemoryBudget, ShedAction},
};

use super::resp::{LARGE_COMMAND_THRESHOLD_BYTES, Reply};

/// Maximum memory of a transaction.
const MAX_BYTES: usize = 32 << 20;

/// Estimated memory of a queued command, besides its arguments.
const COMMAND_OVERHEAD_BYTES: usize = 256;

/// A command that a transaction can hold.
pub(super) enum Operation {
    Publish(Message),
    /// A command without effect, such as `PING`.
    Reply(Reply),
}

/// The transaction of a connection.
#[derive(Default)]
pub(super) enum Transaction {
    #[default]
    Closed,
    Queuing(Vec<Operation>, MemoryCharge),
    /// A command was refused, so `EXEC` will be.
    Aborted,
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        !matches!(self, Self::Closed)
    }

    /// Executes `MULTI`.
    pub(super) fn begin(&mut self) -> Reply {
        if self.is_open() {
            return Reply::Error("ERR MULTI calls can not be nested".into());
        }
        *self = Self::Queuing(Vec::new(), MemoryUse::RequestBodies.charge(0));
        Reply::SimpleString("OK")
    }

    /// Queues a command, or returns the error with which to refuse it.
    pub(super) fn queue(
        &mut self,
        mut operation: Operation,
        budget: &MemoryBudget,
    ) -> Result<Reply, String> {
        if let Self::Queuing(operations, charge) = self {
            let bytes = charge.bytes() + COMMAND_OVERHEAD_BYTES + operation.detach();
            if bytes > MAX_BYTES {
                return Err(format!(
                    "ERR a transaction may take at most {MAX_BYTES} bytes"
                ));
            }
            if bytes > LARGE_COMMAND_THRESHOLD_BYTES
                && budget.shed_if_required(ShedAction::RejectEmit)
            {
                return Err("OOM the node has reached limits.memory".into());
            }
            charge.set(bytes);
            operations.push(operation);
        }
        Ok(Reply::SimpleString("QUEUED"))
    }

    /// Makes an open transaction fail.
    pub(super) fn abort(&mut self) {
        if self.is_open() {
            *self = Self::Aborted;
        }
    }

    /// Executes `DISCARD`.
    pub(super) fn discard(&mut self) -> Reply {
        match std::mem::take(self) {
            Self::Closed => Reply::Error("ERR DISCARD without MULTI".into()),
            _ => Reply::SimpleString("OK"),
        }
    }

    /// Closes the transaction for `EXEC`. Returns what to execute, or else the reply.
    pub(super) fn commit(&mut self) -> Result<(Vec<Operation>, MemoryCharge), Reply> {
        let error = match std::mem::take(self) {
            Self::Queuing(operations, charge) => return Ok((operations, charge)),
            Self::Closed => "ERR EXEC without MULTI",
            Self::Aborted => "EXECABORT Transaction discarded because of previous errors.",
        };
        Err(Reply::Error(error.into()))
    }
}

impl Operation {
    /// Copies the arguments, which would keep whole read buffers alive, and returns their size.
    fn detach(&mut self) -> usize {
        let copy = |bytes: &mut Bytes| {
            *bytes = Bytes::copy_from_slice(bytes);
            bytes.len()
        };
        match self {
            Self::Publish(message) => copy(&mut message.channel) + copy(&mut message.payload),
            Self::Reply(Reply::BulkString(text)) => copy(text),
            Self::Reply(_) => 0,
        }
    }
}
