//! Connects gossip to the state machine: reports gossip's view of the other nodes, and publishes
//! this node's state.

use std::{collections::HashSet, sync::Arc, time::Duration};

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState,
    spawn_chitchat,
};
use tokio::{sync::Notify, time::sleep_until};

use crate::{
    StartError, aligned_timer,
    departed::NodeIncarnation,
    extension::{
        DATA_ID_GOSSIP_KEY, DEPARTED_DATA_ID_GOSSIP_KEY, FORGOTTEN_DATA_ID_KEY_PREFIX,
        GossipEntries, PeerGossip,
    },
    gossip::{GOSSIP_INTERVAL, GossipTransport},
    net::ClusterCore,
    node_state::{LocalGossipState, SettingsSummary},
    peer_version::minor_if_too_old,
    proto::{GossipMember, NodeLifecycle, RoomInterestSummary},
};

/// Expected heartbeat interval for the failure detector.
///
/// chitchat uses the mean interval between a node's heartbeats. In a larger cluster that mean is so
/// short that a brief pause would count as a failure. The detector therefore keeps a single sample,
/// besides the five of this length that it assumes. A node is declared dead after 1.3 to 1.4 s, and
/// others notice within another [`GOSSIP_INTERVAL`].
const FAILURE_DETECTOR_INTERVAL: Duration = Duration::from_millis(1600);
/// Interval at which gossip's membership view is polled, in addition to its change notifications.
const GOSSIP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which dead nodes are remembered.
const DEAD_NODE_GRACE_PERIOD: Duration = Duration::from_secs(600);

pub(crate) const FAILURE_DETECTOR_CONFIG: FailureDetectorConfig = FailureDetectorConfig {
    phi_threshold: 1.0,
    sampling_window_size: 1,
    initial_interval: FAILURE_DETECTOR_INTERVAL,
    max_interval: FAILURE_DETECTOR_INTERVAL,
    dead_node_grace_period: DEAD_NODE_GRACE_PERIOD,
};

const LIFECYCLE_GOSSIP_KEY: &str = "state";
/// Value of `LIFECYCLE_GOSSIP_KEY` for a node that has announced its shutdown.
const SHUTDOWN_GOSSIP_VALUE: &str = "left";
const VERSION_GOSSIP_KEY: &str = "version";
const ROOM_SUMMARY_GOSSIP_KEY: &str = "interest";
const CLIENT_COUNT_GOSSIP_KEY: &str = "load";
const SETTINGS_GOSSIP_KEY: &str = "settings";
const SETTINGS_SUPPLEMENT_GOSSIP_KEY: &str = "settings-supplement";
/// Gossip keys that the cluster uses itself. All other keys belong to the extension.
const RESERVED_GOSSIP_KEYS: [&str; 6] = [
    LIFECYCLE_GOSSIP_KEY,
    VERSION_GOSSIP_KEY,
    ROOM_SUMMARY_GOSSIP_KEY,
    CLIENT_COUNT_GOSSIP_KEY,
    SETTINGS_GOSSIP_KEY,
    SETTINGS_SUPPLEMENT_GOSSIP_KEY,
];

/// Gossiped details of a peer that the state machine does not need.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerMetadata {
    pub(crate) program_version: String,
    pub(crate) client_count: usize,
    pub(crate) settings_summary: Option<SettingsSummary>,
    /// Whether the peer announced its shutdown.
    pub(crate) has_announced_shutdown: bool,
    /// Whether an operator has removed the peer permanently.
    pub(crate) is_permanently_removed: bool,
}

