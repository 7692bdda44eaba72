//! PURE: finds channels whose rooms are not protected as their settings suggest, by deciding on
//! sample subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use super::{super::hooks::unreachable_event_warnings, AccessRules, Applicant, Approval, Reading};
use crate::{Channel, Config, HookEvent, ParamRule, RoomTemplate};

/// Maximum number of subscriptions that are tried for one template.
const MAX_SAMPLES: usize = 256;

/// Length of a long sample value, as of a UUID. Lengths can decide who owns a room.
const LONG_VALUE_CHARS: usize = 36;

/// Events of the node that `client_events` accepts nevertheless, so that existing settings load.
const ROOM_EVENT_NAMES: [&str; 2] = ["rooms:lost", "rooms:leave"];

/// Another template, and the problem with it.
type Conflict = (String, String);

/// One template of a channel, which is checked against the other patterns of its namespace.
struct TemplateCheck<'a> {
    rules: AccessRules<'a>,
    name: &'a str,
    channel: &'a Channel,
    template: &'a RoomTemplate,
}

/// A subscription whose values have no separators, by a user who has just the claims for it.
struct Sample<'a> {
    room: String,
    user: String,
    claims: Vec<(&'a str, String)>,
}

impl Config {
    /// Returns the warnings about who can get into rooms, each with its remedy.
    pub fn access_warnings(&self) -> Vec<String> {
        let user_id_rule = &self.auth.user_id_rule();
        let mut warnings: Vec<_> = unreachable_event_warnings(self).collect();
        for (name, channel) in &self.channels {
            let rules = AccessRules {
                namespace: &channel.namespace,
                channels: &self.channels,
                hooks: &self.hooks,
                user_id_rule,
            };
            for event in &channel.client_events {
                if ROOM_EVENT_NAMES.contains(&event.as_str()) {
                    warnings.push(format!(
                        "channels.{name}: client_events contains {event:?}, which the node uses \
                         itself; choose another name"
                    ));
                }
            }
            for template in &channel.rooms {
                let problems = TemplateCheck {
                    rules,
                    name,
                    channel,
                    template,
                }
                .problems();
                warnings.extend(problems.map(|it| format!("channels.{name}: {it}")));
            }
        }
        warnings
    }
}

impl<'a> TemplateCheck<'a> {
    fn problems(&self) -> impl Iterator<Item = String> + use<> {
        let samples = self.samples();
        let first = &samples[0];
        let mut conflicts = BTreeMap::new();
        for sample in &samples {
            for (other, problem) in self
                .find_lockout(sample)
                .into_iter()
                .chain(self.find_intrusions(sample))
            {
                conflicts.entry(other).or_insert(problem);
            }
        }
        let other_user = || {
            self.find_shadowed_user(first)
                .or_else(|| self.find_other_user(first))
        };
        let others = [
            self.refusing_template(first)
                .is_none()
                .then(other_user)
                .flatten(),
            self.find_bypass(first),
            self.find_mistaken_user_variable(),
            self.find_shared_presence(&samples),
        ];
        conflicts.into_values().chain(others.into_iter().flatten())
    }

