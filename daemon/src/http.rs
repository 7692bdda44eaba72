//! The HTTP layer: the public and private listeners, and the admin socket.
//!
//! | module | purpose |
//! |---|---|
//! | `bodies` | PURE: JSON bodies that the command line reads |
//! | `body_budget` | memory budget shared by all request bodies |
//! | `assets` | PURE: web assets embedded in the binary |
//! | `client_ip` | PURE: the client's address behind trusted proxies |
//! | `public_state` | settings and shared state of the public listener |
//! | `public_body`, `write_timeout` | its responses; the timeout for writing them |
//! | `serve` | serves one TCP connection until it closes or becomes a WebSocket |
//! | `proxy_protocol` | the PROXY protocol header |
//! | `connection_errors` | logs why a connection failed before its first request |
//! | `first_request` | fast path for WebSocket handshakes, bypassing hyper |
//! | `public`, `engine` | routing on the public listener; the Engine.IO endpoint |
//! | `sse` | the endpoint for Server-Sent Events |
//! | `admission` | asks a linked server whether a client may connect |
//! | `client_options` | finds the options that apply to a client's request |
//! | `upgrade` | WebSocket upgrades, and handing them to the right shard |
//! | `negotiation` | PURE: which compression a client accepts |
//! | `webtransport` | bridges WebTransport clients to WebSockets |
//! | `login`, `client_files`, `site`, `health` | the daemon's own public routes |
//! | `private`, `admin` | the private listener; the admin socket |
//! | `origin` | PURE: origin checks and CORS headers |

pub(crate) mod admin;
mod admission;
pub(crate) mod assets;
pub(crate) mod bodies;
pub(crate) mod body_budget;
pub mod client_files;
pub mod client_ip;
mod client_options;
mod connection_errors;
pub(crate) mod engine;
mod first_request;
pub mod health;
pub mod login;
mod negotiation;
pub mod origin;
pub(crate) mod private;
mod proxy_protocol;
pub mod public;
mod public_body;
pub(crate) mod public_state;
mod serve;
pub mod site;
mod sse;
mod upgrade;
pub(crate) mod webtransport;
mod write_timeout;
