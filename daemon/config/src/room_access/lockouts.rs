//! PURE: finds rooms that a channel offers, but that another one keeps its subscribers out of.

use std::collections::BTreeMap;

use super::{
    super::hooks::unsubscribe_event_warnings,
    sample::{ChannelTemplate, Sample},
};
use crate::{Config, RoomTemplate};

impl Config {
    /// Returns the warnings about channels and hooks that do less than their settings suggest.
    pub fn access_warnings(&self) -> Vec<String> {
        let user_id_rule = self.auth.user_id_rule();
        let mut warnings: Vec<_> = unsubscribe_event_warnings(self).collect();
        for own in self.channel_templates(&user_id_rule) {
            let samples = own.samples(&own.overlapping_patterns());
            let mut rooms_by_template = BTreeMap::new();
            for sample in &samples {
                if let Some(other) = find_lockout(&own, sample) {
                    rooms_by_template
                        .entry(other.to_string())
                        .or_insert(&sample.room);
                }
            }
            let ChannelTemplate { name, template, .. } = own;
            warnings.extend(rooms_by_template.into_iter().map(|(other, room)| {
                format!(
                    "channels.{name}: nobody can subscribe to \"{template}\" for a room such as \
                     {room:?} without access to \"{other}\", which it also fits; give one of them \
                     another prefix"
                )
            }));
        }
        warnings
    }
}

fn find_lockout<'a>(
    own: &'a ChannelTemplate<'_>,
    sample: &'a Sample<'_>,
) -> Option<&'a RoomTemplate> {
    let template = own.template;
    // A narrower pattern is a deliberate exception.
    let is_narrower = |other| template.includes(other) && !template.has_same_shape(other);
    own.refusing_template(sample)
        .filter(|other| *other != template && !is_narrower(other))
}
