//! Default configuration, including the built-in trading channels.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    Acme, AdminUi, Auth, Channel, CharSet, Class, Cluster, Config, Drain, Engine, Http, Limits,
    Link, Listen, Log, MongoDb, Namespace, Node, Param, Recovery, Retention, RoomTemplate,
    SharedSession, Snapshot, SortField, Stored,
};

/// Minimum time between two values of a conflated room whose channel sets no `interval`, including
/// the built-in quote rooms.
pub(super) const DEFAULT_CONFLATION_INTERVAL: Duration = Duration::from_millis(250);

/// Namespace that clients connect to when they specify none.
pub(super) const MAIN_NAMESPACE: &str = "/";

impl Default for Config {
    fn default() -> Self {
        Self {
            node: Node::default(),
            listen: Listen::default(),
            tls: None,
            acme: Acme::default(),
            http: Http::default(),
            auth: Auth::default(),
            limits: Limits::default(),
            engine: Engine::default(),
            recovery: Recovery::default(),
            link: Link::default(),
            cluster: Cluster::default(),
            mongodb: MongoDb::default(),
            session: SharedSession::default(),
            admin_ui: AdminUi::default(),
            drain: Drain::default(),
            log: Log::default(),
            namespaces: vec![Namespace {
                name: MAIN_NAMESPACE.into(),
                linked: false,
            }],
            names_namespaces: false,
            hooks: Vec::new(),
            channels: trading_profile(),
            has_profile: true,
            remarks: Vec::new(),
        }
    }
}

/// Returns the machine's host name, or `tidings` if it is empty.
pub(super) fn host_name() -> String {
    let name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    if name.is_empty() {
        "tidings".into()
    } else {
        name
    }
}

/// Returns the built-in trading dashboard channels, used when no channels are configured.
pub(super) fn trading_profile() -> BTreeMap<String, Channel> {
    let recoverable = |room| channel(room, Class::Recoverable);
    let symbol = Param {
        chars: CharSet::parse("A-Z0-9.^=/:-").expect("the symbol character set is valid"),
        max_len: 32,
        upper: true,
    };
    let watchlist = Channel {
        interval: DEFAULT_CONFLATION_INTERVAL,
        params: BTreeMap::from([("symbol".to_owned(), symbol)]),
        ..channel("quote:{symbol}", Class::Conflated)
    };
    BTreeMap::from([
        ("portfolio".to_owned(), recoverable("portfolio:{user}")),
        ("trades".to_owned(), recoverable("trades:{user}")),
        ("watchlist".to_owned(), watchlist),
    ])
}

fn channel(room: &str, class: Class) -> Channel {
    Channel {
        rooms: vec![RoomTemplate::parse(room).expect("the built-in room templates are valid")],
        class,
        interval: Duration::ZERO,
        retention: Retention::default(),
        params: BTreeMap::new(),
        presence: false,
        namespace: MAIN_NAMESPACE.into(),
        snapshot: None,
        stored: None,
    }
}

/// Adds the default MongoDB snapshots and stored lists to the built-in channels that have none.
pub(super) fn add_profile_mongodb_defaults(
    channels: &mut BTreeMap<String, Channel>,
    join_watchlists: bool,
) {
    for (name, channel) in channels {
        channel.snapshot = channel.snapshot.take().or_else(|| profile_snapshot(name));
        let stored = || profile_stored(name, join_watchlists);
        channel.stored = channel.stored.take().or_else(stored);
    }
}

/// Returns the default snapshot query of a built-in channel.
pub(super) fn profile_snapshot(channel: &str) -> Option<Snapshot> {
    let newest_first = SortField {
        field: "_id".into(),
        descending: true,
    };
    match channel {
        "portfolio" => Some(Snapshot {
            single: true,
            ..Snapshot::for_user("portfolios")
        }),
        "trades" => Some(Snapshot {
            sort: vec![newest_first],
            limit: 50,
            ..Snapshot::for_user("trades")
        }),
        _ => None,
    }
}

/// Returns the default stored subscription list of a built-in channel.
pub(super) fn profile_stored(channel: &str, at_connect: bool) -> Option<Stored> {
    (channel == "watchlist").then(|| Stored {
        collection: "watchlists".into(),
        field: "symbols".into(),
        at_connect,
        ..Stored::default()
    })
}
