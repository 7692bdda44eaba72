//! Checks that MongoDB is reachable, and has the privileges, collections and fields that the
//! configuration needs. Read-only.

mod connection;
mod sessions;

use std::collections::BTreeSet;

use tidings_config::{Config, FilterCondition, is_built_in_collection};
use tidings_mongo::{LEASES_COLLECTION, Mongo, MongoError, Privileges};

use super::{CheckContext, Finding};
use crate::gateway;
use connection::connection_error_finding;

const CHECK_LABEL: &str = "mongodb";

/// Largest clock difference to MongoDB that is tolerated without a warning, in addition to the
/// request latency.
const MAX_CLOCK_SKEW_MS: i64 = 2000;

/// A privilege that the configuration needs on a collection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RequiredPrivilege {
    collection: String,
    action: &'static str,
    purpose: &'static str,
    /// Whether the feature that needs this privilege fails without it, rather than falling back to
    /// polling.
    is_essential: bool,
}

pub(super) async fn check_mongodb(context: &CheckContext) -> Vec<Finding> {
    let config = &context.config;
    let mongo = match gateway::open_mongo(config) {
        Ok(Some(mongo)) => mongo,
        Ok(None) => return vec![Finding::ok(CHECK_LABEL, "not configured")],
        Err(error) => {
            return vec![
                Finding::problem(CHECK_LABEL, error.to_string()).with_advice("check mongodb.uri"),
            ];
        }
    };
    let findings = check_server(context, &mongo).await;
    mongo.close().await;
    findings
}

async fn check_server(context: &CheckContext, mongo: &Mongo) -> Vec<Finding> {
    let config = &context.config;
    let server = match mongo.server_info().await {
        Ok(server) => server,
        Err(error) => return vec![connection_error_finding(&error)],
    };
    let name = mongo.database_name().to_owned();
    let kind = match server.has_change_streams {
        true if server.is_sharded => "sharded, so sessions are polled",
        true => "with change streams",
        false => "without change streams, so sessions are polled",
    };
    let mut findings = vec![Finding::ok(CHECK_LABEL, format!("reachable, {kind}"))];
    if !server.has_change_streams && !config.mongodb.streams.is_empty() {
        let message = "[[mongodb.streams]] requires a replica set, but this server is standalone";
        findings.push(
            Finding::problem(CHECK_LABEL, message)
                .with_advice("start mongod with --replSet and run rs.initiate()"),
        );
    }
    findings.extend(assess_server_clock_skew(
        context.now_unix_secs * 1000,
        server.server_time_ms,
    ));
    match mongo.privileges().await {
        Ok(privileges) => {
            let watches_sessions = server.has_change_streams && !server.is_sharded;
            let required = required_privileges(config, watches_sessions);
            findings.extend(check_privileges(mongo, &privileges, &name, &required).await);
        }
        Err(error) => findings.push(connection_error_finding(&error)),
    }
    findings.extend(sessions::check_session_format(config, mongo).await);
    findings.extend(check_collections(config, mongo).await);
    for (collection, field, key) in document_fields_used_by_config(config) {
        // A collection that cannot be read has already been reported.
        let has = async |field: &str| {
            mongo
                .any_recent_document_has_field(collection, field, &[])
                .await
        };
        if matches!(has(field).await, Ok(false)) && matches!(has("_id").await, Ok(true)) {
            let message = format!("no document in {name}.{collection} has the field {field}");
            findings.push(
                Finding::warning(CHECK_LABEL, message)
                    .with_advice(format!("check the field name in {key}")),
            );
        }
    }
    for (collection, condition, key) in configured_filter_conditions(config) {
        let has = async |types| {
            mongo
                .any_recent_document_has_field(collection, &condition.field, types)
                .await
        };
        if matches!(has(condition.matching_bson_types()).await, Ok(false))
            && matches!(has(&[]).await, Ok(true))
        {
            let (field, types) = (
                &condition.field,
                condition.matching_bson_types().join(" or "),
            );
            let message = format!(
                "the filter {condition} matches no document in {name}.{collection}: {field} is \
                 not of type {types}"
            );
            let advice = format!(
                "check {key}: use FIELD=VALUE for a string, ObjectId or number, and \
                 FIELD:bool=VALUE for a boolean"
            );
            findings.push(Finding::warning(CHECK_LABEL, message).with_advice(advice));
        }
    }
    findings
}

