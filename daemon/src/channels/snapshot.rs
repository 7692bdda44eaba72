//! Reads a subscription's initial data from the application's MongoDB, after its rooms are joined.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde_json::value::RawValue;
use tidings_config::{Channel, FilterCondition, SnapshotQuery, StoredList, USER_TEMPLATE_VARIABLE};
use tidings_mongo::{FieldValue, FindError, FindQuery, Mongo, MongoError};

use super::params::{EventError, Subscription};

/// Name of a snapshot query in health reports.
const SNAPSHOT_QUERY_LABEL: &str = "read a snapshot";

/// Name of a stored list query in health reports.
const SUBSCRIPTION_LIST_QUERY_LABEL: &str = "read a list of subscriptions";

/// MongoDB's error code for a missing privilege.
const MONGO_UNAUTHORIZED_CODE: i32 = 13;

/// Maximum number of MongoDB documents read for one user's stored subscription list.
const MAX_SUBSCRIPTION_LIST_DOCUMENTS: u32 = 100;
const MAX_SUBSCRIPTION_LIST_BYTES: usize = 256 << 10;

/// Maximum concurrent queries for one subscription request.
const MAX_CONCURRENT_READS: usize = 8;

/// Reads snapshots and stored lists from MongoDB. Cheap to clone.
#[derive(Clone)]
pub struct SnapshotReader {
    mongo: Mongo,
    /// Maximum total size of the snapshots in one reply.
    max_bytes: usize,
    /// Collections for which a permission error has already been logged.
    collections_logged_as_denied: Arc<Mutex<HashSet<String>>>,
}

/// The prepared queries of one subscription request.
pub(super) struct SnapshotQueries {
    reader: SnapshotReader,
    /// Each subscribed value with its query.
    queries_by_subscription: Vec<(String, FindQuery)>,
    is_single_document: bool,
    /// Whether the channel has variables, in which case the reply has one snapshot per value.
    is_keyed_by_subscription: bool,
}

