//! Background traffic for cluster tests: several nodes emit numbered events, and readers check that
//! each arrives exactly once, in order per emitter and room.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

use crate::node::API_KEY;
use crate::raw_http::RawHttp;
use crate::{DEFAULT_TIMEOUT, RunningCluster, SioClient};

/// Number of rooms that events go to in turn. Each has one reader per reading node.
const ROOM_COUNT: usize = 6;

/// Interval between an emitter's batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Running emitters and readers.
pub struct Traffic {
    stop: watch::Sender<bool>,
    /// Emitter tasks. Each returns the number of events it sent to each room.
    emitters: Vec<JoinHandle<[u64; ROOM_COUNT]>>,
    readers: Vec<Reader>,
}

/// Delivery statistics over all readers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct TrafficStats {
    /// Number of events emitted, each to one room.
    pub sent: u64,
    /// Number of deliveries expected.
    pub expected: u64,
    /// Number of expected deliveries that did not happen.
    pub lost: u64,
    /// Number of events received twice or out of order.
    pub duplicated: u64,
}

impl TrafficStats {
    /// Asserts that there was traffic, and that no event was lost or duplicated.
    pub fn assert_exactly_once(&self) {
        assert!(
            self.expected > 0 && self.lost == 0 && self.duplicated == 0,
            "{self:?}"
        );
    }
}

struct Reader {
    room: usize,
    progress: Arc<Mutex<ReaderProgress>>,
    task: JoinHandle<()>,
}

/// Delivery state of one reader.
struct ReaderProgress {
    /// Next expected sequence number for each emitter.
    next: Vec<u64>,
    lost: u64,
    duplicated: u64,
}

impl Traffic {
    /// Starts readers on the nodes `readers_on` and emitters on `emitters_on`, at a total of `rate`
    /// events per second.
    pub async fn start(
        cluster: &RunningCluster,
        readers_on: &[&str],
        emitters_on: &[&str],
        rate: u32,
    ) -> Traffic {
        let mut readers = Vec::new();
        for name in readers_on {
            for room in 0..ROOM_COUNT {
                let user = format!("reader-{name}-{room}");
                let client = cluster[*name].news_subscriber(&user, &topic(room)).await;
                readers.push(Reader::new(client, room, emitters_on.len()));
            }
        }
        let (stop, stopped) = watch::channel(false);
        let per_second = f64::from(rate) / emitters_on.len() as f64;
        let per_batch = (per_second * BATCH_INTERVAL.as_secs_f64()).max(1.0);
        let emitters = emitters_on.iter().enumerate().map(|(number, name)| {
            let emitter = Emitter {
                number,
                private: cluster[*name].private().to_owned(),
                per_batch,
                sent: [0; ROOM_COUNT],
            };
            tokio::spawn(emitter.run(stopped.clone()))
        });
        let emitters = emitters.collect();
        Traffic {
            stop,
            emitters,
            readers,
        }
    }

    /// Stops emitting, waits for events in flight, and returns the statistics.
    pub async fn stop(self) -> TrafficStats {
        let _ = self.stop.send(true);
        let mut sent = Vec::new();
        for emitter in self.emitters {
            sent.push(emitter.await.expect("an emitter failed"));
        }
        let started_at = Instant::now();
        let mut stats = TrafficStats {
            sent: sent.iter().flatten().sum(),
            ..TrafficStats::default()
        };
        for reader in self.readers {
            let expected: Vec<u64> = sent.iter().map(|rooms| rooms[reader.room]).collect();
            while reader.progress().next != expected && started_at.elapsed() < DEFAULT_TIMEOUT {
                assert!(!reader.task.is_finished(), "a reader lost its connection");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let progress = reader.progress();
            let behind = expected
                .iter()
                .zip(&progress.next)
                .map(|(expected, next)| expected - next);
            stats.lost += progress.lost + behind.sum::<u64>();
            stats.duplicated += progress.duplicated;
            stats.expected += expected.iter().sum::<u64>();
        }
        stats
    }
}

impl Reader {
    fn new(client: SioClient, room: usize, emitters: usize) -> Reader {
        let progress = Arc::new(Mutex::new(ReaderProgress {
            next: vec![0; emitters],
            lost: 0,
            duplicated: 0,
        }));
        let task = tokio::spawn(read(client, progress.clone()));
        Reader {
            room,
            progress,
            task,
        }
    }

    fn progress(&self) -> MutexGuard<'_, ReaderProgress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn read(mut client: SioClient, progress: Arc<Mutex<ReaderProgress>>) {
    loop {
        let event = client.next_event().await;
        let number = |at: usize| event.args[0][at].as_u64().expect("a number");
        let (emitter, number) = (number(0) as usize, number(1));
        let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
        let next = progress.next[emitter];
        if number < next {
            progress.duplicated += 1;
        } else {
            progress.lost += number - next;
            progress.next[emitter] = number + 1;
        }
    }
}

struct Emitter {
    number: usize,
    private: String,
    /// Average number of events per batch.
    per_batch: f64,
    sent: [u64; ROOM_COUNT],
}

impl Emitter {
    async fn run(mut self, stopped: watch::Receiver<bool>) -> [u64; ROOM_COUNT] {
        let mut http = RawHttp::connect(&self.private).await;
        let mut ticker = interval(BATCH_INTERVAL);
        // Catch up on missed ticks to maintain the requested rate.
        ticker.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let (mut owed, mut room) = (0.0, self.number);
        while !*stopped.borrow() {
            ticker.tick().await;
            owed += self.per_batch;
            let mut batch = Vec::new();
            while owed >= 1.0 {
                owed -= 1.0;
                room = (room + 1) % ROOM_COUNT;
                batch.push(self.event(room));
            }
            self.post(&mut http, &batch).await;
        }
        self.sent
    }

    fn event(&mut self, room: usize) -> Value {
        let data = json!([self.number, self.sent[room]]);
        self.sent[room] += 1;
        json!({"room": format!("news:{}", topic(room)), "event": "n", "data": data})
    }

    async fn post(&self, http: &mut RawHttp, batch: &[Value]) {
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

fn topic(room: usize) -> String {
    format!("t{room}")
}
