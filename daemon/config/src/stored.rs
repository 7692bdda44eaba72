//! Settings of `[channels.NAME.stored]`: a per-user list of values in MongoDB, such as a watchlist.

use super::{
    FilterCondition, USER_TEMPLATE_VARIABLE, channels::Channel, keys::settings,
    problem::ProblemCollector, value_type,
};

settings! {
    /// Location in MongoDB of the values that a user subscribes to.
    StoredList {
        /// Collection that contains the lists.
        collection: String = String::new(), COLLECTION_NAME_TYPE;
        /// Conditions that select the user's documents; {user} is the user's id.
        filter: Vec<FilterCondition> = vec![FilterCondition::parse("userId={user}").expect("the default filter is valid")], FILTER_CONDITION_LIST_TYPE;
        /// Whether all users have the same list. Otherwise the filter must use {user}.
        shared: bool = false, BOOLEAN_TYPE;
        /// Field that holds the values: a string, a list of strings, or a field of each item in a
        /// list.
        field: String = String::new(), DOCUMENT_FIELD_TYPE;
        /// Whether clients are subscribed to these values when they connect. Otherwise that happens
        /// when they send `subscribe:NAME` without values.
        at_connect: bool = false, BOOLEAN_TYPE;
    }
}

impl StoredList {
    /// Validates the settings against the variables of the channel's rooms.
    pub(super) fn validate(&self, name: &str, draft: &Channel, problems: &mut ProblemCollector) {
        let table = format!("channels.{name}.stored");
        for (key, value, allowed) in [
            (
                "collection",
                &self.collection,
                value_type::COLLECTION_NAME_TYPE.allowed_values,
            ),
            (
                "field",
                &self.field,
                value_type::DOCUMENT_FIELD_TYPE.allowed_values,
            ),
        ] {
            if value.is_empty() {
                let message = format!("must be {allowed}");
                problems.add_conflict(&format!("{table}.{key}"), "\"\"", &[], message);
            }
        }
        if draft.client_supplied_variables().len() != 1 {
            let message =
                "requires the channel's rooms to have exactly one client-supplied variable";
            let rooms = format!("channels.{name}.rooms");
            problems.add_conflict(&table, "{…}", &[&rooms], message);
        }
        let others = |condition: &&FilterCondition| {
            condition.variables().any(|it| it != USER_TEMPLATE_VARIABLE)
        };
        if let Some(condition) = self.filter.iter().find(others) {
            let message = "may only use the variable {user}, because no other value is known when the list \
                 is read";
            let value = format!("{:?}", condition.to_string());
            problems.add_conflict(&format!("{table}.filter"), value, &[], message);
        }
    }
}
