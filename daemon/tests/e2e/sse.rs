//! Tests of Server-Sent Events.

mod client;
mod delivery;
mod ending;
mod logins;
mod properties;
mod requests;
mod resuming;

use tidings_harness::NodeBuilder;

const CHANNELS_TOML: &str = "
[[namespaces]]
name = '/'
[[namespaces]]
name = '/other'
[channels.chat]
rooms = ['chat:{id}']
open = true
class = 'recoverable'
history = true
[channels.news]
rooms = ['news']
class = 'recoverable'
[channels.lobby]
rooms = ['lobby']
class = 'live'
presence = true
[channels.user]
rooms = ['user:{user}']
class = 'live'
";

/// A query for the rooms `chat:tea` and `news`.
const BOB: &str = "userId=bob&subscribe=chat&chat.id=tea&subscribe=news";

/// Returns a node that trusts `userId`.
fn open_node() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("limits.connections_per_minute_per_ip", 1000)
        .toml_tables(CHANNELS_TOML)
}