/// Name and value of the reply field that holds the snapshot.
pub(super) type SnapshotReplyField = (&'static str, Box<RawValue>);

impl SnapshotReader {
    /// Creates a reader for clients whose send buffers hold `outbox` bytes.
    pub fn new(mongo: Mongo, outbox: usize) -> Self {
        // Leave space for the events that are buffered during the read and sent after the reply.
        let max_bytes = outbox / 2;
        Self {
            mongo,
            max_bytes,
            collections_logged_as_denied: Arc::default(),
        }
    }

    /// Logs a failed read. The first permission error per collection is a warning, since an
    /// operator must fix it.
    fn log_read_error(&self, collection: &str, error: &MongoError) {
        let is_new = error.code() == Some(MONGO_UNAUTHORIZED_CODE)
            && self
                .collections_logged_as_denied
                .lock()
                .insert(collection.to_owned());
        match is_new {
            true => tracing::warn!(
                collection,
                %error,
                "the user in mongodb.uri may not read this collection; grant it the find privilege"
            ),
            false => tracing::debug!(collection, %error, "failed to read the collection"),
        }
    }

    /// Reads the values in a user's stored list. The returned future does not borrow `self`.
    pub(super) fn read_saved_subscription_list(
        &self,
        stored: &StoredList,
        user: &str,
    ) -> impl Future<Output = Result<Vec<String>, EventError>> + Send + use<> {
        let (snapshots, field) = (self.clone(), stored.field.clone());
        let find = FindQuery {
            collection: stored.collection.clone(),
            filter: substitute_filter_variables(&stored.filter, user, &BTreeMap::new()),
            projected_fields: vec![stored.field.clone()],
            sort: vec![("_id".to_owned(), false)],
            limit: MAX_SUBSCRIPTION_LIST_DOCUMENTS,
            max_result_bytes: MAX_SUBSCRIPTION_LIST_BYTES,
        };
        async move {
            let read = snapshots
                .mongo
                .find_distinct_strings(SUBSCRIPTION_LIST_QUERY_LABEL, &find, &field)
                .await;
            read.map_err(|error| match error {
                FindError::Mongo(error) => {
                    snapshots.log_read_error(&find.collection, &error);
                    EventError::new("unavailable", "the list cannot be read now; try again")
                }
                FindError::ResultTooLarge(_) => {
                    EventError::new("too_large", "the list is too large")
                }
            })
        }
    }

    /// Prepares the snapshot queries for `subscriptions`. Returns `None` if the channel has no
    /// snapshot.
    pub(super) fn prepare_queries(
        &self,
        channel: &Channel,
        user: &str,
        subscriptions: &[Subscription],
    ) -> Option<SnapshotQueries> {
        let snapshot = channel.snapshot.as_ref()?;
        let finds = subscriptions.iter().map(|subscriptions| {
            let find = build_find_query(
                snapshot,
                user,
                &channel
                    .params
                    .keys()
                    .cloned()
                    .zip(subscriptions.variable_values.clone())
                    .collect(),
                self.max_bytes,
            );
            (subscriptions.client_facing_id.clone(), find)
        });
        Some(SnapshotQueries {
            reader: self.clone(),
            queries_by_subscription: finds.collect(),
            is_single_document: snapshot.single,
            is_keyed_by_subscription: !channel.params.is_empty(),
        })
    }
}

impl SnapshotQueries {
    /// Runs all queries and combines their results.
    pub(super) async fn execute(self) -> Result<SnapshotReplyField, EventError> {
        let reader = &self.reader;
        let (mongo, single) = (&reader.mongo, self.is_single_document);
        let read = async |(value, find): (String, FindQuery)| {
            let documents = mongo.find(SNAPSHOT_QUERY_LABEL, &find).await;
            let documents = documents.map_err(|error| to_event_error(reader, &find, &error))?;
            Ok::<_, EventError>((value, documents_to_json(documents, single)))
        };
        let all = stream::iter(self.queries_by_subscription)
            .map(read)
            .buffered(MAX_CONCURRENT_READS)
            .try_collect::<Vec<_>>();
        // Each query has its own timeout; this one bounds the total.
        let all = tokio::time::timeout(mongo.timeout_with_queue(), all)
            .await
            .map_err(|_| snapshot_unavailable_error())??;
        if all.iter().map(|(_, text)| text.len()).sum::<usize>() > reader.max_bytes {
            return Err(snapshot_too_large_error());
        }
        Ok(match self.is_keyed_by_subscription {
            true => ("snapshots", to_json_object(&all)),
            false => {
                let text = all.into_iter().next().map(|(_, text)| text);
                (
                    "snapshot",
                    into_raw_json(text.unwrap_or_else(|| "null".to_owned())),
                )
            }
        })
    }
}

fn build_find_query(
    snapshot: &SnapshotQuery,
    user: &str,
    variables: &BTreeMap<String, String>,
    max_result_bytes: usize,
) -> FindQuery {
    let sort = snapshot.sort.iter();
    FindQuery {
        collection: snapshot.collection.clone(),
        filter: substitute_filter_variables(&snapshot.filter, user, variables),
        projected_fields: snapshot.fields.clone(),
        sort: sort
            .map(|order| (order.field.clone(), order.is_descending))
            .collect(),
        limit: match snapshot.single {
            true => 1,
            false => u32::try_from(snapshot.limit).unwrap_or(u32::MAX),
        },
        max_result_bytes,
    }
}

/// Substitutes the variables in `conditions`.
fn substitute_filter_variables(
    conditions: &[FilterCondition],
    user: &str,
    variables: &BTreeMap<String, String>,
) -> Vec<(String, FieldValue)> {
    let value = |variable: &str| match variable {
        USER_TEMPLATE_VARIABLE => user.to_owned(),
        _ => variables.get(variable).cloned().unwrap_or_default(),
    };
    conditions
        .iter()
        .map(|it| it.substitute_variables(value))
        .collect()
}

/// Formats documents as a JSON array, or as one document or `null` if `single`.
fn documents_to_json(documents: Vec<String>, single: bool) -> String {
    match single {
        true => documents.into_iter().next().unwrap_or("null".to_owned()),
        false => format!("[{}]", documents.join(",")),
    }
}

fn to_json_object(all: &[(String, String)]) -> Box<RawValue> {
    let name = |name: &str| serde_json::to_string(name).expect("strings serialize to JSON");
    let members: Vec<_> = all
        .iter()
        .map(|(value, text)| format!("{}:{text}", name(value)))
        .collect();
    into_raw_json(format!("{{{}}}", members.join(",")))
}

fn into_raw_json(text: String) -> Box<RawValue> {
    RawValue::from_string(text).expect("the concatenated parts are valid JSON")
}

fn to_event_error(snapshots: &SnapshotReader, find: &FindQuery, error: &FindError) -> EventError {
    match error {
        FindError::Mongo(error) => {
            snapshots.log_read_error(&find.collection, error);
            snapshot_unavailable_error()
        }
        FindError::ResultTooLarge(_) => {
            tidings_common::warn_throttled!(
                collection = find.collection,
                "a snapshot is larger than half of limits.outbox; its channel needs a lower \
                 snapshot.limit, or fewer snapshot.fields"
            );
            snapshot_too_large_error()
        }
    }
}

fn snapshot_unavailable_error() -> EventError {
    EventError::new("unavailable", "the snapshot cannot be read now; try again")
}

fn snapshot_too_large_error() -> EventError {
    EventError::new("too_large", "the snapshot is too large to be sent")
}
