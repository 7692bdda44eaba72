//! Background traffic for cluster tests: several nodes emit numbered events, and readers check that
//! each arrives exactly once, in order per emitter and room.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};

use crate::{DEFAULT_TIMEOUT, RunningCluster, SioClient, node::API_KEY, raw_http::RawHttpClient};

/// Number of rooms that events go to in turn. Each has one reader per reading node.
const ROOM_COUNT: usize = 6;

/// Interval between an emitter's batches.
const EMIT_BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Running emitters and readers.
pub struct BackgroundTraffic {
    stop: watch::Sender<bool>,
    /// Emitter tasks. Each returns the number of events it sent to each room.
    emitter_tasks: Vec<JoinHandle<[u64; ROOM_COUNT]>>,
    subscribers: Vec<RoomSubscriber>,
}

/// Delivery statistics over all readers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct TrafficStats {
    /// Number of events emitted, each to one room.
    pub sent_events: u64,
    /// Number of deliveries expected.
    pub expected_deliveries: u64,
    /// Number of expected deliveries that did not happen.
    pub lost_deliveries: u64,
    /// Number of events received twice or out of order.
    pub duplicate_deliveries: u64,
}

impl TrafficStats {
    /// Asserts that there was traffic, and that no event was lost or duplicated.
    pub fn assert_exactly_once(&self) {
        assert!(
            self.expected_deliveries > 0
                && self.lost_deliveries == 0
                && self.duplicate_deliveries == 0,
            "{self:?}"
        );
    }
}

struct RoomSubscriber {
    room_index: usize,
    progress: Arc<Mutex<SubscriberProgress>>,
    task: JoinHandle<()>,
}

/// Delivery state of one reader.
struct SubscriberProgress {
    /// Next expected sequence number for each emitter.
    next_seq_by_emitter: Vec<u64>,
    lost_events: u64,
    duplicate_events: u64,
}

impl BackgroundTraffic {
    /// Starts readers on the nodes `readers_on` and emitters on `emitters_on`, at a total of `rate`
    /// events per second.
    pub async fn start(
        cluster: &RunningCluster,
        readers_on: &[&str],
        emitters_on: &[&str],
        rate: u32,
    ) -> BackgroundTraffic {
        let mut subscribers = Vec::new();
        for name in readers_on {
            for room in 0..ROOM_COUNT {
                let user = format!("reader-{name}-{room}");
                let client = cluster[*name]
                    .connect_news_subscriber(&user, &topic_for_room(room))
                    .await;
                subscribers.push(RoomSubscriber::new(client, room, emitters_on.len()));
            }
        }
        let (stop, stopped) = watch::channel(false);
        let per_second = f64::from(rate) / emitters_on.len() as f64;
        let events_per_batch = (per_second * EMIT_BATCH_INTERVAL.as_secs_f64()).max(1.0);
        let emitters = emitters_on.iter().enumerate().map(|(emitter_index, name)| {
            let emitter = TrafficEmitter {
                emitter_index,
                private_address: cluster[*name].private_address().to_owned(),
                events_per_batch,
                sent_count_by_room: [0; ROOM_COUNT],
            };
            tokio::spawn(emitter.run(stopped.clone()))
        });
        let emitter_tasks = emitters.collect();
        BackgroundTraffic {
            stop,
            emitter_tasks,
            subscribers,
        }
    }

    /// Stops emitting, waits for events in flight, and returns the statistics.
    pub async fn stop(self) -> TrafficStats {
        let _ = self.stop.send(true);
        let mut sent = Vec::new();
        for emitter in self.emitter_tasks {
            sent.push(emitter.await.expect("an emitter failed"));
        }
        let started_at = Instant::now();
        let mut stats = TrafficStats {
            sent_events: sent.iter().flatten().sum(),
            ..TrafficStats::default()
        };
        for reader in self.subscribers {
            let expected: Vec<u64> = sent.iter().map(|rooms| rooms[reader.room_index]).collect();
            while reader.progress().next_seq_by_emitter != expected
                && started_at.elapsed() < DEFAULT_TIMEOUT
            {
                assert!(!reader.task.is_finished(), "a reader lost its connection");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let progress = reader.progress();
            let behind = expected
                .iter()
                .zip(&progress.next_seq_by_emitter)
                .map(|(expected, next)| expected - next);
            stats.lost_deliveries += progress.lost_events + behind.sum::<u64>();
            stats.duplicate_deliveries += progress.duplicate_events;
            stats.expected_deliveries += expected.iter().sum::<u64>();
        }
        stats
    }
}

impl RoomSubscriber {
    fn new(client: SioClient, room_index: usize, emitters: usize) -> RoomSubscriber {
        let progress = Arc::new(Mutex::new(SubscriberProgress {
            next_seq_by_emitter: vec![0; emitters],
            lost_events: 0,
            duplicate_events: 0,
        }));
        let task = tokio::spawn(track_received_events(client, progress.clone()));
        RoomSubscriber {
            room_index,
            progress,
            task,
        }
    }

    fn progress(&self) -> MutexGuard<'_, SubscriberProgress> {
        self.progress.lock()
    }
}

impl Drop for RoomSubscriber {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn track_received_events(mut client: SioClient, progress: Arc<Mutex<SubscriberProgress>>) {
    loop {
        let event = client.next_event().await;
        let number = |at: usize| event.args[0][at].as_u64().expect("a number");
        let (emitter, number) = (number(0) as usize, number(1));
        let mut progress = progress.lock();
        let next = progress.next_seq_by_emitter[emitter];
        if number < next {
            progress.duplicate_events += 1;
        } else {
            progress.lost_events += number - next;
            progress.next_seq_by_emitter[emitter] = number + 1;
        }
    }
}

struct TrafficEmitter {
    emitter_index: usize,
    private_address: String,
    /// Average number of events per batch.
    events_per_batch: f64,
    sent_count_by_room: [u64; ROOM_COUNT],
}

impl TrafficEmitter {
    async fn run(mut self, stopped: watch::Receiver<bool>) -> [u64; ROOM_COUNT] {
        let mut http = RawHttpClient::connect(&self.private_address).await;
        let mut ticker = interval(EMIT_BATCH_INTERVAL);
        // Catch up on missed ticks to maintain the requested rate.
        ticker.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let (mut owed, mut room) = (0.0, self.emitter_index);
        while !*stopped.borrow() {
            ticker.tick().await;
            owed += self.events_per_batch;
            let mut batch = Vec::new();
            while owed >= 1.0 {
                owed -= 1.0;
                room = (room + 1) % ROOM_COUNT;
                batch.push(self.next_emit_body(room));
            }
            self.post_batch(&mut http, &batch).await;
        }
        self.sent_count_by_room
    }

    fn next_emit_body(&mut self, room: usize) -> Value {
        let data = json!([self.emitter_index, self.sent_count_by_room[room]]);
        self.sent_count_by_room[room] += 1;
        json!({"room": format!("news:{}", topic_for_room(room)), "event": "n", "data": data})
    }

    async fn post_batch(&self, http: &mut RawHttpClient, batch: &[Value]) {
        let key = format!("Bearer {API_KEY}");
        let headers = [("Authorization", key.as_str())];
        let body = json!(batch).to_string();
        let response = http
            .request("POST", "/api/v1/emit/batch", &headers, body.as_bytes())
            .await;
        let results = response.json();
        let all_accepted = results["results"]
            .as_array()
            .is_some_and(|results| results.iter().all(|result| result["id"].is_string()));
        assert!(all_accepted, "{} {results}", response.status);
    }
}

fn topic_for_room(room: usize) -> String {
    format!("t{room}")
}