/// Reports missing collections, which MongoDB watches and queries without an error.
async fn check_collections(config: &Config, mongo: &Mongo) -> Vec<Finding> {
    let mut collections = BTreeSet::new();
    for stream in &config.mongodb.streams {
        collections.insert((&stream.collection, format!("the stream {}", stream.name)));
    }
    for (name, channel) in &config.channels {
        let snapshot = channel.snapshot.iter().map(|it| &it.collection);
        let stored = channel.stored.iter().map(|it| &it.collection);
        // Many applications never use the built-in channels.
        let chosen = snapshot
            .chain(stored)
            .filter(|it| !is_built_in_collection(name, it));
        collections.extend(chosen.map(|it| (it, format!("channels.{name}"))));
    }
    let (database, mut findings) = (mongo.database_name(), Vec::new());
    for (collection, key) in collections {
        if matches!(mongo.has_collection(collection).await, Ok(false)) {
            let message = format!("cannot find the collection {database}.{collection}");
            let advice = format!(
                "check the collection of {key}, unless the application has yet to create it"
            );
            findings.push(Finding::warning(CHECK_LABEL, message).with_advice(advice));
        }
    }
    findings
}

/// Returns every filter condition with its collection and the name of its setting.
fn configured_filter_conditions(config: &Config) -> Vec<(&str, &FilterCondition, String)> {
    let mut filters = Vec::new();
    for (name, channel) in &config.channels {
        let snapshot = channel.snapshot.iter();
        filters.extend(snapshot.map(|it| {
            (
                &it.collection,
                &it.filter,
                format!("channels.{name}.snapshot"),
            )
        }));
        let stored = channel.stored.iter();
        filters.extend(stored.map(|it| {
            (
                &it.collection,
                &it.filter,
                format!("channels.{name}.stored"),
            )
        }));
    }
    let streams = config.mongodb.streams.iter();
    filters.extend(streams.map(|it| {
        (
            &it.collection,
            &it.filter,
            format!("the stream {}", it.name),
        )
    }));
    for stream in &config.mongodb.streams {
        for event in &stream.events {
            let key = format!("the event {} of the stream {}", event.name, stream.name);
            filters.push((&stream.collection, &event.filter, key));
        }
    }
    let conditions = filters.into_iter().flat_map(|(collection, filter, key)| {
        filter
            .iter()
            .map(move |it| (&**collection, it, key.clone()))
    });
    conditions.collect()
}

/// Returns every field that the settings refer to, as (collection, field, setting).
fn document_fields_used_by_config(config: &Config) -> BTreeSet<(&str, &str, String)> {
    let filtered = configured_filter_conditions(config).into_iter();
    let mut fields: BTreeSet<_> = filtered
        .map(|(collection, it, key)| (collection, &*it.field, key))
        .collect();
    for (name, channel) in &config.channels {
        if let Some(snapshot) = &channel.snapshot {
            let key = format!("channels.{name}.snapshot");
            let sort = snapshot.sort.iter().map(|it| &it.field);
            for field in snapshot.fields.iter().chain(sort) {
                fields.insert((&*snapshot.collection, &**field, key.clone()));
            }
        }
        if let Some(stored) = &channel.stored {
            let key = format!("channels.{name}.stored");
            fields.insert((&*stored.collection, &*stored.field, key));
        }
    }
    for stream in &config.mongodb.streams {
        for field in stream.room.iter().flat_map(|room| room.variables()) {
            let key = format!("the room of the stream {}", stream.name);
            fields.insert((&*stream.collection, field, key));
        }
        for field in &stream.fields {
            let key = format!("the stream {}", stream.name);
            fields.insert((&*stream.collection, &**field, key));
        }
    }
    fields
}

/// Reports clock skew to the server. `now_ms` was sampled before the other checks, so it may be
/// several seconds old.
fn assess_server_clock_skew(now_ms: i64, server_ms: i64) -> Option<Finding> {
    /// Upper bound on the time that earlier checks took since `now_ms` was sampled.
    const MAX_CHECK_DURATION_MS: i64 = 30_000;
    let ahead = server_ms - now_ms;
    let skew = match ahead {
        _ if server_ms == 0 => return None,
        ahead if ahead < -MAX_CLOCK_SKEW_MS => -ahead,
        ahead if ahead > MAX_CHECK_DURATION_MS + MAX_CLOCK_SKEW_MS => ahead,
        _ => return None,
    };
    let message = format!(
        "MongoDB's clock and this machine's are {} s apart",
        skew / 1000
    );
    let advice = "session expiry depends on both clocks; synchronize them with timedatectl set-ntp true or \
         chrony";
    Some(Finding::warning("clock", message).with_advice(advice))
}

