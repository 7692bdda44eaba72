//! Requests that a linked server answers with reports about the sockets that it holds itself.

use std::collections::HashMap;

use tokio::sync::mpsc::UnboundedSender;

use crate::event::AckReport;

/// The open requests of one server.
#[derive(Default)]
pub(super) struct PendingReports {
    requests: HashMap<u64, PendingRequest>,
    last_request_id: u64,
    /// Number of requests at which those that nobody waits for are removed next.
    prune_threshold: usize,
    is_link_lost: bool,
}

struct PendingRequest {
    report_tx: UnboundedSender<AckReport>,
    has_reported_recipients: bool,
}

impl PendingReports {
    /// Opens a request whose reports go to `report_tx`, and returns its id.
    pub(super) fn register(&mut self, report_tx: UnboundedSender<AckReport>) -> u64 {
        const MIN_PRUNE_THRESHOLD: usize = 64;
        if self.requests.len() >= self.prune_threshold {
            self.requests.retain(|_, it| !it.report_tx.is_closed());
            self.prune_threshold = MIN_PRUNE_THRESHOLD.max(2 * self.requests.len());
        }
        self.last_request_id += 1;
        let request = PendingRequest {
            report_tx,
            has_reported_recipients: false,
        };
        self.requests.insert(self.last_request_id, request);
        if self.is_link_lost {
            self.close();
        }
        self.last_request_id
    }

    /// Passes a report on. Only the first list of recipients counts.
    pub(super) fn deliver(&mut self, request_id: u64, report: AckReport) {
        let Some(request) = self.requests.get_mut(&request_id) else {
            return;
        };
        if matches!(report, AckReport::SentToSockets(_))
            && std::mem::replace(&mut request.has_reported_recipients, true)
        {
            return;
        }
        let _ = request.report_tx.send(report);
    }

    /// Reports no recipients for every unanswered request, now and from now on.
    pub(super) fn close(&mut self) {
        self.is_link_lost = true;
        for (_, request) in self.requests.drain() {
            if !request.has_reported_recipients {
                let _ = request.report_tx.send(AckReport::SentToSockets(Vec::new()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[test]
    fn recipients_are_reported_exactly_once_per_request() {
        let mut pending = PendingReports::default();
        let (tx, mut rx) = unbounded_channel();
        let answered = pending.register(tx.clone());
        pending.register(tx.clone());
        pending.deliver(answered, AckReport::SentToSockets(vec!["a".into()]));
        pending.deliver(answered, AckReport::SentToSockets(vec!["b".into()]));
        pending.close();
        pending.register(tx);
        let counts = std::iter::from_fn(|| match rx.try_recv().ok()? {
            AckReport::SentToSockets(sockets) => Some(sockets.len()),
            _ => None,
        });
        assert_eq!(counts.collect::<Vec<_>>(), [1, 0, 0]);
    }

    #[test]
    fn abandoned_requests_are_pruned() {
        let mut pending = PendingReports::default();
        for _ in 0..1000 {
            pending.register(unbounded_channel().0);
        }
        assert!(pending.requests.len() <= 64);
    }
}
