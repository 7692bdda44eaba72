//! Extends [`tidings_harness`] with real clients and services, for the tests of `tests/run`.
//!
//! | module | purpose |
//! |---|---|
//! | [`balancer`] | a round-robin load balancer |
//! | [`express`] | an Express application with sessions in MongoDB |
//! | [`hook_server`] | a mock webhook server |
//! | [`fake_systemd`] | a socket that receives `sd_notify` messages |
//! | [`mongod`] | a real MongoDB server, with fault injection |
//! | [`pebble`], [`quirky_ca`] | an ACME CA, and a proxy that imitates other CAs |
//! | [`relay`] | a UDP relay that adds delay |
//! | [`traffic`] | numbered events, checked for exactly-once delivery |
//! | [`conformance`] | the conformance server, or the reference implementation |
//! | [`connect_storm`] | thousands of clients that connect at once |
//! | [`script`] | JavaScript and Python clients |
//! | [`tools`] | paths of third-party programs |

pub mod balancer;
pub mod conformance;
pub mod connect_storm;
pub mod express;
pub mod fake_systemd;
pub mod hook_server;
pub mod mongod;
pub mod pebble;
pub mod quirky_ca;
pub mod relay;
pub mod script;
pub mod tools;
pub mod traffic;

pub use balancer::LoadBalancer;
pub use conformance::{ConformanceServer, ServerProfile};
pub use connect_storm::ConnectStorm;
pub use express::ExpressApp;
pub use fake_systemd::FakeSystemd;
pub use hook_server::MockWebhookServer;
pub use mongod::Mongod;
pub use pebble::PebbleAcmeServer;
pub use quirky_ca::{AcmeResponse, QuirkyAcmeProxy};
pub use relay::DelayingUdpRelay;
pub use script::{BackgroundScript, ClientScript, RunningScript};
pub use tools::tool_path;
pub use traffic::BackgroundTraffic;

pub use tidings_harness::*;
