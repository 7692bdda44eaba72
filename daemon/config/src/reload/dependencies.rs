//! PURE: holds back the changes that are safe only together with one that needs a restart.
//!
//! **Invariant:** a reload opens nothing that both the old and the new settings keep closed.

use super::{super::HookEvent, changed_channels, is_channel_change_reloadable};
use crate::{Channel, Config, RoomSet, RoomTemplate};

/// Returns the names of the channels whose change, addition or removal can apply now.
pub(super) fn applicable_channel_changes(running: &Config, requested: &Config) -> Vec<String> {
    let versions = |name: &str| [running, requested].map(|it| it.channels.get(name));
    let changed = changed_channels(running, requested).into_iter();
    let (mut applicable, mut waiting): (Vec<_>, Vec<_>) = changed.partition(|name| {
        let [old, new] = versions(name);
        // The hooks follow the channels that the node has started with.
        let is_followed = old.xor(new).is_some_and(|it| running.reports_on(name, it));
        is_channel_change_reloadable(old, new)
            && !is_followed
            && !changes_implicit_rooms(running, name, new)
    });
    let channels = requested.channels.iter();
    let with_other_guards =
        channels.filter(|(name, it)| do_guards_differ(running, requested, name, &it.namespace));
    waiting.extend(with_other_guards.map(|(name, _)| name.clone()));

    while let Some(name) = waiting.pop() {
        let is_dependent = |other: &mut String| {
            let [old, new] = versions(other);
            let overlaps = |it| {
                versions(&name)
                    .into_iter()
                    .flatten()
                    .any(|own| share_rooms(own, it))
            };
            may_open(old, new) && new.or(old).is_some_and(overlaps)
        };
        waiting.extend(applicable.extract_if(.., is_dependent));
    }
    applicable
}

/// Returns whether replacing a channel with `new` changes the class of broadcasts or users' rooms.
/// Changes that each keep it do so together too, because a reload deletes no recoverable channel.
fn changes_implicit_rooms(running: &Config, name: &str, new: Option<&Channel>) -> bool {
    let mut channels = running.channels.clone();
    let old = match new {
        Some(new) => channels.insert(name.to_owned(), new.clone()),
        None => channels.remove(name),
    };
    new.or(old.as_ref()).is_some_and(|it| {
        let namespace = &it.namespace;
        RoomSet::implicit(&running.channels, namespace) != RoomSet::implicit(&channels, namespace)
    })
}

/// Returns whether a running channel was deleted, and no remaining one has any of its rooms.
pub(super) fn is_deleted_with_its_rooms(running: &Config, requested: &Config, name: &str) -> bool {
    let versions = |name: &String| [running, requested].map(|it| it.channels.get(name));
    let mut remaining = requested.channels.keys().flat_map(versions).flatten();
    !requested.channels.contains_key(name)
        && !remaining.any(|other| share_rooms(&running.channels[name], other))
}

/// Returns whether new origins could use logins or rooms that only a restart closes. `applied` has the
/// channels after the reload.
pub(super) fn must_origins_wait(running: &Config, applied: &Config, requested: &Config) -> bool {
    let may_close = |(name, channel): (&String, &Channel)| {
        let new = requested
            .channels
            .get(name)
            .filter(|it| (&it.rooms, &it.namespace) == (&channel.rooms, &channel.namespace));
        may_open(new, Some(channel))
            || do_guards_differ(running, requested, name, &channel.namespace)
    };
    requested
        .http
        .origins
        .iter()
        .any(|it| !running.http.origins.contains(it))
        && (applied.channels.iter().any(may_close)
            || requested
                .channels
                .keys()
                .any(|it| !applied.channels.contains_key(it))
            || running
                .namespaces
                .iter()
                .any(|it| does_admission_differ(running, requested, &it.name)))
}

/// Returns whether a change may give a client more than it had.
fn may_open(old: Option<&Channel>, new: Option<&Channel>) -> bool {
    // Without a channel, its rooms fall to a wider pattern.
    let Some((old, new)) = old.zip(new) else {
        return true;
    };
    let adds = |old: &[String], new: &[String]| new.iter().any(|it| !old.contains(it));
    !new.require.implies(&old.require)
        || new.guests && !old.guests
        || new.history && !old.history
        || adds(&old.client_events, &new.client_events)
        || adds(&old.presence_claims, &new.presence_claims)
        || old
            .params
            .values()
            .zip(new.params.values())
            .any(|(old, new)| old != new && (old.claim.is_some() || new.claim.is_none()))
        || (&old.snapshot, &old.stored) != (&new.snapshot, &new.stored)
}

fn share_rooms(one: &Channel, other: &Channel) -> bool {
    let is_shared = |room: &RoomTemplate| other.rooms.iter().any(|it| it.overlaps(room));
    one.namespace == other.namespace && one.rooms.iter().any(is_shared)
}

