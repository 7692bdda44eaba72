//! Socket.IO servers that are linked to the node, for people and for Prometheus.

use serde_json::{Value, json};

use super::Api;
use crate::{histogram::Counted, prometheus::Page};

/// Which there are and how they do; nothing if no namespace needs one.
pub(super) fn view(api: &Api) -> Value {
    if !api.node.handler.expects_backends() {
        return Value::Null;
    }
    let backends = &api.node.backends;
    let linked = backends.linked();
    let linked = linked.iter().map(|backend| {
        let took = Counted::of([&backend.took]);
        let average = took.seconds * 1000.0 / (took.count.max(1) as f64);
        json!({
            "id": backend.about.id,
            "name": backend.about.name,
            "clients": backend.clients(),
            "waitingBytes": backend.waiting(),
            "handled": took.count,
            "averageMs": (took.count > 0).then_some(average),
        })
    });
    json!({ "linked": linked.collect::<Vec<_>>(), "clientsWaiting": backends.waiting() })
}

/// The same as metrics.
pub(super) fn expose(api: &Api, page: &mut Page) {
    if !api.node.handler.expects_backends() {
        return;
    }
    let backends = &api.node.backends;
    let linked = backends.linked();
    let help = "Socket.IO servers that are linked to this node.";
    page.one("backends", help, linked.len() as f64);
    let help = "Clients that wait for a linked server.";
    page.one("backend_clients_waiting", help, backends.waiting() as f64);
    let clients: usize = linked.iter().map(|backend| backend.clients()).sum();
    page.one(
        "backend_clients",
        "Clients of linked servers.",
        clients as f64,
    );
    let waiting: usize = linked.iter().map(|backend| backend.waiting()).sum();
    let help = "Bytes of clients' events that linked servers have not handled yet.";
    page.one("backend_waiting_bytes", help, waiting as f64);
    let took = Counted::of(linked.iter().map(|backend| &backend.took));
    let help = "How long a linked server takes to handle a message.";
    page.histogram("backend_seconds", help, &took);
}