    /// Returns combinations of short values, long values, and the fixed words of other patterns.
    fn samples(&self) -> Vec<Sample<'a>> {
        let others = self
            .rules
            .patterns()
            .map(|it| it.template)
            .filter(|it| *it != self.template && it.overlaps(self.template));
        let text: String = others.map(|it| it.expand(|_| " ") + " ").collect();
        let words: BTreeSet<_> = text
            .split(|c: char| !c.is_alphanumeric())
            .filter(|it| !it.is_empty())
            .collect();
        let mut combinations = vec![Vec::new()];
        for variable in self.template.variables() {
            let param = self.channel.params.get(variable);
            let rule = param.unwrap_or(self.rules.user_id_rule);
            let short = sample_value(rule, param.is_some().into());
            let mut values = vec![
                short.clone(),
                short.repeat(rule.max_len.min(LONG_VALUE_CHARS)),
            ];
            if param.is_some_and(|it| it.claim.is_none()) {
                values.extend(words.iter().filter_map(|it| rule.normalize_if_valid(it)));
            }
            let longer = combinations.iter().flat_map(|start| {
                values
                    .iter()
                    .map(move |value| [&start[..], &[(variable, value.clone())]].concat())
            });
            combinations = longer.take(MAX_SAMPLES).collect();
        }
        combinations.iter().map(|it| self.to_sample(it)).collect()
    }

    fn to_sample(&self, values: &[(&str, String)]) -> Sample<'a> {
        let required = self.channel.require.0.iter();
        let mut in_order = values.iter().map(|(_, value)| value.as_str());
        let mut sample = Sample {
            room: self
                .template
                .expand(|_| in_order.next().unwrap_or_default()),
            user: sample_value(self.rules.user_id_rule, 0),
            claims: required
                .filter_map(|(name, it)| Some((name.as_str(), it.first()?.clone())))
                .collect(),
        };
        for (variable, value) in values {
            match self.channel.params.get(*variable) {
                Some(rule) => sample
                    .claims
                    .extend(rule.claim.as_deref().map(|it| (it, value.clone()))),
                None => sample.user.clone_from(value),
            }
        }
        sample
    }

    fn with_applicant<T>(&self, sample: &Sample<'_>, decide: impl FnOnce(Applicant<'_>) -> T) -> T {
        decide(Applicant {
            user: (!self.channel.guests).then_some(&*sample.user),
            has_claim: &|name, value| sample.claims.iter().any(|it| it.0 == name && it.1 == value),
        })
    }

    /// Returns the template that refuses a subscription which its own channel allows.
    fn refusing_template<'s>(&'s self, sample: &'s Sample<'_>) -> Option<&'s RoomTemplate> {
        let (rules, approval): (AccessRules<'s>, _) =
            (self.rules, Approval::Request(self.name, self.template));
        self.with_applicant(sample, |it| {
            rules
                .decide(rules.patterns(), it, approval, &sample.room)
                .err()
        })
    }

    fn find_lockout(&self, sample: &Sample<'_>) -> Option<Conflict> {
        let (template, room) = (self.template, &sample.room);
        let other = self.refusing_template(sample)?;
        // A narrower pattern is a deliberate exception.
        if other == template || template.includes(other) && !template.has_same_shape(other) {
            return None;
        }
        let alternative = match other.is_per_user() {
            true => ", or exclude its separator from auth.user_id_chars",
            false if !room.contains(':') => ", or separate their parts with colons",
            false => "",
        };
        Some((
            other.to_string(),
            format!(
                "nobody can subscribe to \"{template}\" for a room such as {room:?} without access to \
             \"{other}\", which it also fits; give one of them another prefix{alternative}"
            ),
        ))
    }

    fn find_shadowed_user(&self, sample: &Sample<'_>) -> Option<String> {
        let template = self.template;
        let id = sample
            .room
            .strip_prefix("user:")
            .filter(|id| self.rules.user_id_rule.allows(id))?;
        template.client_supplied_variables().next()?;
        Some(format!(
            "\"{template}\" takes the own room of a user with an id such as {id:?}, who cannot \
             connect; rename it, or exclude its separator from auth.user_id_chars"
        ))
    }

    /// Finds an open channel for the rooms of one that is restricted, and has no rights of its own.
    fn find_bypass(&self, sample: &Sample<'_>) -> Option<String> {
        let Self {
            rules,
            name,
            channel,
            template,
        } = *self;
        let has_hook = |event| {
            rules
                .hooks
                .iter()
                .any(|it| it.namespace == rules.namespace && it.matches_event(event))
        };
        let has_own_data =
            channel.history || channel.snapshot.is_some() || has_hook(HookEvent::Snapshot(name));
        let guard = match sample.claims.is_empty() {
            _ if !channel.client_events.is_empty() => return None,
            false => "claims",
            true if has_hook(HookEvent::Subscribe(name)) && !has_own_data => "hook",
            true => return None,
        };
        let (anybody, approval) = (
            Applicant {
                user: Some(&sample.user),
                has_claim: &|_, _| false,
            },
            Approval::Channels(&[]),
        );
        let other = rules
            .channels
            .keys()
            .find(|it| rules.lends_rights(it, anybody, approval, &sample.room))?;
        rules.permits(anybody, approval, &sample.room).then(|| {
            format!(
                "another channel admits users to \"{template}\" without its {guard}; restrict \
             channels.{other} too, or give it other rooms"
            )
        })
    }

    /// Finds a variable that is named like the user's id, but that nothing restricts.
    fn find_mistaken_user_variable(&self) -> Option<String> {
        let template = self.template;
        let variable = free_variables(self.channel, template)
            .find(|it| matches!(&*it.to_ascii_lowercase(), "userid" | "user_id" | "uid"))?;
        (!template.is_per_user() && self.channel.require.is_empty()).then(|| {
            format!(
                "users can join each other's \"{template}\", because the client chooses \
             {{{variable}}}; write {{user}} for the logged-in user"
            )
        })
    }

    fn find_other_user(&self, Sample { room, user, .. }: &Sample<'_>) -> Option<String> {
        let template = self.template;
        template
            .client_supplied_variables()
            .next()
            .filter(|_| template.is_per_user())?;
        self.rules.patterns().find_map(|pattern| {
            let other = pattern.template;
            let splits = other.split_values(room)?.into_iter();
            let owner = splits
                .filter_map(|it| Reading::new(pattern, &it, self.rules.user_id_rule)?.user)
                .find(|it| it != user)?;
            Some(format!(
                "\"{template}\" lets the user {user:?} join {room:?}, which is also a room of the \
                 user {owner:?} in \"{other}\"; rename it, or exclude its separator from \
                 auth.user_id_chars"
            ))
        })
    }

    /// Finds the patterns that would refuse a room which a client can choose through this one.
    fn find_intrusions(&self, sample: &Sample<'_>) -> Vec<Conflict> {
        let (rules, template, room) = (self.rules, self.template, &*sample.room);
        if free_variables(self.channel, template).next().is_none()
            || self.refusing_template(sample).is_some()
        {
            return Vec::new();
        }
        // A hook is told the room, whichever channel names it.
        let approval = if rules.is_guarded(self.name) {
            Approval::All
        } else {
            Approval::Channels(&[])
        };
        let readings: Vec<_> = rules
            .patterns()
            .filter_map(|it| rules.read(it, room).ok()?)
            .collect();
        let conflicts = readings.iter().filter_map(|reading| {
            let (other, (name, channel)) = (reading.pattern.template, reading.pattern.channel?);
            let mut alike = readings
                .iter()
                .filter(|it| it.pattern.template.has_same_shape(other));
            if self.with_applicant(sample, |applicant| {
                alike.any(|it| rules.admits(it, applicant, approval))
            }) || !reading
                .ids()
                .flat_map(str::chars)
                .all(char::is_alphanumeric)
            {
                return None;
            }
            let variable = free_variables(channel, other).last()?;
            Some((
                other.to_string(),
                format!(
                    "\"{template}\" admits clients to {room:?}, which also fits the restricted \
                 \"{other}\"; give one of them another prefix, or exclude the separator from \
                 channels.{name}.params.{variable}.chars"
                ),
            ))
        });
        conflicts.collect()
    }

    /// Finds a channel whose presence the members of this one get, though it does not say so.
    fn find_shared_presence(&self, samples: &[Sample<'_>]) -> Option<String> {
        let (template, own) = (self.template, self.channel);
        self.rules.patterns().find_map(|pattern| {
            let (other, (name, channel)) = (
                pattern.template,
                pattern.channel.filter(|(_, it)| it.presence)?,
            );
            let shows_more = channel
                .presence_claims
                .iter()
                .any(|it| !own.presence_claims.contains(it));
            let is_outsider = |sample: &Sample<'_>| {
                !self.with_applicant(sample, |it| {
                    self.rules
                        .lends_rights(name, it, Approval::Channels(&[]), &sample.room)
                })
            };
            let is_shown = |sample: &Sample<'_>| {
                other.matches(&sample.room)
                    && self.refusing_template(sample).is_none()
                    && (shows_more && other.includes(template)
                        || !own.presence && is_outsider(sample))
            };
            samples.iter().any(is_shown).then(|| format!(
                "members of \"{template}\" get the presence and presence_claims of channels.{name} \
                 (\"{other}\"); give the two channels separate rooms, or the same presence settings"
            ))
        })
    }
}

/// Returns the variables whose values a client chooses freely.
fn free_variables<'a>(
    channel: &Channel,
    template: &'a RoomTemplate,
) -> impl Iterator<Item = &'a str> {
    template.variables().filter(|name| {
        channel
            .params
            .get(*name)
            .is_some_and(|rule| rule.claim.is_none())
    })
}

/// Returns the `nth` letter or digit that `rule` allows.
fn sample_value(rule: &ParamRule, nth: usize) -> String {
    let candidates = ('1'..='9')
        .chain('a'..='z')
        .chain('A'..='Z')
        .map(String::from);
    let mut allowed = candidates.filter(|value| rule.allows(value));
    allowed.nth(nth).unwrap_or_default()
}
