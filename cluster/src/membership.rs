//! What gossip says of the others, for the core; and what it tells of this node.

use std::{collections::HashSet, sync::Arc, time::Duration};

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState,
    spawn_chitchat,
};
use tokio::sync::Notify;

use crate::{
    StartError, aligned_timer,
    departed::Start,
    extension::{FORGOTTEN, ID, LAST_ID, Other, Texts},
    gossip::{INTERVAL, Links},
    net::Core,
    node_state::Own,
    proto::{Gossiped, Lifecycle, Mark},
};

/// How long a node may be silent, about. chitchat goes by the mean of the pauses between a node's signs of life. In a
/// larger cluster these are so short that a moment's silence would be a death. So it is to remember one of them only,
/// beside five of this length that it takes for granted: a node is dead after 1.3 to 1.4 s, and others notice within
/// another [`INTERVAL`].
const SILENCE: Duration = Duration::from_millis(1600);
/// How often gossip's view is looked at if it does not say that it changed.
const LOOK: Duration = Duration::from_secs(1);
/// How long the dead are remembered.
const REMEMBER: Duration = Duration::from_secs(600);

const STATE: &str = "state";
/// The state of a node that has left.
const LEFT: &str = "left";
const VERSION: &str = "version";
const INTEREST: &str = "interest";
const LOAD: &str = "load";
/// What the cluster itself says. All other names are the extension's.
const OWN: [&str; 4] = [STATE, VERSION, INTEREST, LOAD];

/// What gossip tells of a peer beyond what the core needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Told {
    pub(crate) version: String,
    pub(crate) load: usize,
    /// It said goodbye.
    pub(crate) has_left: bool,
    /// An operator has said that it will not come back.
    pub(crate) is_forgotten: bool,
}

/// Starts to gossip.
pub(crate) async fn start(core: &Arc<Core>, links: Links) -> Result<ChitchatHandle, StartError> {
    let config = &core.config;
    let id = ChitchatId::new(&*config.node, config.generation, config.advertise);
    let config = ChitchatConfig {
        chitchat_id: id,
        cluster_id: config.cluster.clone(),
        gossip_interval: INTERVAL,
        listen_addr: config.listen,
        // See `seeds`.
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: 1.0,
            sampling_window_size: 1,
            initial_interval: SILENCE,
            max_interval: SILENCE,
            dead_node_grace_period: REMEMBER,
        },
        marked_for_deletion_grace_period: REMEMBER,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let keys = vec![(VERSION.to_owned(), core.config.version.clone())];
    spawn_chitchat(config, keys, &links)
        .await
        .map_err(|error| StartError::Gossip(error.to_string()))
}

/// Looks at gossip's view and tells it of changes, until the cluster stops. That a node is ready, drains
/// or has left goes round at once.
pub(crate) async fn run(core: Arc<Core>, gossip: Arc<ChitchatHandle>) {
    let mut look = aligned_timer::every(LOOK);
    let news = Arc::new(Notify::new());
    let listener = gossip.with_chitchat(|chitchat| {
        let news = news.clone();
        chitchat.subscribe_event(STATE, move |_| news.notify_one())
    });
    listener.await.forever();
    let live = gossip.with_chitchat(|chitchat| chitchat.live_nodes_watcher());
    let mut live = live.await;
    let mut own = core.own.subscribe();
    own.mark_changed();
    let (mut last, mut told, mut seen_of) = (Vec::new(), None, Vec::new());
    loop {
        // All are cancel-safe: what is not noticed now is noticed at the next turn.
        let changed = tokio::select! {
            _ = look.tick() => true,
            () = news.notified() => true,
            changed = live.changed() => {
                if changed.is_err() {
                    return tracing::error!("gossip has ended");
                }
                true
            }
            changed = own.changed() => {
                if changed.is_err() {
                    return;
                }
                let now = own.borrow_and_update().clone();
                let others = gossip.with_chitchat(|chitchat| {
                    let before = chitchat.self_node_state().get(STATE).map(str::to_owned);
                    tell(chitchat.self_node_state(), &now, &mut told);
                    core.has_news();
                    let is_news = chitchat.self_node_state().get(STATE) != before.as_deref();
                    let own = chitchat.self_chitchat_id();
                    let others = chitchat.live_nodes().filter(|id| is_news && *id != own);
                    others.map(|id| id.gossip_advertise_addr).collect::<Vec<_>>()
                });
                // If gossip has ended, the next turn says so.
                others.await.into_iter().for_each(|it| drop(gossip.gossip(it)));
                false
            }
            () = core.stop.cancelled() => return,
        };
        if !changed {
            continue;
        }
        let seen = gossip.with_chitchat(|chitchat| {
            let seen = all(chitchat);
            record_departures(&core, chitchat, &seen);
            seen
        });
        let seen = seen.await;
        if seen != last {
            last.clone_from(&seen);
            let random = crate::net::random();
            core.decide(|node, now| node.gossip(seen, now, random));
        }
        let versions = match core.extension.borrow().is_some() {
            true => versions(&core, &gossip),
            false => continue,
        };
        let versions = versions.await;
        if versions != seen_of {
            seen_of = versions;
            let others = others(&core, &gossip).await;
            core.others.send_if_modified(|known| {
                let is_new = **known != others;
                if is_new {
                    *known = Arc::new(others);
                }
                is_new
            });
        }
    }
}

