//! PURE: rejects channels whose rooms are not protected as their settings suggest, by deciding on
//! sample subscriptions.

use std::collections::BTreeMap;

use super::{
    Approval, Pattern,
    owners::find_other_owners,
    sample::{ChannelTemplate, Sample},
};
use crate::{Config, HookEvent, RoomTemplate, problem::ProblemCollector};

/// Reports each template through which a client could get events that are not meant for it.
pub(crate) fn check_leaks(config: &Config, problems: &mut ProblemCollector) {
    let user_id_rule = config.auth.user_id_rule();
    for own in config.channel_templates(&user_id_rule) {
        let key = format!("channels.{}.rooms", own.name);
        let value = format!("\"{}\"", own.template);
        let others = ["auth.user_id_chars", "hooks.events", "hooks.namespace"];
        if problems.has_problem_with_value(&key, &value) {
            continue;
        }
        for leak in own.find_leaks() {
            problems.add_conflict(&key, value.clone(), &others, leak);
        }
    }
}

impl<'a> ChannelTemplate<'a> {
    fn find_leaks(&self) -> Vec<String> {
        let overlapping = self.overlapping_patterns();
        let samples = self.samples(&overlapping);
        // One problem for each other template is enough.
        let mut conflicts = BTreeMap::new();
        for sample in &samples {
            let variants = self.samples_with_separators(sample);
            let owners = std::iter::once(sample)
                .chain(&variants)
                .flat_map(|it| find_other_owners(self, &overlapping, it));
            for (other, problem) in owners.chain(self.find_intrusions(&overlapping, sample)) {
                conflicts.entry(other.to_string()).or_insert(problem);
            }
        }
        let others = [
            self.find_bypass(&overlapping, &samples[0]),
            self.find_shared_presence(&overlapping, &samples),
        ];
        conflicts
            .into_values()
            .chain(others.into_iter().flatten())
            .collect()
    }

    /// Finds a channel that offers the rooms of this one with fewer conditions, although this one has
    /// no rights of its own that the conditions could be meant for.
    fn find_bypass(&self, overlapping: &[Pattern<'a>], sample: &Sample<'a>) -> Option<String> {
        let Self {
            rules,
            name,
            channel,
            ..
        } = *self;
        if !channel.client_events.is_empty() {
            return None;
        }
        let has_own_data = channel.history
            || channel.snapshot.is_some()
            || rules.has_hook(HookEvent::Snapshot(name));
        let mut outsiders = Vec::new();
        if !has_own_data && rules.has_hook(HookEvent::Subscribe(name)) {
            outsiders.push(("hook".to_owned(), sample.clone()));
        }
        for (missing, _) in &sample.claims {
            let mut outsider = sample.clone();
            // Own data justifies a further claim, but not rooms that need none at all.
            outsider
                .claims
                .retain(|(claim, _)| claim != missing && !has_own_data);
            outsiders.push((format!("claim {missing:?}"), outsider));
        }
        let approval = Approval::Channels(&[]);
        outsiders.into_iter().find_map(|(guard, outsider)| {
            let other = outsider.with_applicant(|applicant| {
                let mut names = overlapping.iter().filter_map(|it| Some(it.channel?.0));
                names
                    .find(|it| rules.lends_rights(it, applicant, approval, &sample.room))
                    .filter(|_| rules.permits(applicant, approval, &sample.room))
            })?;
            Some(format!(
                "another channel admits users to these rooms without the {guard}; restrict \
                 channels.{other} too, or give it other rooms"
            ))
        })
    }

    /// Finds the patterns that would refuse a room which a client can choose through this one.
    fn find_intrusions(
        &self,
        overlapping: &[Pattern<'a>],
        sample: &Sample<'_>,
    ) -> Vec<(&'a RoomTemplate, String)> {
        let (rules, room) = (self.rules, &*sample.room);
        let mut variables = self.template.variables();
        if !variables.any(|it| self.channel.is_free_variable(it))
            || self.refusing_template(sample).is_some()
        {
            return Vec::new();
        }
        // A hook is told the room, whichever channel names it.
        let approval = match rules.is_guarded(self.name) {
            true => Approval::All,
            false => Approval::Channels(&[]),
        };
        let read = |pattern: &Pattern<'a>| rules.read(*pattern, room).ok()?;
        let conflicts = overlapping.iter().filter_map(|pattern| {
            let (other, (name, channel)) = (pattern.template, pattern.channel?);
            let reading = read(pattern)?;
            let mut alike = overlapping
                .iter()
                .filter(|it| it.template.has_same_shape(other))
                .filter_map(read);
            let is_admitted = sample
                .with_applicant(|applicant| alike.any(|it| rules.admits(&it, applicant, approval)));
            // An id with a separator is a matter of who owns the room.
            let mut id_chars = reading.ids().flat_map(str::chars);
            if is_admitted || !id_chars.all(char::is_alphanumeric) {
                return None;
            }
            let variables = other.variables();
            let variable = variables.filter(|it| channel.is_free_variable(it)).last()?;
            let problem = format!(
                "admits clients to {room:?}, which also fits the restricted \"{other}\"; give one \
                 pattern another prefix, or exclude the separator from \
                 channels.{name}.params.{variable}.chars"
            );
            Some((other, problem))
        });
        conflicts.collect()
    }

    /// Finds a channel whose presence the members of this one get, though it does not say so.
    fn find_shared_presence(
        &self,
        overlapping: &[Pattern<'a>],
        samples: &[Sample<'_>],
    ) -> Option<String> {
        let (template, own) = (self.template, self.channel);
        overlapping.iter().find_map(|pattern| {
            let other = pattern.template;
            let (name, channel) = pattern.channel.filter(|(_, it)| it.presence)?;
            let mut claims = channel.presence_claims.iter();
            let shows_more = claims.any(|it| !own.presence_claims.contains(it))
                || channel.presence_state && !own.presence;
            let is_outsider = |sample: &Sample<'_>| {
                !sample.with_applicant(|it| {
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
            samples.iter().any(is_shown).then(|| {
                format!(
                    "its members get the presence and presence_claims of channels.{name} \
                     (\"{other}\"); give the two channels separate rooms, or the same presence \
                     settings"
                )
            })
        })
    }
}
