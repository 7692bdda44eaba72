//! Status and Prometheus metrics of linked Socket.IO servers.

use serde_json::{Value, json};

use super::PrivateApi;
use crate::{histogram::HistogramSnapshot, prometheus::MetricsPage};

/// Returns the status of each linked server, or `null` if no namespace is linked.
pub(super) fn status_json(api: &PrivateApi) -> Value {
    if !api.node.client_handler.has_linked_namespaces() {
        return Value::Null;
    }
    let servers = &api.node.linked_servers;
    let linked = servers.connected_servers();
    let linked = linked.iter().map(|server| {
        let latency = HistogramSnapshot::merge([&server.ack_latency]);
        let average = latency.sum_seconds * 1000.0 / (latency.sample_count.max(1) as f64);
        json!({
            "id": server.info.id,
            "name": server.info.name,
            "clients": server.client_count(),
            "waitingBytes": server.queued_bytes(),
            "handled": latency.sample_count,
            "averageMs": (latency.sample_count > 0).then_some(average),
        })
    });
    json!({ "linked": linked.collect::<Vec<_>>(), "clientsWaiting": servers.waiting_client_count() })
}

/// Adds the metrics of linked servers to `page`.
pub(super) fn write_metrics(api: &PrivateApi, page: &mut MetricsPage) {
    if !api.node.client_handler.has_linked_namespaces() {
        return;
    }
    let servers = &api.node.linked_servers;
    let linked = servers.connected_servers();
    let help = "Socket.IO servers that are linked to this node.";
    page.add_metric("backends", help, linked.len() as f64);
    let help = "Clients waiting for a linked server.";
    page.add_metric(
        "backend_clients_waiting",
        help,
        servers.waiting_client_count() as f64,
    );
    let clients: usize = linked.iter().map(|server| server.client_count()).sum();
    page.add_metric(
        "backend_clients",
        "Clients of linked servers.",
        clients as f64,
    );
    let waiting: usize = linked.iter().map(|server| server.queued_bytes()).sum();
    let help = "Bytes of client events that linked servers have not handled yet.";
    page.add_metric("backend_waiting_bytes", help, waiting as f64);
    let latency = HistogramSnapshot::merge(linked.iter().map(|server| &server.ack_latency));
    let help = "Time that a linked server takes to handle a message.";
    page.add_histogram("backend_seconds", help, &latency);
}