fn required_privileges(config: &Config, watches_sessions: bool) -> BTreeSet<RequiredPrivilege> {
    let mongodb = &config.mongodb;
    let mut required_privileges = BTreeSet::new();
    let mut need = |collection: &str, actions: &[&'static str], purpose, is_essential| {
        for action in actions {
            required_privileges.insert(RequiredPrivilege {
                collection: collection.to_owned(),
                action,
                purpose,
                is_essential,
            });
        }
    };
    if !mongodb.sessions.is_empty() && config.auth.mode != tidings_config::AuthMode::None {
        need(&mongodb.sessions, &["find"], "logins", true);
        if watches_sessions {
            need(
                &mongodb.sessions,
                &["changeStream"],
                "immediate logouts",
                false,
            );
        }
    }
    for channel in config.channels.values() {
        if let Some(snapshot) = &channel.snapshot {
            need(&snapshot.collection, &["find"], "snapshots", true);
        }
        if let Some(stored) = &channel.stored {
            need(&stored.collection, &["find"], "stored lists", true);
        }
    }
    for stream in &mongodb.streams {
        need(
            &stream.collection,
            &["find", "changeStream"],
            "streams",
            true,
        );
        need(
            LEASES_COLLECTION,
            &["find", "insert", "update"],
            "streams",
            true,
        );
    }
    required_privileges
}

async fn check_privileges(
    mongo: &Mongo,
    privileges: &Privileges,
    database: &str,
    required: &BTreeSet<RequiredPrivilege>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    if privileges.are_reported() {
        let missing =
            |need: &&RequiredPrivilege| !privileges.allows(database, &need.collection, need.action);
        findings.extend(
            required
                .iter()
                .filter(missing)
                .map(|it| missing_privilege_finding(it, database)),
        );
    } else {
        // The connection is unauthenticated. Try reading, as the server may not require
        // authentication.
        for need in required.iter().filter(|need| need.action == "find") {
            match mongo.check_collection_readable(&need.collection).await {
                Err(MongoError::AccessDenied(_)) => {
                    findings.push(missing_privilege_finding(need, database))
                }
                Err(error) => return vec![connection_error_finding(&error)],
                Ok(()) => {}
            }
        }
    }
    if findings.is_empty() {
        let count = required.len();
        findings.push(Finding::ok(
            CHECK_LABEL,
            format!("all {count} required privileges are granted"),
        ));
    }
    findings
}

fn missing_privilege_finding(need: &RequiredPrivilege, database: &str) -> Finding {
    let RequiredPrivilege {
        collection,
        action,
        purpose,
        is_essential,
    } = need;
    let message =
        format!("missing privilege {action} on {database}.{collection}, needed for {purpose}");
    let advice = match *action {
        "insert" | "update" => {
            "grant the role readWrite, or a custom role with just this privilege"
        }
        _ => "grant the role read on the database; see docs/mongodb.md, Rights",
    };
    let finding = match is_essential {
        true => Finding::problem(CHECK_LABEL, message),
        false => Finding::warning(CHECK_LABEL, message),
    };
    finding.with_advice(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spent_on_checks_is_not_reported_as_clock_skew() {
        assert_eq!(assess_server_clock_skew(100_000, 100_000), None);
        assert_eq!(assess_server_clock_skew(100_000, 110_000), None);
        for (theirs, skew) in [(90_000, "10 s apart"), (200_000, "100 s apart")] {
            let found = assess_server_clock_skew(100_000, theirs).unwrap();
            assert!(found.message.contains(skew), "{}", found.message);
        }
        assert_eq!(assess_server_clock_skew(100_000, 0), None);
    }

    #[test]
    fn required_privileges_depend_on_configuration() {
        let config = |text: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            Config::load(Some(file.path()), []).unwrap()
        };
        let plain = config("[mongodb]\nuri = 'mongodb://db/app'\nsnapshots = false");
        let of = |config: &Config, streams| -> Vec<String> {
            let required = required_privileges(config, streams);
            required
                .iter()
                .map(|it| format!("{} {}", it.collection, it.action))
                .collect()
        };
        assert_eq!(of(&plain, false), ["sessions find"]);
        assert_eq!(of(&plain, true), ["sessions changeStream", "sessions find"]);
        let all = config(
            "[mongodb]\nuri = 'mongodb://db/app'\nsessions = ''\n[[mongodb.streams]]\nname = 's'
             collection = 'c'\nevent = 'e'\nroom = 'r'",
        );
        assert_eq!(
            of(&all, true),
            [
                "c changeStream",
                "c find",
                "portfolios find",
                "tidings_leases find",
                "tidings_leases insert",
                "tidings_leases update",
                "trades find",
                "watchlists find",
            ]
        );
    }
}
