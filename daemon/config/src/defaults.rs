//! Default configuration, including the built-in trading channels.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    AcmeSettings, AdminUiSettings, AuthSettings, Channel, CharSet, ClusterSettings, Config,
    DeliveryClass, DrainSettings, EngineIoSettings, HttpSettings, LimitSettings,
    LinkedServerSettings, ListenSettings, LogSettings, MongoDbSettings, Namespace, NodeSettings,
    ParamRule, RecoverySettings, RoomTemplate, SharedSessionSettings, SnapshotQuery, SortField,
    StoredList,
};

/// Minimum time between two values of a conflated room whose channel sets no `interval`, including
/// the built-in quote rooms.
pub(super) const DEFAULT_CONFLATION_INTERVAL: Duration = Duration::from_millis(250);

/// Namespace that clients connect to when they specify none.
pub(super) const MAIN_NAMESPACE: &str = "/";

impl Default for Config {
    fn default() -> Self {
        Self {
            node: NodeSettings::default(),
            listen: ListenSettings::default(),
            tls: None,
            acme: AcmeSettings::default(),
            http: HttpSettings::default(),
            auth: AuthSettings::default(),
            limits: LimitSettings::default(),
            engine: EngineIoSettings::default(),
            recovery: RecoverySettings::default(),
            link: LinkedServerSettings::default(),
            cluster: ClusterSettings::default(),
            mongodb: MongoDbSettings::default(),
            session: SharedSessionSettings::default(),
            admin_ui: AdminUiSettings::default(),
            drain: DrainSettings::default(),
            log: LogSettings::default(),
            namespaces: vec![Namespace {
                name: MAIN_NAMESPACE.into(),
                linked: false,
            }],
            has_explicit_namespaces: false,
            hooks: Vec::new(),
            channels: built_in_channels(),
            has_built_in_channels: true,
            load_warnings: Vec::new(),
            file_digests: Default::default(),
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
pub(super) fn built_in_channels() -> BTreeMap<String, Channel> {
    let recoverable = |room| single_room_channel(room, DeliveryClass::Recoverable);
    let symbol = ParamRule {
        chars: Some(CharSet::parse("A-Z0-9.^=/:-").expect("the symbol character set is valid")),
        separators: ":".into(),
        max_len: 32,
        converts_to_uppercase: true,
        claim: None,
    };
    let watchlist = Channel {
        interval: DEFAULT_CONFLATION_INTERVAL,
        open: true,
        params: BTreeMap::from([("symbol".to_owned(), symbol)]),
        ..single_room_channel("quote:{symbol}", DeliveryClass::Conflated)
    };
    BTreeMap::from([
        ("portfolio".to_owned(), recoverable("portfolio:{user}")),
        ("trades".to_owned(), recoverable("trades:{user}")),
        ("watchlist".to_owned(), watchlist),
    ])
}

fn single_room_channel(room: &str, class: DeliveryClass) -> Channel {
    Channel {
        rooms: vec![RoomTemplate::parse(room).expect("the built-in room templates are valid")],
        class,
        ..Channel::default()
    }
}

/// Adds the default MongoDB snapshots and stored lists to the built-in channels that have none.
pub(super) fn add_built_in_mongodb_defaults(
    channels: &mut BTreeMap<String, Channel>,
    join_watchlists: bool,
) {
    for (name, channel) in channels {
        channel.snapshot = channel
            .snapshot
            .take()
            .or_else(|| built_in_snapshot_query(name));
        let stored = || built_in_subscription_list(name, join_watchlists);
        channel.stored = channel.stored.take().or_else(stored);
    }
}

/// Returns the default snapshot query of a built-in channel.
pub(super) fn built_in_snapshot_query(channel: &str) -> Option<SnapshotQuery> {
    let newest_first = SortField {
        field: "_id".into(),
        is_descending: true,
    };
    match channel {
        "portfolio" => Some(SnapshotQuery {
            single: true,
            ..SnapshotQuery::for_user("portfolios")
        }),
        "trades" => Some(SnapshotQuery {
            sort: vec![newest_first],
            limit: 50,
            ..SnapshotQuery::for_user("trades")
        }),
        _ => None,
    }
}

/// Returns the default per-user subscription list in MongoDB of a built-in channel. Only
/// `watchlist` has one.
pub(super) fn built_in_subscription_list(channel: &str, at_connect: bool) -> Option<StoredList> {
    (channel == "watchlist").then(|| StoredList {
        collection: "watchlists".into(),
        field: "symbols".into(),
        at_connect,
        ..StoredList::default()
    })
}

/// Returns whether the built-in channel of that name reads a collection by default.
pub fn is_built_in_collection(channel: &str, collection: &str) -> bool {
    built_in_snapshot_query(channel).is_some_and(|it| it.collection == collection)
        || built_in_subscription_list(channel, false).is_some_and(|it| it.collection == collection)
}
