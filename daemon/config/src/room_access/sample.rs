//! PURE: sample subscriptions, on which the checks of the settings try the rules of access.

use std::collections::BTreeSet;

use super::{AccessRules, Applicant, Approval, Pattern, USER_ROOM};
use crate::{Channel, Config, ParamRule, RoomTemplate};

/// Maximum number of subscriptions that are tried for one template and one kind of character.
const MAX_SAMPLES: usize = 256;

/// Length of a long sample value, as of a UUID. Lengths can decide who owns a room.
const LONG_VALUE_CHARS: usize = 36;

/// One character of each common kind. Two rules often have only one kind in common.
const SAMPLE_CHARS: [char; 3] = ['a', '1', 'A'];

/// One template of a channel, with the rules of its namespace.
pub(super) struct ChannelTemplate<'a> {
    pub(super) rules: AccessRules<'a>,
    pub(super) name: &'a str,
    pub(super) channel: &'a Channel,
    pub(super) template: &'a RoomTemplate,
}

/// A subscription by a user who has just the claims for it.
#[derive(Clone)]
pub(super) struct Sample<'a> {
    pub(super) room: String,
    /// The values of the template's variables, in order.
    pub(super) values: Vec<String>,
    /// The user, or `None` in a channel for guests.
    pub(super) user: Option<String>,
    /// The values of the user's claims, each after the name of its claim.
    pub(super) claims: Vec<(&'a str, String)>,
}

impl Config {
    /// Returns the templates of all channels.
    pub(super) fn channel_templates<'a>(
        &'a self,
        user_id_rule: &'a ParamRule,
    ) -> impl Iterator<Item = ChannelTemplate<'a>> {
        self.channels.iter().flat_map(move |(name, channel)| {
            channel.rooms.iter().map(move |template| ChannelTemplate {
                rules: AccessRules {
                    namespace: &channel.namespace,
                    channels: &self.channels,
                    hooks: &self.hooks,
                    user_id_rule,
                },
                name,
                channel,
                template,
            })
        })
    }
}

impl<'a> ChannelTemplate<'a> {
    /// Returns the patterns that have a room in common with this one, which is among them.
    pub(super) fn overlapping_patterns(&self) -> Vec<Pattern<'a>> {
        let own_room = Pattern {
            template: &USER_ROOM,
            channel: None,
        };
        let patterns = self.rules.patterns().chain([own_room]);
        patterns
            .filter(|it| it.template.overlaps(self.template))
            .collect()
    }

    /// Returns subscriptions whose values have no separators: short ones, long ones, and the words
    /// of the `overlapping` patterns. The first has only short ones.
    pub(super) fn samples(&self, overlapping: &[Pattern<'_>]) -> Vec<Sample<'a>> {
        let others = overlapping.iter().map(|it| it.template);
        let words: BTreeSet<_> = others
            .filter(|it| *it != self.template)
            .flat_map(RoomTemplate::texts)
            .flat_map(|text| text.split(|c: char| !c.is_alphanumeric()))
            .collect();
        SAMPLE_CHARS
            .into_iter()
            .flat_map(|preferred| self.combine_values(preferred, &words))
            .map(|values| self.to_sample(values))
            .collect()
    }

    fn combine_values(&self, preferred: char, words: &BTreeSet<&str>) -> Vec<Vec<String>> {
        let mut combinations = vec![Vec::new()];
        for variable in self.template.variables() {
            let rule = self.rule_of(variable);
            let short = rule.sample_char(preferred).to_string();
            let long = short.repeat(rule.max_len.min(LONG_VALUE_CHARS));
            let mut values = vec![short, long];
            if self.channel.is_free_variable(variable) {
                values.extend(words.iter().filter_map(|it| rule.normalize_if_valid(it)));
            }
            let longer = combinations.iter().flat_map(|start| {
                values
                    .iter()
                    .map(move |value| [start, std::slice::from_ref(value)].concat())
            });
            combinations = longer.take(MAX_SAMPLES).collect();
        }
        combinations
    }

    /// Returns the variants of `sample` in which one value contains a text that stands between two
    /// variables. Colons are left out, because the manual tells operators to keep them out of ids.
    pub(super) fn samples_with_separators(&self, sample: &Sample<'_>) -> Vec<Sample<'a>> {
        let mut samples = Vec::new();
        for text in self.template.inner_texts().filter(|it| !it.contains(':')) {
            for (at, variable) in self.template.variables().enumerate() {
                let mut values = sample.values.clone();
                values[at] = [&values[at], text, &values[at]].concat();
                if self.rule_of(variable).allows(&values[at]) {
                    samples.push(self.to_sample(values));
                }
            }
        }
        samples
    }

    /// Returns the template that refuses a subscription which its own channel allows.
    pub(super) fn refusing_template<'s>(
        &'s self,
        sample: &'s Sample<'_>,
    ) -> Option<&'s RoomTemplate> {
        let rules: AccessRules<'s> = self.rules;
        let approval = Approval::Request(self.name, self.template);
        sample.with_applicant(|it| {
            rules
                .decide(rules.patterns(), it, approval, &sample.room)
                .err()
        })
    }

    fn rule_of(&self, variable: &str) -> &'a ParamRule {
        let param = self.channel.params.get(variable);
        param.unwrap_or(self.rules.user_id_rule)
    }

    fn to_sample(&self, values: Vec<String>) -> Sample<'a> {
        let required = self.channel.require.0.iter();
        let mut claims: Vec<_> = required
            .filter_map(|(name, it)| Some((name.as_str(), it.first()?.clone())))
            .collect();
        let mut user = self.rules.user_id_rule.sample_char('u').to_string();
        for (variable, value) in self.template.variables().zip(&values) {
            match self.channel.params.get(variable) {
                Some(rule) => claims.extend(rule.claim.as_deref().map(|it| (it, value.clone()))),
                None => user.clone_from(value),
            }
        }
        let mut in_order = values.iter().map(String::as_str);
        Sample {
            room: self
                .template
                .expand(|_| in_order.next().unwrap_or_default()),
            user: (!self.channel.guests).then_some(user),
            values,
            claims,
        }
    }
}

impl Sample<'_> {
    /// Calls `decide` with the subscriber.
    pub(super) fn with_applicant<T>(&self, decide: impl FnOnce(Applicant<'_>) -> T) -> T {
        decide(Applicant {
            user: self.user.as_deref(),
            has_claim: &|name, value| self.claims.iter().any(|it| it.0 == name && it.1 == value),
        })
    }
}
