//! Indexes on an application's collections, and the schema version that records which were created.

use std::time::Duration;

use futures_util::TryStreamExt;
use mongodb::IndexModel;
use mongodb::bson::{Bson, Document, doc};
use mongodb::options::WriteConcern;

use super::{Index, Mongo, MongoFuture, find::build_sort_spec, with_timeout};

/// Collection that stores the schema version.
const MIGRATIONS_COLLECTION: &str = "tidings_migrations";

/// Timeout for building an index, generous enough for a large collection.
const INDEX_BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Error code for a collection that does not exist.
const NAMESPACE_NOT_FOUND_CODE: i32 = 26;

impl Mongo {
    /// Lists the indexes of a collection; empty if it does not exist.
    pub fn list_indexes<'a>(&'a self, collection: &'a str) -> MongoFuture<'a, Vec<Index>> {
        Box::pin(async move {
            let listed = self.run_operation("list indexes", |database| async move {
                let collection = database.collection::<Document>(collection);
                let models = collection.list_indexes().await?;
                models.try_collect::<Vec<_>>().await
            });
            match listed.await {
                Ok(models) => Ok(models.into_iter().map(index_from_model).collect()),
                Err(error) if error.code() == Some(NAMESPACE_NOT_FOUND_CODE) => Ok(Vec::new()),
                Err(error) => Err(error),
            }
        })
    }

    /// Creates an index, and the collection if necessary. Waits up to an hour for the build.
    pub fn create_index<'a>(
        &'a self,
        collection: &'a str,
        index: &'a Index,
    ) -> MongoFuture<'a, ()> {
        Box::pin(async move {
            let model = IndexModel::builder()
                .keys(build_sort_spec(&index.keys))
                .build();
            let database = self.database().await?;
            let build = async {
                let collection = database.collection::<Document>(collection);
                let created = collection
                    .create_index(model)
                    .write_concern(WriteConcern::majority());
                Ok(created.await.map(drop)?)
            };
            with_timeout(INDEX_BUILD_TIMEOUT, build).await
        })
    }

    /// Returns the database's schema version, or 0 if it was never migrated.
    pub fn schema_version(&self) -> MongoFuture<'_, i64> {
        let operation = self.run_operation("read the schema version", |database| async move {
            let rows = database.collection::<Document>(MIGRATIONS_COLLECTION);
            let row = rows.find_one(doc! { "_id": "schema" }).await?;
            Ok(row.map_or(0, |row| row.get_i64("version").unwrap_or(0)))
        });
        Box::pin(operation)
    }

    /// Raises the stored schema version to `version`.
    pub fn set_schema_version<'a>(&'a self, version: i64, by: &'a str) -> MongoFuture<'a, ()> {
        let operation = self.run_operation("write the schema version", move |database| async move {
            let rows = database.collection::<Document>(MIGRATIONS_COLLECTION);
            let change = doc! {
                "$max": { "version": version }, "$set": { "by": by }, "$currentDate": { "at": true },
            };
            let written = rows
                .update_one(doc! { "_id": "schema" }, change)
                .upsert(true)
                .write_concern(WriteConcern::majority());
            written.await.map(drop)
        });
        Box::pin(operation)
    }
}

fn index_from_model(model: IndexModel) -> Index {
    let descends = |order: &Bson| {
        let number = order.as_i32().map(f64::from).or(order.as_f64());
        number
            .or(order.as_i64().map(|n| n as f64))
            .is_some_and(|n| n < 0.0)
    };
    let keys = model.keys.iter();
    let options = model.options.unwrap_or_default();
    Index {
        keys: keys
            .map(|(field, order)| (field.clone(), descends(order)))
            .collect(),
        name: options.name.unwrap_or_default(),
        is_ttl_index: options.expire_after.is_some(),
        is_partial: options.partial_filter_expression.is_some()
            || options.sparse == Some(true)
            || options.hidden == Some(true),
    }
}
