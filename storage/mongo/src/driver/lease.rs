//! Reads and writes the lease documents of change streams. The leasing protocol is up to the
//! caller.

use mongodb::bson::{Document, doc};
use mongodb::change_stream::event::ResumeToken;
use mongodb::options::{ReturnDocument, WriteConcern};
use serde::{Deserialize, Serialize};

use super::{
    LEASES_COLLECTION, LeaseDocument, LeaseUpdate, Mongo, MongoFuture, primary_read_preference,
};

/// A position in a change stream, from which it can be resumed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResumePoint(pub(super) ResumeToken);

impl Mongo {
    /// Reads a stream's lease, creating it if it does not exist.
    pub fn read_lease<'a>(&'a self, stream: &'a str) -> MongoFuture<'a, LeaseDocument> {
        let operation = self.run_priority_operation("read a stream lease", move |database| async move {
            let rows = database.collection::<LeaseDocument>(LEASES_COLLECTION);
            let find = rows.find_one(doc! { "_id": stream });
            if let Some(row) = find.selection_criteria(primary_read_preference()).await? {
                return Ok(row);
            }
            let new = doc! {
                "fence": 0_i64, "beat": 0_i64, "holder": "", "free": true, "done": 0_i64, "lost": 0_i64,
            };
            let created = rows
                .find_one_and_update(doc! { "_id": stream }, doc! { "$setOnInsert": new })
                .upsert(true)
                .return_document(ReturnDocument::After)
                .write_concern(WriteConcern::majority());
            created.await?
                .ok_or_else(|| mongodb::error::Error::custom("an upsert returned no document"))
        });
        Box::pin(operation)
    }

    /// Claims a lease by compare-and-swap on its fencing token and renewal count. Returns `None` if
    /// either has changed.
    pub fn claim_lease<'a>(
        &'a self,
        stream: &'a str,
        (fence, renewals): (i64, i64),
        holder: &'a str,
    ) -> MongoFuture<'a, Option<LeaseDocument>> {
        let operation =
            self.run_priority_operation("claim a stream lease", move |database| async move {
                let rows = database.collection::<LeaseDocument>(LEASES_COLLECTION);
                let expected = doc! { "_id": stream, "fence": fence, "beat": renewals };
                let update = doc! {
                    "$inc": { "fence": 1_i64, "beat": 1_i64 },
                    "$set": { "holder": holder, "free": false },
                    "$currentDate": { "takenAt": true },
                };
                rows.find_one_and_update(expected, update)
                    .return_document(ReturnDocument::After)
                    .write_concern(WriteConcern::majority())
                    .await
            });
        Box::pin(operation)
    }

    /// Stores the position at which a new stream starts. Has no effect if the lease has a position.
    pub fn save_start_position<'a>(
        &'a self,
        stream: &'a str,
        start: &'a ResumePoint,
    ) -> MongoFuture<'a, ()> {
        let operation = self.run_priority_operation("start a stream", move |database| async move {
            let rows = database.collection::<Document>(LEASES_COLLECTION);
            let unstarted = doc! { "_id": stream, "token": { "$exists": false } };
            let token = mongodb::bson::serialize_to_bson(start)?;
            rows.update_one(unstarted, doc! { "$set": { "token": token } })
                .write_concern(WriteConcern::majority())
                .await?;
            Ok(())
        });
        Box::pin(operation)
    }

    /// Renews or releases a lease. Returns `false` if another node has claimed it since.
    pub fn renew_lease<'a>(
        &'a self,
        stream: &'a str,
        renewal: LeaseUpdate,
    ) -> MongoFuture<'a, bool> {
        let operation = self.run_priority_operation("renew a stream lease", move |database| async move {
            let rows = database.collection::<Document>(LEASES_COLLECTION);
            let own =
                doc! { "_id": stream, "fence": renewal.fencing_token, "done": { "$lte": renewal.processed_change_count } };
            let mut set = doc! { "done": renewal.processed_change_count, "free": renewal.should_release };
            if let Some(token) = &renewal.resume_point {
                set.insert("token", mongodb::bson::serialize_to_bson(token)?);
            }
            let mut now = doc! { "at": true };
            if renewal.new_history_loss_count > 0 {
                now.insert("lostAt", true);
            }
            let change = doc! {
                "$inc": { "beat": 1_i64, "lost": renewal.new_history_loss_count },
                "$set": set,
                "$currentDate": now,
            };
            let written = rows
                .update_one(own, change)
                .write_concern(WriteConcern::majority());
            Ok(written.await?.matched_count == 1)
        });
        Box::pin(operation)
    }
}
