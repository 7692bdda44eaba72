//! What a subscription is answered with: documents of the application's MongoDB, as they are once
//! the rooms are joined.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::value::RawValue;
use tidings_storage::mongo::{FieldValue, FindError, FindQuery, Mongo, MongoError};

use super::params::{EventError, Subscription};
use crate::config::{Channel, Condition, Snapshot, Stored, USER_VARIABLE};
use crate::locks::lock;

/// What health calls the reading of a snapshot.
const SNAPSHOT_OPERATION: &str = "read a snapshot";

/// What health calls the reading of a user's own list.
const STORED_LIST_OPERATION: &str = "read a list of subscriptions";

/// What MongoDB answers who lacks a right.
const UNAUTHORIZED_CODE: i32 = 13;

/// Documents of such lists that one user may have, and bytes that they may take.
const MAX_LIST_DOCUMENTS: u32 = 100;
const MAX_LIST_BYTES: usize = 256 << 10;

/// Reads of one subscription at once.
const MAX_CONCURRENT_READS: usize = 8;

/// Where snapshots come from; a cheap handle.
#[derive(Clone)]
pub struct SnapshotReader {
    mongo: Mongo,
    /// Bytes of all snapshots in one answer.
    max_bytes: usize,
    /// Collections of which it was said that they may not be read.
    denied_collections: Arc<Mutex<HashSet<String>>>,
}

/// The reads that one subscription takes.
pub(super) struct SnapshotQueries {
    reader: SnapshotReader,
    /// What the client called each subscription, and what is to be read for it.
    finds: Vec<(String, FindQuery)>,
    single: bool,
    /// Whether the subscriptions have names: then each has a snapshot of its own.
    is_keyed: bool,
}