/// Everybody else whom gossip knows.
fn all(chitchat: &Chitchat) -> Vec<Gossiped> {
    let live: HashSet<ChitchatId> = chitchat.live_nodes().cloned().collect();
    let own = chitchat.self_chitchat_id();
    let others = chitchat.node_states().iter().filter(|(id, _)| *id != own);
    others
        .map(|(id, state)| seen(id, state, live.contains(id)))
        .collect()
}

/// Brings the list of departed nodes up to date.
fn record_departures(core: &Core, chitchat: &Chitchat, seen: &[Gossiped]) {
    let starts = seen.iter().map(|it| {
        let id = ChitchatId::new(&*it.name, it.generation, it.address);
        let has_left = chitchat.node_state(&id).and_then(|it| it.get(STATE)) == Some(LEFT);
        let is_arriving = || !has_left && core.node().is_arriving(&it.name, it.generation);
        Start {
            is_present: it.alive || is_arriving(),
            has_left,
            id,
        }
    });
    let starts: Vec<Start> = starts.collect();
    let (size, now_ms) = (core.config.size, core.now_ms());
    core.departed().update(&starts, size, now_ms);
}

/// What gossip has of the peers, by name and start.
pub(crate) async fn told(gossip: &ChitchatHandle) -> Vec<(Arc<str>, u64, Told)> {
    let look = |id: &ChitchatId, state: &NodeState, forgotten: &HashSet<String>| {
        let told = Told {
            version: state.get(VERSION).unwrap_or_default().to_owned(),
            load: state
                .get(LOAD)
                .and_then(|load| load.parse().ok())
                .unwrap_or_default(),
            has_left: state.get(STATE) == Some(LEFT),
            is_forgotten: [ID, LAST_ID]
                .iter()
                .filter_map(|key| state.get(key))
                .any(|id| forgotten.contains(id)),
        };
        (id.node_id.clone(), id.generation_id, told)
    };
    let all = gossip.with_chitchat(|chitchat| {
        let states = chitchat.node_states();
        let keys = states.values().flat_map(NodeState::key_values);
        let forgotten = keys.filter_map(|(key, _)| key.strip_prefix(FORGOTTEN));
        let forgotten = forgotten.map(str::to_owned).collect();
        let states = states.iter();
        states
            .map(|(id, state)| look(id, state, &forgotten))
            .collect()
    });
    all.await
}

/// Who is alive, and how new what gossip has of each is: while this stays the same, so does all that
/// [`others`] would give.
async fn versions(core: &Core, gossip: &ChitchatHandle) -> Vec<(Arc<str>, u64, Lifecycle, u64)> {
    of_peers(core, gossip, |(name, generation), lifecycle, state| {
        (name, generation, lifecycle, state.max_version())
    })
    .await
}

/// What gossip has for the extension of all that the core takes for peers.
async fn others(core: &Core, gossip: &ChitchatHandle) -> Vec<Other> {
    of_peers(core, gossip, |(name, _), lifecycle, state| {
        let texts = state.key_values().filter(|(name, _)| !OWN.contains(name));
        let texts = texts.map(|(name, text)| (name.to_owned(), text.to_owned()));
        Other {
            name,
            lifecycle,
            texts: texts.collect(),
        }
    })
    .await
}

/// Looks at all that the core takes for peers, by their names.
async fn of_peers<T>(
    core: &Core,
    gossip: &ChitchatHandle,
    look: impl Fn((Arc<str>, u64), Lifecycle, &NodeState) -> T,
) -> Vec<T> {
    let mut peers = core.node().peers();
    peers.retain(|peer| peer.alive);
    let all = gossip.with_chitchat(|chitchat| {
        let states = chitchat.node_states();
        let found = peers.iter().filter_map(|peer| {
            let is_it =
                |id: &ChitchatId| id.node_id == peer.name && id.generation_id == peer.generation;
            let (_, state) = states.iter().find(|(id, _)| is_it(id))?;
            let start = (peer.name.clone(), peer.generation);
            Some(look(start, peer.lifecycle, state))
        });
        found.collect()
    });
    all.await
}

fn tell(state: &mut NodeState, own: &Own, told: &mut Option<Arc<Texts>>) {
    // Setting a key to what it has changes nothing.
    let word = if own.left { LEFT } else { own.lifecycle.name() };
    state.set(STATE, word);
    if let Some(mark) = own.mark {
        state.set(INTEREST, format!("{}:{:016x}", mark.seq, mark.digest));
    }
    state.set(LOAD, own.load);
    let is_new = |texts: &&Arc<Texts>| told.as_ref().is_none_or(|told| !Arc::ptr_eq(told, texts));
    if let Some(texts) = own.texts.as_ref().filter(is_new) {
        let names: HashSet<&str> = texts.iter().map(|(name, _)| &**name).collect();
        for (name, text) in &**texts {
            state.set(name, text);
        }
        for (name, _) in told.iter().flat_map(|told| &**told) {
            if !names.contains(&**name) {
                state.delete(name);
            }
        }
        *told = Some(texts.clone());
    }
}

fn seen(id: &ChitchatId, state: &NodeState, alive: bool) -> Gossiped {
    Gossiped {
        name: id.node_id.clone(),
        generation: id.generation_id,
        address: id.gossip_advertise_addr,
        lifecycle: state
            .get(STATE)
            .and_then(Lifecycle::from_name)
            .unwrap_or_default(),
        alive: alive && state.get(STATE) != Some(LEFT),
        interest: state.get(INTEREST).and_then(mark),
    }
}

fn mark(text: &str) -> Option<Mark> {
    let (seq, digest) = text.split_once(':')?;
    Some(Mark {
        seq: seq.parse().ok()?,
        digest: u64::from_str_radix(digest, 16).ok()?,
    })
}
