//! Status and Prometheus metrics of linked Socket.IO servers.

use serde_json::{Value, json};

use super::Api;
use crate::{histogram::HistogramSnapshot, prometheus::MetricsPage};

/// Returns the status of each linked server, or `null` if no namespace is linked.
pub(super) fn to_json(api: &Api) -> Value {
    if !api.node.handler.has_linked_namespaces() {
        return Value::Null;
    }
    let servers = &api.node.linked_servers;
    let linked = servers.linked();
    let linked = linked.iter().map(|server| {
        let latency = HistogramSnapshot::merge([&server.latency]);
        let average = latency.sum_seconds * 1000.0 / (latency.count.max(1) as f64);
        json!({
            "id": server.info.id,
            "name": server.info.name,
            "clients": server.clients(),
            "waitingBytes": server.queued_bytes(),
            "handled": latency.count,
            "averageMs": (latency.count > 0).then_some(average),
        })
    });
    json!({ "linked": linked.collect::<Vec<_>>(), "clientsWaiting": servers.waiting_clients() })
}

/// Adds the metrics of linked servers to `page`.
pub(super) fn write_metrics(api: &Api, page: &mut MetricsPage) {
    if !api.node.handler.has_linked_namespaces() {
        return;
    }
    let servers = &api.node.linked_servers;
    let linked = servers.linked();
    let help = "Socket.IO servers that are linked to this node.";
    page.metric("backends", help, linked.len() as f64);
    let help = "Clients waiting for a linked server.";
    page.metric(
        "backend_clients_waiting",
        help,
        servers.waiting_clients() as f64,
    );
    let clients: usize = linked.iter().map(|server| server.clients()).sum();
    page.metric(
        "backend_clients",
        "Clients of linked servers.",
        clients as f64,
    );
    let waiting: usize = linked.iter().map(|server| server.queued_bytes()).sum();
    let help = "Bytes of client events that linked servers have not handled yet.";
    page.metric("backend_waiting_bytes", help, waiting as f64);
    let latency = HistogramSnapshot::merge(linked.iter().map(|server| &server.latency));
    let help = "Time that a linked server takes to handle a message.";
    page.histogram("backend_seconds", help, &latency);
}
