//! Tidings: a daemon that carries live events to browsers and apps over Socket.IO.
//!
//! A house of floors, from the ground up: each module uses only those that stand before it in this
//! table. The lower ones are crates of their own, so that a change above builds little.
//!
//! | module | crate | what it is |
//! |---|---|---|
//! | `protocol` | base | PURE: Engine.IO and Socket.IO packets, WebSocket frame heads, close reasons |
//! | `clock`, `random` | base | the time of day; unguessable bytes |
//! | `dial` | base | connections to others, by whichever of their addresses answers |
//! | `histogram`, `scrape` | base | how long something takes, counted; what Prometheus reads |
//! | `recurring`, `refusals` | base | what the log is told once a minute; who is refused, and why |
//! | `live`, `locks` | base | what a reload replaces while others read it; locks that outlive a panic |
//! | `object`, `id` | base | PURE: a JSON object taken apart by name; ids as strings or integers |
//! | `text_file`, `secret`, `pem`, `shell_syntax` | base | settings, secrets and keys as people save them |
//! | `cookies` | base | PURE: `Cookie` taken apart, `Set-Cookie` put together |
//! | `passwords` | base | argon2id, off the async threads and bounded |
//! | `tls` | base | the certificate that clients are shown |
//! | `config` | config | TOML and environment → checked `Config` |
//! | `ids` | plane | the names of connections and sockets, which say where they live |
//! | `cursor` | plane | PURE: a place in the history, as clients and logs name it |
//! | `event` | plane | an event on its way, and its stored form |
//! | `handler` | plane | the trait that decides over clients |
//! | `limits` | plane | events, handshakes, logins and subscriptions against their limits |
//! | `recovery` | plane | recoverable rooms: the log, and records of sockets |
//! | `peers` | plane | the way out to the other nodes |
//! | `notes` | plane | what shards tell while somebody looks by the admin UI |
//! | `backends` | plane | linked backends, and what waits for each |
//! | `board` | plane | what all shards know of rooms: who has members, the last values |
//! | `transport` | plane | a WebSocket as a shard holds it, and what waits for it |
//! | `shard` | plane | connections, rooms, delivery: one thread for each |
//! | `hub` | plane | emits → shards with members; questions to all shards |
//! | `relay` | plane | what comes from the other nodes, and what they are asked |
//! | `link` | plane | Socket.IO servers that are linked to the node |
//! | `cases` | daemon | PURE: tables of cases for tests |
//! | `files` | daemon | files for one user alone |
//! | `idle` | daemon | connections to ports that are not for clients, and which of them give way |
//! | `hooks` | daemon | an application's URLs that are told of clients and answer their events |
//! | `app` | daemon | what a client may do: sessions, channels, keys |
//! | `admin_ui` | daemon | the namespace of Socket.IO's Admin UI |
//! | `backup`, `acme` | daemon | the files beside the store; a certificate from a CA |
//! | `streams` | daemon | changes in MongoDB that become events |
//! | `redis` | daemon | Redis' protocol, for programs that emit through it |
//! | `node` | daemon | a whole node, for operators and for the wiring |
//! | `http` | daemon | public and private routes |
//! | `gateway` | daemon | `Config` → build → spawn → drain |
//! | `demo` | daemon | a simulated market and its page |
//! | `lifecycle` | daemon | the process: logs, signals, listeners |
//! | `cli` | daemon | the command line |

mod accept_limit;
mod acme;
pub mod admin_ui;
pub mod app;
pub mod backup;
pub mod cli;
pub mod demo;
mod files;
pub mod gateway;
pub mod hooks;
pub mod http;
pub mod lifecycle;
pub mod node;
mod redis;
mod streams;
#[cfg(test)]
mod test_table;

use tidings_base::{clock, histogram, json_object, locks, prometheus, rejection_log};
pub use tidings_base::{cookies, dial, passwords, protocol, random, reloadable, tls};
pub use tidings_config as config;
use tidings_plane::{admin_events, ids, link, linked_servers, peers, room_index, transport};
pub use tidings_plane::{cursor, event, handler, hub, limits, recovery, relay, shard};