/// Starts chitchat.
pub(crate) async fn start_gossip(
    core: &Arc<ClusterCore>,
    links: GossipTransport,
) -> Result<ChitchatHandle, StartError> {
    let config = &core.config;
    let id = ChitchatId::new(
        &*config.node_name,
        config.node_generation,
        config.advertised_address,
    );
    let config = ChitchatConfig {
        chitchat_id: id,
        cluster_id: config.cluster_name.clone(),
        gossip_interval: GOSSIP_INTERVAL,
        listen_addr: config.listen_address,
        // See `seeds`.
        seed_nodes: Vec::new(),
        failure_detector_config: FAILURE_DETECTOR_CONFIG,
        marked_for_deletion_grace_period: DEAD_NODE_GRACE_PERIOD,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let keys = vec![(
        VERSION_GOSSIP_KEY.to_owned(),
        core.config.program_version.clone(),
    )];
    spawn_chitchat(config, keys, &links)
        .await
        .map_err(|error| StartError::GossipStartFailed(error.to_string()))
}

/// Keeps gossip and the state machine in sync until the cluster stops. Lifecycle changes of this
/// node (ready, draining, left) are gossiped immediately.
pub(crate) async fn run_gossip_sync(core: Arc<ClusterCore>, gossip: Arc<ChitchatHandle>) {
    let mut poll = aligned_timer::aligned_interval(GOSSIP_POLL_INTERVAL);
    let state_changed = Arc::new(Notify::new());
    let listener = gossip.with_chitchat(|chitchat| {
        let state_changed = state_changed.clone();
        chitchat.subscribe_event(LIFECYCLE_GOSSIP_KEY, move |_| state_changed.notify_one())
    });
    listener.await.forever();
    let live = gossip.with_chitchat(|chitchat| chitchat.live_nodes_watcher());
    let mut live = live.await;
    let mut own = core.local_gossip_state.subscribe();
    own.mark_changed();
    let (mut last, mut published, mut last_versions) = (Vec::new(), None, Vec::new());
    let mut listening_until_ms = None;
    loop {
        let listened = sleep_until(core.instant_from_uptime_ms(listening_until_ms.unwrap_or(0)));
        // All branches are cancel-safe: a missed change is noticed in the next iteration.
        let changed = tokio::select! {
            _ = poll.tick() => true,
            () = listened, if listening_until_ms.is_some() => true,
            () = state_changed.notified() => true,
            changed = live.changed() => {
                if changed.is_err() {
                    return tracing::error!("gossip stopped unexpectedly");
                }
                true
            }
            changed = own.changed() => {
                if changed.is_err() {
                    return;
                }
                let now = own.borrow_and_update().clone();
                let peers = gossip.with_chitchat(|chitchat| {
                    let before = chitchat.self_node_state().get(LIFECYCLE_GOSSIP_KEY).map(str::to_owned);
                    publish_local_state(chitchat.self_node_state(), &now, &mut published);
                    core.mark_gossip_updated();
                    let has_changed = chitchat.self_node_state().get(LIFECYCLE_GOSSIP_KEY) != before.as_deref();
                    let own = chitchat.self_chitchat_id();
                    let peers = chitchat.live_nodes().filter(|id| has_changed && *id != own);
                    peers.map(|id| id.gossip_advertise_addr).collect::<Vec<_>>()
                });
                // If gossip has ended, the next iteration logs it.
                peers.await.into_iter().for_each(|it| drop(gossip.gossip(it)));
                false
            }
            () = core.shutdown_token.cancelled() => return,
        };
        if !changed {
            continue;
        }
        let members = gossip.with_chitchat(|chitchat| {
            let mut members = other_gossip_members(chitchat);
            let has_left = |it: &GossipMember| has_announced_shutdown(chitchat, it);
            listening_until_ms = core.state_machine().excuse_silence_after_pause(
                &mut members,
                has_left,
                core.uptime_ms(),
            );
            record_departures(&core, chitchat, &members);
            members
        });
        let members = members.await;
        if members != last {
            last.clone_from(&members);
            let random = crate::net::random_u64();
            core.update_state_machine(|node, now| node.on_gossip(members, now, random));
        }
        let versions = match core.protocol_extension.borrow().is_some() {
            true => collect_gossip_versions(&core, &gossip),
            false => continue,
        };
        let versions = versions.await;
        if versions != last_versions {
            last_versions = versions;
            let peers = collect_extension_entries(&core, &gossip).await;
            core.peer_gossip.send_if_modified(|known| {
                let is_new = **known != peers;
                if is_new {
                    *known = Arc::new(peers);
                }
                is_new
            });
        }
    }
}

/// Returns all other nodes that gossip knows.
fn other_gossip_members(chitchat: &Chitchat) -> Vec<GossipMember> {
    let live: HashSet<ChitchatId> = chitchat.live_nodes().cloned().collect();
    let own = chitchat.self_chitchat_id();
    let peers = chitchat.node_states().iter().filter(|(id, _)| *id != own);
    peers
        .map(|(id, state)| to_gossip_member(id, state, live.contains(id)))
        .collect()
}

fn has_announced_shutdown(chitchat: &Chitchat, member: &GossipMember) -> bool {
    let id = ChitchatId::new(&*member.name, member.generation, member.address);
    let state = chitchat.node_state(&id);
    state.and_then(|it| it.get(LIFECYCLE_GOSSIP_KEY)) == Some(SHUTDOWN_GOSSIP_VALUE)
}

/// Updates the list of departed nodes.
fn record_departures(core: &ClusterCore, chitchat: &Chitchat, members: &[GossipMember]) {
    let incarnations = members.iter().map(|it| {
        let id = ChitchatId::new(&*it.name, it.generation, it.address);
        let has_announced_shutdown = has_announced_shutdown(chitchat, it);
        let is_connecting = || {
            !has_announced_shutdown
                && core
                    .state_machine()
                    .is_peer_connecting(&it.name, it.generation)
        };
        NodeIncarnation {
            is_alive_or_linked: it.is_alive || is_connecting(),
            has_announced_shutdown,
            id,
        }
    });
    let incarnations: Vec<NodeIncarnation> = incarnations.collect();
    let (size, now_ms) = (core.config.expected_node_count(), core.uptime_ms());
    core.departed_nodes().update(&incarnations, size, now_ms);
}

/// Returns the name, generation and metadata of every node that gossip knows.
pub(crate) async fn collect_peer_metadata(
    gossip: &ChitchatHandle,
) -> Vec<(Arc<str>, u64, PeerMetadata)> {
    let to_metadata = |id: &ChitchatId, state: &NodeState, forgotten: &HashSet<String>| {
        let peer_metadata = PeerMetadata {
            program_version: state.get(VERSION_GOSSIP_KEY).unwrap_or_default().to_owned(),
            settings_summary: state.get(SETTINGS_GOSSIP_KEY).map(|base| SettingsSummary {
                base: base.into(),
                supplement: state.get(SETTINGS_SUPPLEMENT_GOSSIP_KEY).map(Arc::from),
            }),
            client_count: state
                .get(CLIENT_COUNT_GOSSIP_KEY)
                .and_then(|load| load.parse().ok())
                .unwrap_or_default(),
            has_announced_shutdown: state.get(LIFECYCLE_GOSSIP_KEY) == Some(SHUTDOWN_GOSSIP_VALUE),
            is_permanently_removed: [DATA_ID_GOSSIP_KEY, DEPARTED_DATA_ID_GOSSIP_KEY]
                .iter()
                .filter_map(|key| state.get(key))
                .any(|id| forgotten.contains(id)),
        };
        (id.node_id.clone(), id.generation_id, peer_metadata)
    };
    let states = gossip.with_chitchat(|chitchat| {
        let states = chitchat.node_states();
        let keys = states.values().flat_map(NodeState::key_values);
        let forgotten = keys.filter_map(|(key, _)| key.strip_prefix(FORGOTTEN_DATA_ID_KEY_PREFIX));
        let forgotten = forgotten.map(str::to_owned).collect();
        let states = states.iter();
        states
            .map(|(id, state)| to_metadata(id, state, &forgotten))
            .collect()
    });
    states.await
}

/// Returns the live peers with the version of their gossip state. While this is unchanged, so is
/// the result of [`collect_extension_entries`].
async fn collect_gossip_versions(
    core: &ClusterCore,
    gossip: &ChitchatHandle,
) -> Vec<(Arc<str>, u64, NodeLifecycle, u64)> {
    map_live_peers(core, gossip, |(name, generation), lifecycle, state| {
        (name, generation, lifecycle, state.max_version())
    })
    .await
}

/// Returns the extension entries of all live peers.
async fn collect_extension_entries(core: &ClusterCore, gossip: &ChitchatHandle) -> Vec<PeerGossip> {
    map_live_peers(core, gossip, |(name, generation), lifecycle, state| {
        let entries = state
            .key_values()
            .filter(|(name, _)| !RESERVED_GOSSIP_KEYS.contains(name));
        let entries = entries.map(|(name, text)| (name.to_owned(), text.to_owned()));
        PeerGossip {
            name,
            generation,
            lifecycle,
            entries: entries.collect(),
        }
    })
    .await
}

/// Applies `map` to the gossip state of each live peer, in name order.
async fn map_live_peers<T>(
    core: &ClusterCore,
    gossip: &ChitchatHandle,
    map: impl Fn((Arc<str>, u64), NodeLifecycle, &NodeState) -> T,
) -> Vec<T> {
    let mut peers = core.state_machine().peer_snapshots();
    peers.retain(|peer| peer.is_alive);
    let mapped = gossip.with_chitchat(|chitchat| {
        let states = chitchat.node_states();
        let found = peers.iter().filter_map(|peer| {
            let is_match =
                |id: &ChitchatId| id.node_id == peer.name && id.generation_id == peer.generation;
            let (_, state) = states.iter().find(|(id, _)| is_match(id))?;
            let incarnation = (peer.name.clone(), peer.generation);
            Some(map(incarnation, peer.lifecycle, state))
        });
        found.collect()
    });
    mapped.await
}

fn publish_local_state(
    state: &mut NodeState,
    own: &LocalGossipState,
    published: &mut Option<Arc<GossipEntries>>,
) {
    // Setting a key to its current value is a no-op.
    let state_name = if own.is_shutting_down {
        SHUTDOWN_GOSSIP_VALUE
    } else {
        own.lifecycle.name()
    };
    state.set(LIFECYCLE_GOSSIP_KEY, state_name);
    if let Some(summary) = own.room_interest_summary {
        state.set(
            ROOM_SUMMARY_GOSSIP_KEY,
            format!(
                "{}:{:016x}",
                summary.last_change_seq, summary.room_set_digest
            ),
        );
    }
    state.set(CLIENT_COUNT_GOSSIP_KEY, own.client_count);
    if let Some(summary) = &own.settings_summary {
        state.set(SETTINGS_GOSSIP_KEY, &summary.base);
        if let Some(supplement) = &summary.supplement {
            state.set(SETTINGS_SUPPLEMENT_GOSSIP_KEY, supplement);
        }
    }
    let is_new = |entries: &&Arc<GossipEntries>| {
        published
            .as_ref()
            .is_none_or(|published| !Arc::ptr_eq(published, entries))
    };
    if let Some(entries) = own.extension_entries.as_ref().filter(is_new) {
        let names: HashSet<&str> = entries.iter().map(|(name, _)| &**name).collect();
        for (name, text) in &**entries {
            state.set(name, text);
        }
        for (name, _) in published.iter().flat_map(|published| &**published) {
            if !names.contains(&**name) {
                state.delete(name);
            }
        }
        *published = Some(entries.clone());
    }
}

fn to_gossip_member(id: &ChitchatId, state: &NodeState, alive: bool) -> GossipMember {
    // A third node may bring the heartbeats of one that this node refuses.
    let version = state.get(VERSION_GOSSIP_KEY);
    let is_supported = version.is_some_and(|it| minor_if_too_old(it).is_none());
    GossipMember {
        name: id.node_id.clone(),
        generation: id.generation_id,
        address: id.gossip_advertise_addr,
        lifecycle: state
            .get(LIFECYCLE_GOSSIP_KEY)
            .and_then(NodeLifecycle::from_name)
            .unwrap_or_default(),
        is_alive: alive
            && is_supported
            && state.get(LIFECYCLE_GOSSIP_KEY) != Some(SHUTDOWN_GOSSIP_VALUE),
        room_interest_summary: state
            .get(ROOM_SUMMARY_GOSSIP_KEY)
            .and_then(parse_room_interest_summary),
    }
}

fn parse_room_interest_summary(text: &str) -> Option<RoomInterestSummary> {
    let (seq, digest) = text.split_once(':')?;
    Some(RoomInterestSummary {
        last_change_seq: seq.parse().ok()?,
        room_set_digest: u64::from_str_radix(digest, 16).ok()?,
    })
}
