//! Starts, reports and stops a rebalance, for the admin socket.

use tidings_dataplane::{ingress::relay::RebalanceProgress, rebalance::compute_shares};

use super::{PrivateApi, emit::ApiResult, error::ApiError, response::JsonResponse};
use crate::{
    http::bodies::rebalance::{
        NodeShareBody, RebalanceBody, StartRebalanceRequest, StoppedRebalanceBody,
    },
    node::NodePhase,
};

/// Starts a rebalance on POST, stops it on DELETE, and otherwise reports its progress.
pub(in crate::http) async fn handle_request(
    api: &PrivateApi,
    method: &str,
    body: &[u8],
) -> ApiResult {
    let rebalancer = &api.node.relay.rebalancer;
    let Some(cluster) = api.node.relay.cluster() else {
        return Err(ApiError::conflict(
            "cannot rebalance a standalone node: cluster.key is not set",
        ));
    };
    match method {
        "POST" if api.node.phase() != NodePhase::Ready => {
            return Err(ApiError::unavailable(
                "this node is joining or draining; use another",
            ));
        }
        "POST" => {
            let request: StartRebalanceRequest = serde_json::from_slice(body)
                .map_err(|error| ApiError::invalid_params(error.to_string()))?;
            rebalancer.start(
                cluster,
                request.rate.map_or(api.rebalance_rate, usize::from),
            );
        }
        "DELETE" => {
            let was_running = rebalancer.stop(cluster).await.map_err(|peers| {
                let peers = peers.join(", ");
                ApiError::unavailable(format!("found no rebalance, but {peers} did not respond"))
            })?;
            return Ok(JsonResponse::ok(&StoppedRebalanceBody { was_running }));
        }
        _ => {}
    }
    match rebalancer.progress() {
        Some(progress) => Ok(JsonResponse::ok(&progress_body(&progress))),
        None => Err(ApiError::not_found(
            "this node has run no rebalance since it started",
        )),
    }
}

fn progress_body(progress: &RebalanceProgress) -> RebalanceBody {
    let nodes = progress.nodes.iter().zip(compute_shares(&progress.nodes));
    let nodes = nodes.map(|(node, share)| {
        let before = progress.nodes_before.iter().find(|it| it.name == node.name);
        NodeShareBody {
            name: node.name.to_string(),
            state: node.availability.name().to_owned(),
            before: before.map_or(0, |it| it.clients),
            clients: node.clients,
            share,
        }
    });
    RebalanceBody {
        outcome: progress.outcome.map(|it| it.name().to_owned()),
        message: progress.outcome.map(|it| it.explanation().to_owned()),
        reconnects: progress.closed_count,
        nodes: nodes.collect(),
    }
}
