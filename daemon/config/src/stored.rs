//! `[channels.NAME.stored]`: a user's own list of values, such as a watchlist, in an application's
//! MongoDB.

use super::channels::ChannelBuilder;
use super::keys::settings;
use super::problem::Problems;
use super::value_type;
use super::{Condition, USER_VARIABLE};

settings! {
    /// Where a user's own values stand.
    Stored {
        /// The collection in which the lists are.
        collection: String = String::new(), REQUIRED_COLLECTION;
        /// Which documents are the user's, whom {user} stands for.
        filter: Vec<Condition> = vec![Condition::parse("userId={user}").expect("it is legal")], CONDITIONS;
        /// Where the values stand in a document: a text, a list of texts, or the field of each item of a list.
        field: String = String::new(), FIELD;
        /// Whether clients are subscribed to them as they connect; else they are when they send `subscribe:NAME`
        /// without values.
        at_connect: bool = false, BOOLEAN;
    }
}

impl Stored {
    /// Reports what cannot be, given the rooms of its channel.
    pub(super) fn check(&self, name: &str, draft: &ChannelBuilder, problems: &mut Problems) {
        let table = format!("channels.{name}.stored");
        for (key, value, allowed) in [
            (
                "collection",
                &self.collection,
                value_type::REQUIRED_COLLECTION.allowed,
            ),
            ("field", &self.field, value_type::FIELD.allowed),
        ] {
            if value.is_empty() {
                let message = format!("must be {allowed}");
                problems.add_conflict(&format!("{table}.{key}"), "\"\"", &[], message);
            }
        }
        if draft.client_variables().len() != 1 {
            let message =
                "needs rooms with one variable that clients supply, which the values are of";
            let rooms = format!("channels.{name}.rooms");
            problems.add_conflict(&table, "{…}", &[&rooms], message);
        }
        let others = |condition: &&Condition| condition.variables().any(|it| it != USER_VARIABLE);
        if let Some(condition) = self.filter.iter().find(others) {
            let message = "has a variable that is not {user}: nobody has supplied it yet";
            let value = format!("{:?}", condition.to_string());
            problems.add_conflict(&format!("{table}.filter"), value, &[], message);
        }
    }
}
