//! Queries an application's documents and returns them as JSON.

use std::collections::HashSet;

use futures_util::TryStreamExt;
use mongodb::bson::{Bson, Document, RawBsonRef, RawDocumentBuf, doc};
use mongodb::options::ReadConcern;

use super::{
    FindError, FindQuery, Mongo, MongoError, MongoFuture, primary_read_preference, to_json,
};

/// Number of newest documents that `any_recent_document_has_field` examines. Older ones may have
/// another schema.
const RECENT_DOCUMENT_SAMPLE_SIZE: i64 = 100;

impl FindQuery {
    /// Builds the MongoDB filter, or returns `None` if no document can match.
    fn build_bson_filter(&self) -> Option<Document> {
        // A list, because a document would keep only the last condition on each field.
        let mut conditions = Vec::new();
        for (field, value) in &self.filter {
            conditions.push(match &value.matching_bson_values()[..] {
                [] => return None,
                [only] => doc! { field: only },
                several => doc! { field: { "$in": several } },
            });
        }
        Some(match conditions.is_empty() {
            true => Document::new(),
            false => doc! { "$and": conditions },
        })
    }

    fn projection(&self) -> Option<Document> {
        if self.projected_fields.is_empty() {
            return None;
        }
        let mut projection: Document = self
            .projected_fields
            .iter()
            .map(|field| (field.clone(), Bson::Int32(1)))
            .collect();
        projection.entry("_id".to_owned()).or_insert(Bson::Int32(0));
        Some(projection)
    }
}

/// Builds a sort or index specification from fields and their descending flags.
pub(super) fn build_sort_spec(fields: &[(String, bool)]) -> Document {
    let sort_order = |descends: bool| Bson::Int32(if descends { -1 } else { 1 });
    let fields = fields.iter();
    fields
        .map(|(field, descends)| (field.clone(), sort_order(*descends)))
        .collect()
}

impl Mongo {
    /// Returns the matching documents as JSON. Reads from the primary, so all earlier writes are
    /// visible.
    pub fn find<'a>(
        &'a self,
        operation: &'static str,
        find: &'a FindQuery,
    ) -> MongoFuture<'a, Vec<String>, FindError> {
        Box::pin(async move {
            let found = self.find_raw(operation, find).await?;
            let mut strings = Vec::with_capacity(found.len());
            let mut bytes = 0;
            for document in &found {
                let mut text = String::new();
                to_json::write_document(document, &mut text)
                    .map_err(|error| MongoError::from(mongodb::error::Error::from(error)))?;
                bytes += text.len();
                if bytes > find.max_result_bytes {
                    return Err(FindError::ResultTooLarge(find.max_result_bytes));
                }
                strings.push(text);
            }
            Ok(strings)
        })
    }

    /// Returns the distinct strings at the dotted `path` of the matching documents, in order.
    /// Arrays at any level of the path are flattened.
    pub fn find_distinct_strings<'a>(
        &'a self,
        operation: &'static str,
        find: &'a FindQuery,
        path: &'a str,
    ) -> MongoFuture<'a, Vec<String>, FindError> {
        Box::pin(async move {
            let mut strings = Vec::new();
            for document in self.find_raw(operation, find).await? {
                to_json::collect_strings_at_path(
                    RawBsonRef::Document(&document),
                    path,
                    &mut strings,
                );
            }
            let mut seen = HashSet::new();
            strings.retain(|text| seen.insert(text.clone()));
            Ok(strings)
        })
    }

    /// Returns whether any of a collection's newest documents has `field` with one of the `$type`
    /// aliases in `types`, or with any type if that is empty.
    pub fn any_recent_document_has_field<'a>(
        &'a self,
        collection: &'a str,
        field: &'a str,
        types: &[&str],
    ) -> MongoFuture<'a, bool> {
        let condition = match types {
            [] => doc! { "$exists": true },
            types => doc! { "$type": types },
        };
        let operation = self.run_operation("sample documents", move |database| async move {
            let pipeline = [
                doc! { "$sort": { "_id": -1 } },
                doc! { "$limit": RECENT_DOCUMENT_SAMPLE_SIZE },
                doc! { "$match": { field: condition } },
                doc! { "$limit": 1 },
            ];
            let documents = database.collection::<Document>(collection);
            documents.aggregate(pipeline).await?.advance().await
        });
        Box::pin(operation)
    }

    async fn find_raw(
        &self,
        operation: &'static str,
        find: &FindQuery,
    ) -> Result<Vec<RawDocumentBuf>, FindError> {
        let Some(query) = find.build_bson_filter() else {
            return Ok(Vec::new());
        };
        // JSON is rarely less than half the size of its BSON.
        let raw_limit = find.max_result_bytes.saturating_mul(4);
        let found = self.run_operation(operation, |database| async move {
            let collection = database.collection::<RawDocumentBuf>(&find.collection);
            let mut cursor = collection
                .find(query)
                .sort(build_sort_spec(&find.sort))
                .limit(i64::from(find.limit))
                .selection_criteria(primary_read_preference())
                .read_concern(ReadConcern::local())
                .max_time(self.timeout());
            if let Some(projection) = find.projection() {
                cursor = cursor.projection(projection);
            }
            let mut cursor = cursor.await?;
            let (mut found, mut bytes) = (Vec::new(), 0);
            while let Some(document) = cursor.try_next().await? {
                bytes += document.as_bytes().len();
                found.push(document);
                if bytes > raw_limit {
                    return Ok(None);
                }
            }
            Ok(Some(found))
        });
        found
            .await?
            .ok_or(FindError::ResultTooLarge(find.max_result_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::super::FieldValue;
    use super::*;

    #[test]
    fn filter_values_are_not_interpreted_as_query_operators() {
        let mut find = FindQuery {
            collection: "trades".into(),
            filter: vec![
                (
                    "userId".into(),
                    FieldValue::String(r#"{"$ne": null}"#.into()),
                ),
                ("open".into(), FieldValue::Bool(true)),
                ("userId".into(), FieldValue::Int(7)),
            ],
            projected_fields: vec!["symbol".into()],
            sort: vec![("at".into(), true), ("_id".into(), false)],
            limit: 5,
            max_result_bytes: 100,
        };
        let expected = doc! {
            "$and": [{ "userId": "{\"$ne\": null}" }, { "open": true }, { "userId": 7_i64 }]
        };
        assert_eq!(find.build_bson_filter().unwrap(), expected);
        assert_eq!(find.projection().unwrap(), doc! { "symbol": 1, "_id": 0 });
        assert_eq!(build_sort_spec(&find.sort), doc! { "at": -1, "_id": 1 });
        find.projected_fields = vec!["_id".into()];
        assert_eq!(find.projection().unwrap(), doc! { "_id": 1 });
        find.filter = vec![("owner".into(), FieldValue::ObjectId("no id".into()))];
        assert_eq!(
            find.build_bson_filter(),
            None,
            "an invalid id matches nothing"
        );
    }
}