/// The member of the answer that has the snapshot, and its value.
pub(super) type SnapshotField = (&'static str, Box<RawValue>);

impl SnapshotReader {
    /// Snapshots from a database, for clients of which as many bytes as `outbox` may wait.
    pub fn new(mongo: Mongo, outbox: usize) -> Self {
        // Behind the answer come the events that were held back for it.
        let max_bytes = outbox / 2;
        Self {
            mongo,
            max_bytes,
            denied_collections: Arc::default(),
        }
    }

    /// Says why a collection was not read: loudly, once, if whoever looks after it must do something.
    fn log_read_error(&self, collection: &str, error: &MongoError) {
        let is_new = error.code() == Some(UNAUTHORIZED_CODE)
            && lock(&self.denied_collections).insert(collection.to_owned());
        match is_new {
            true => tracing::warn!(
                collection,
                %error,
                "the user in mongodb.uri may not read this collection: it needs the right to find"
            ),
            false => tracing::debug!(collection, %error, "not read"),
        }
    }

    /// The values in a user's own list. Does not need what it is called on any more.
    pub(super) fn read_stored_values(
        &self,
        stored: &Stored,
        user: &str,
    ) -> impl Future<Output = Result<Vec<String>, EventError>> + Send + use<> {
        let (snapshots, field) = (self.clone(), stored.field.clone());
        let find = FindQuery {
            collection: stored.collection.clone(),
            filter: filter(&stored.filter, user, &BTreeMap::new()),
            fields: vec![stored.field.clone()],
            sort: vec![("_id".to_owned(), false)],
            limit: MAX_LIST_DOCUMENTS,
            max_bytes: MAX_LIST_BYTES,
        };
        async move {
            let read = snapshots
                .mongo
                .find_strings(STORED_LIST_OPERATION, &find, &field)
                .await;
            read.map_err(|error| match error {
                FindError::Mongo(error) => {
                    snapshots.log_read_error(&find.collection, &error);
                    EventError::new("unavailable", "the list cannot be read now; try again")
                }
                FindError::TooLarge(_) => EventError::new("too_large", "the list is too large"),
            })
        }
    }

    /// What is to be read for subscriptions to a channel; nothing if it has no snapshot.
    pub(super) fn prepare_queries(
        &self,
        channel: &Channel,
        user: &str,
        subscriptions: &[Subscription],
    ) -> Option<SnapshotQueries> {
        let snapshot = channel.snapshot.as_ref()?;
        let finds = subscriptions.iter().map(|subscriptions| {
            let find = find(snapshot, user, &subscriptions.variables, self.max_bytes);
            (subscriptions.value.clone(), find)
        });
        Some(SnapshotQueries {
            reader: self.clone(),
            finds: finds.collect(),
            single: snapshot.single,
            is_keyed: !channel.params.is_empty(),
        })
    }
}

impl SnapshotQueries {
    /// Leaves out the subscriptions that were not granted.
    pub(super) fn retain_granted(&mut self, granted: &[String]) {
        self.finds.retain(|(value, _)| granted.contains(value));
    }

    /// Reads all of it, or says why the subscription cannot be.
    pub(super) async fn execute(self) -> Result<SnapshotField, EventError> {
        let reader = &self.reader;
        let (mongo, single) = (&reader.mongo, self.single);
        let read = async |(value, find): (String, FindQuery)| {
            let documents = mongo.find(SNAPSHOT_OPERATION, &find).await;
            let documents = documents.map_err(|error| to_event_error(reader, &find, &error))?;
            Ok::<_, EventError>((value, documents_to_json(documents, single)))
        };
        let all = stream::iter(self.finds)
            .map(read)
            .buffered(MAX_CONCURRENT_READS)
            .try_collect::<Vec<_>>();
        // Each read has its deadline; this is for many of them.
        let deadline: Duration = mongo.timeout() * 2;
        let all = tokio::time::timeout(deadline, all)
            .await
            .map_err(|_| unavailable())??;
        if all.iter().map(|(_, text)| text.len()).sum::<usize>() > reader.max_bytes {
            return Err(too_large());
        }
        Ok(match self.is_keyed {
            true => ("snapshots", to_json_object(&all)),
            false => {
                let text = all.into_iter().next().map(|(_, text)| text);
                ("snapshot", raw(text.unwrap_or_else(|| "null".to_owned())))
            }
        })
    }
}

fn find(
    snapshot: &Snapshot,
    user: &str,
    variables: &BTreeMap<String, String>,
    max_bytes: usize,
) -> FindQuery {
    let sort = snapshot.sort.iter();
    FindQuery {
        collection: snapshot.collection.clone(),
        filter: filter(&snapshot.filter, user, variables),
        fields: snapshot.fields.clone(),
        sort: sort
            .map(|order| (order.field.clone(), order.descending))
            .collect(),
        limit: match snapshot.single {
            true => 1,
            false => u32::try_from(snapshot.limit).unwrap_or(u32::MAX),
        },
        max_bytes,
    }
}

/// Conditions with the values that their variables stand for.
fn filter(
    conditions: &[Condition],
    user: &str,
    variables: &BTreeMap<String, String>,
) -> Vec<(String, FieldValue)> {
    let value = |variable: &str| match variable {
        USER_VARIABLE => user.to_owned(),
        _ => variables.get(variable).cloned().unwrap_or_default(),
    };
    conditions.iter().map(|it| it.expand(value)).collect()
}

/// Documents as the client gets them.
fn documents_to_json(documents: Vec<String>, single: bool) -> String {
    match single {
        true => documents.into_iter().next().unwrap_or("null".to_owned()),
        false => format!("[{}]", documents.join(",")),
    }
}

fn to_json_object(all: &[(String, String)]) -> Box<RawValue> {
    let name = |name: &str| serde_json::to_string(name).expect("texts are JSON");
    let members: Vec<_> = all
        .iter()
        .map(|(value, text)| format!("{}:{text}", name(value)))
        .collect();
    raw(format!("{{{}}}", members.join(",")))
}

fn raw(text: String) -> Box<RawValue> {
    RawValue::from_string(text).expect("it is put together from JSON")
}

fn to_event_error(snapshots: &SnapshotReader, find: &FindQuery, error: &FindError) -> EventError {
    match error {
        FindError::Mongo(error) => {
            snapshots.log_read_error(&find.collection, error);
            unavailable()
        }
        FindError::TooLarge(_) => {
            tracing::error!(
                collection = find.collection,
                bytes = find.max_bytes,
                "a snapshot is larger than half of limits.outbox; its channel needs a lower \
                 snapshot.limit, or fewer snapshot.fields"
            );
            too_large()
        }
    }
}

fn unavailable() -> EventError {
    EventError::new("unavailable", "the snapshot cannot be read now; try again")
}

fn too_large() -> EventError {
    EventError::new("too_large", "the snapshot is too large to be sent")
}