fn do_guards_differ(running: &Config, requested: &Config, channel: &str, namespace: &str) -> bool {
    does_admission_differ(running, requested, namespace)
        || HookEvent::guards_of(channel)
            .into_iter()
            .any(|event| do_hooks_differ(running, requested, namespace, event))
}

/// Returns whether the settings differ in who may connect to a namespace, or as which user.
fn does_admission_differ(running: &Config, requested: &Config, namespace: &str) -> bool {
    let [old, new] = [running, requested].map(
        |Config {
             auth,
             mongodb,
             namespaces,
             ..
         }| {
            let is_linked = namespaces
                .iter()
                .any(|it| it.linked && it.matches(namespace));
            let sessions = running
                .mongodb
                .uri
                .is_some()
                .then_some((&mongodb.uri, &mongodb.sessions));
            (
                auth.mode,
                &auth.jwt,
                &auth.forward,
                &auth.cookie,
                auth.user_id_rule(),
                sessions,
                is_linked,
            )
        },
    );
    let mut replaced = running.file_digests.replaced_files(&requested.file_digests);
    old != new
        || replaced.any(|setting| setting.starts_with("auth."))
        || do_hooks_differ(running, requested, namespace, HookEvent::Connect)
}

fn do_hooks_differ(
    running: &Config,
    requested: &Config,
    namespace: &str,
    event: HookEvent<'_>,
) -> bool {
    let [old, new] =
        [running, requested].map(|it| it.hooks_for(namespace, event).map(|hook| &hook.url));
    old.ne(new)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{Config, ReloadPlan};

    const STAFF: &str = "channels.a = { rooms = ['a:{id}'], class = 'live', open = true, \
                         require.role = 'staff' }\n";
    const OPEN: &str = "channels.a = { rooms = ['a:{id}'], class = 'live', open = true }\n";
    const NESTED: &str = "channels.b = { rooms = ['a:{id}:b'], class = 'live', open = true, \
                          require.role = 'staff' }\n";
    const OTHER: &str = "channels.c = { rooms = ['c'], class = 'live' }\n";
    const NO_LOGIN: &str = "auth.mode = 'none'\n";

    fn hook(event: &str) -> String {
        format!(
            "[[hooks]]\nurl = 'http://app/'\nsecret = '{}'\nevents = ['{event}']",
            "s".repeat(32)
        )
    }

    fn applied(old: &[&str], new: &[&str]) -> String {
        let [old, new] =
            [old, new].map(|it| Config::from_toml_and_env(&it.concat(), &BTreeMap::new()).unwrap());
        ReloadPlan::between(&old, &new)
            .unwrap()
            .applied_settings
            .join(" ")
    }

    #[test]
    fn change_waits_for_its_hook_or_login() {
        assert_eq!(
            applied(
                &[OPEN],
                &[OPEN, "http.origins = ['*']\n", &hook("subscribe:a")]
            ),
            ""
        );
        for event in ["subscribe:c", "snapshot:*", "connect"] {
            assert_eq!(applied(&[OPEN], &[OPEN, OTHER, &hook(event)]), "");
        }
        assert_eq!(applied(&[STAFF], &[OPEN, &hook("subscribe:a")]), "");
        assert_eq!(
            applied(&[NO_LOGIN, OPEN], &[OPEN, OTHER, "http.origins = ['*']"]),
            ""
        );
    }

    #[test]
    fn channel_waits_for_one_that_shares_its_rooms() {
        assert_eq!(applied(&[STAFF], &[OPEN, NESTED, &hook("subscribe:b")]), "");
        assert_eq!(applied(&[OPEN, NESTED], &[&OPEN.replace("a:", "new:")]), "");
    }

    #[test]
    fn channel_waits_if_it_changes_the_class_of_implicit_rooms() {
        let log = "channels.log = { rooms = ['log'], class = 'recoverable' }\n";
        let own = "channels.own = { rooms = ['user:{user}'], class = 'live' }\n";
        assert_eq!(applied(&[OTHER], &[OTHER, log]), "");
        assert_eq!(applied(&[log], &[log, own]), "");
        assert_eq!(applied(&[OTHER], &[OTHER, log, own]), "channels.own");
        let second = log.replace("log", "more");
        assert_eq!(applied(&[log], &[log, &second]), "channels.more");
    }

    #[test]
    fn unrelated_and_stricter_changes_apply() {
        assert_eq!(
            applied(&[OPEN], &[STAFF, OTHER, &hook("subscribe:a")]),
            "channels.a channels.c"
        );
        let by_claim = STAFF.replace("require.role", "params.id.claim");
        assert_eq!(
            applied(&[OPEN], &[&by_claim, &hook("connect")]),
            "channels.a"
        );
        let all = hook("subscribe:*");
        assert_eq!(applied(&[OPEN, &all], &[OPEN, OTHER, &all]), "channels.c");
        assert_eq!(
            applied(&[OPEN, OTHER, &hook("subscribe:c")], &[OPEN]),
            "channels.c"
        );
    }
}
