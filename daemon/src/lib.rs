//! Tidings: a daemon that delivers live events to browsers and apps over Socket.IO.
//!
//! The modules are layered: each may use only those above it in this table, which `tests/layers.rs`
//! enforces. The lower layers are separate crates, to keep incremental builds short.
//!
//! | module | crate | contents |
//! |---|---|---|
//! | `utf8`, `log_line` | common | PURE: string truncation; escaping of log lines |
//! | `clock`, `random` | common | wall clock; cryptographic randomness |
//! | `version` | common | the program's version and commit |
//! | `files` | util | owner-only files and durable changes |
//! | `os` | util | what differs between Linux and macOS |
//! | `stderr`, `stop_signals` | common | output with journal priorities; SIGTERM and SIGINT |
//! | `service` | common | runs a command as a systemd service would |
//! | `bearer` | common | PURE: the `Bearer` scheme of `Authorization` |
//! | `histogram`, `prometheus` | common | latency histograms; Prometheus text format |
//! | `reloadable`, `locks` | common | values swapped on reload; striped locks |
//! | `tail` | common | records activity for `tidings tail` |
//! | `log_throttle`, `rejection_log` | common | rate-limited logging, also of rejected clients |
//! | `open_files` | common | keeps the last file descriptors for what matters most |
//! | `dial` | common | outgoing connections (Happy Eyeballs) |
//! | `memory` | common | counters of the memory in use, by purpose |
//! | `vital` | util | ends the process when a task that it needs has failed |
//! | `pacing` | common | splits heavy requests into short slices |
//! | `backoff` | util | delays and queues for services that are overloaded |
//! | `small_map` | common | an ordered map without spare capacity, for per-client tables |
//! | `expiring_map` | common | a map with a TTL and a limit in bytes, for caches |
//! | `singleflight` | util | lets concurrent callers share one request |
//! | `json_object`, `id` | common | PURE: raw JSON fields; ids as strings or integers |
//! | `claims` | common | PURE: the JSON object that describes a logged-in user |
//! | `text_file`, `secret`, `pem`, `shell_syntax` | common | reading settings, secrets and keys |
//! | `cookies` | common | PURE: `Cookie` parsing and `Set-Cookie` formatting |
//! | `passwords` | common | argon2id on a bounded blocking pool |
//! | `tls` | common | the server certificate; CA certificates for clients |
//! | `http_client` | common | outgoing HTTP requests, pooled or on one connection |
//! | `protocol` | protocol | PURE: Engine.IO and Socket.IO packets, WebSocket frame headers |
//! | `config` | config | TOML and environment → validated `Config` |
//! | `memory_budget`, `byte_permits` | dataplane | when to shed load; limits on bytes in flight |
//! | `ids` | dataplane | connection and socket ids, which encode their node and shard |
//! | `cursor` | dataplane | PURE: positions in the recovery history |
//! | `compression` | dataplane | compression of poll responses and WebSocket messages |
//! | `connection_options` | dataplane | PURE: the Engine.IO options in force for a connection |
//! | `event` | dataplane | events in transit and in storage |
//! | `login` | dataplane | PURE: a socket's claims, and the lifetime of its login |
//! | `handler` | dataplane | the `ApplicationHandler` trait for application logic |
//! | `limits` | dataplane | limits on events, handshakes, logins and subscriptions |
//! | `rebalance` | dataplane | PURE: plans how clients are evened out across nodes |
//! | `peers` | dataplane | outbound traffic to other nodes |
//! | `recovery` | dataplane | recoverable rooms: event history and socket records |
//! | `admin_events` | dataplane | events that shards record for the Admin UI |
//! | `linked_servers` | dataplane | linked Socket.IO servers and their queues |
//! | `room_index` | dataplane | room state shared by all shards: membership and latest values |
//! | `transport` | dataplane | a shard's WebSocket and its outbox |
//! | `shard` | dataplane | threads that own connections, rooms and delivery |
//! | `hub` | dataplane | routes emits and queries to shards |
//! | `ingress::pubsub` | dataplane | publish and subscribe for opaque messages |
//! | `ingress::relay` | dataplane | inbound traffic from other nodes, and requests to them |
//! | `ingress::sender` | dataplane | runs one sender's emits, joins and removals in order |
//! | `ingress::link` | dataplane | protocol spoken with linked servers |
//! | `test_table` | daemon | PURE: tables for table-driven tests |
//! | `accept_limit` | daemon | connection limits and eviction on private ports |
//! | `json` | daemon | PURE: serialization of request and response bodies |
//! | `hooks` | daemon | webhooks that receive client events |
//! | `auth` | daemon | logins, sessions, accounts and API keys |
//! | `channels` | daemon | the default handler: subscriptions to the configured channels |
//! | `admin_ui` | daemon | the Socket.IO Admin UI namespace |
//! | `backup`, `acme` | daemon | extra files in backups; automatic certificates |
//! | `streams` | daemon | MongoDB change streams turned into events |
//! | `redis` | daemon | Redis protocol, for Socket.IO emitters and for pub/sub |
//! | `node` | daemon | handle to a whole node |
//! | `http` | daemon | public and private routes |
//! | `gateway` | daemon | `Config` → build → spawn → drain |
//! | `demo` | daemon | a simulated market and its page |
//! | `lifecycle` | daemon | process setup: logging, signals and listeners |
//! | `cli` | daemon | the command line |

mod accept_limit;
mod acme;
pub mod admin_ui;
pub mod auth;
pub mod backup;
pub mod channels;
pub mod cli;
pub mod demo;
pub mod gateway;
pub mod hooks;
pub mod http;
mod json;
pub mod lifecycle;
pub mod node;
mod redis;
mod streams;
#[cfg(test)]
mod test_table;

// Public paths for programs that embed a node. Modules of this crate import by crate name.
pub use tidings_common::{cookies, dial, passwords, random, reloadable, tls};
pub use tidings_config as config;
pub use tidings_dataplane::{cursor, event, handler, hub, limits, login, recovery, shard};
pub use tidings_protocol as protocol;
