//! The subcommands of `PUBSUB`, which ask all nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tidings_dataplane::{
    handler::BoxFuture,
    ingress::{
        pubsub::{
            MAX_PATTERN_BYTES,
            SubscriptionKind::{self, Channel, Pattern, ShardChannel},
        },
        relay::ClusterRelay,
    },
};

use crate::redis::resp::Reply;

/// Starts a query, or returns the error with which to refuse it.
pub(super) fn start(
    relay: Arc<ClusterRelay>,
    subcommand: &[u8],
    args: &[Bytes],
) -> Result<BoxFuture<Reply>, String> {
    match (&*subcommand.to_ascii_lowercase(), args) {
        (b"numsub", _) => Ok(count_subscribers(relay, false, args)),
        (b"shardnumsub", _) => Ok(count_subscribers(relay, true, args)),
        (b"channels", [] | [_]) => list_channels(relay, Channel, args.first()),
        (b"shardchannels", [] | [_]) => list_channels(relay, ShardChannel, args.first()),
        (b"numpat", []) => {
            let patterns = relay.list_pubsub_names(Pattern, b"*".into());
            Ok(Box::pin(patterns.map(|it| Reply::Integer(it.len() as i64))))
        }
        _ => Err("ERR unknown subcommand or wrong number of arguments for 'pubsub'".into()),
    }
}

fn count_subscribers(
    relay: Arc<ClusterRelay>,
    is_sharded: bool,
    channels: &[Bytes],
) -> BoxFuture<Reply> {
    let names: Vec<_> = channels.iter().map(|it| it.to_vec()).collect();
    let counts = relay.count_pubsub_subscribers(is_sharded, names.clone());
    Box::pin(counts.map(|counts| {
        let fields = names.into_iter().zip(counts).flat_map(|(name, count)| {
            [Reply::BulkString(name.into()), Reply::Integer(count as i64)]
        });
        Reply::Array(fields.collect())
    }))
}

fn list_channels(
    relay: Arc<ClusterRelay>,
    kind: SubscriptionKind,
    pattern: Option<&Bytes>,
) -> Result<BoxFuture<Reply>, String> {
    let pattern = pattern.map_or(&b"*"[..], |it| it);
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!(
            "ERR the pattern is longer than {MAX_PATTERN_BYTES} bytes"
        ));
    }
    let names = relay.list_pubsub_names(kind, pattern.into());
    Ok(Box::pin(names.map(|names| {
        let names = names.into_iter().map(|it| Reply::BulkString(it.into()));
        Reply::Array(names.collect())
    })))
}
