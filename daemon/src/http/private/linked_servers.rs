//! Status and Prometheus metrics of Socket.IO servers, which are linked or use pub/sub.

use std::sync::atomic::Ordering::Relaxed;

use tidings_common::{histogram::HistogramSnapshot, prometheus::MetricsPage};

use super::PrivateApi;
use crate::http::bodies::health::{LinkedServerBody, LinkedServersBody};

fn uses_linked_servers(api: &PrivateApi) -> bool {
    api.node.client_handler.has_linked_namespaces()
        || api.node.peers.server_directory.knows_any_application()
}

/// Returns the status of each linked server, or `None` if the node expects none.
pub(super) fn status_body(api: &PrivateApi) -> Option<LinkedServersBody> {
    if !uses_linked_servers(api) {
        return None;
    }
    let servers = &api.node.linked_servers;
    let linked = servers.connected_servers();
    let linked = linked.iter().map(|server| {
        let latency = HistogramSnapshot::merge([&server.ack_latency]);
        let average = latency.sum_seconds * 1000.0 / (latency.sample_count.max(1) as f64);
        LinkedServerBody {
            id: server.info.id.to_string(),
            name: server.info.name.clone(),
            clients: server.client_count(),
            queued_bytes: server.queued_bytes(),
            handled: latency.sample_count,
            average_ms: (latency.sample_count > 0).then_some(average),
        }
    });
    Some(LinkedServersBody {
        linked: linked.collect(),
        clients_waiting: servers.waiting_client_count() as u64,
    })
}

/// Adds the metrics of linked servers to `page`.
pub(super) fn write_metrics(api: &PrivateApi, page: &mut MetricsPage) {
    write_pubsub_metrics(api, page);
    api.refused_redis_commands.write_metrics(page);
    if !uses_linked_servers(api) {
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

fn write_pubsub_metrics(api: &PrivateApi, page: &mut MetricsPage) {
    let pubsub = &api.node.relay().pubsub;
    let help = "Subscriptions to channels and patterns on listen.pubsub.";
    page.add_metric(
        "pubsub_subscriptions",
        help,
        pubsub.subscription_count() as f64,
    );
    let help = "Messages published on listen.pubsub.";
    page.add_metric(
        "pubsub_messages_total",
        help,
        pubsub.published_count.load(Relaxed) as f64,
    );
    let help = "Connections to listen.pubsub that were closed for reading too slowly.";
    page.add_metric(
        "pubsub_slow_subscribers_total",
        help,
        pubsub.slow_subscriber_count.load(Relaxed) as f64,
    );
}
