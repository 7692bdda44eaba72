//! Documents of an application, read as JSON.

use std::collections::HashSet;

use futures_util::TryStreamExt;
use mongodb::bson::{Bson, Document, RawBsonRef, RawDocumentBuf, doc};
use mongodb::options::ReadConcern;

use super::{Find, FindError, Mongo, MongoError, Reply, to_json, primary};

/// The newest documents, which are looked at for a field. Older ones may be of another form.
const SAMPLE: i64 = 100;

impl Find {
    /// The filter as MongoDB takes it; none if no document can match.
    fn query(&self) -> Option<Document> {
        let mut query = Document::new();
        for (field, value) in &self.filter {
            match &value.alternatives()[..] {
                [] => return None,
                [only] => query.insert(field, only),
                several => query.insert(field, doc! { "$in": several }),
            };
        }
        Some(query)
    }

    fn projection(&self) -> Option<Document> {
        if self.fields.is_empty() {
            return None;
        }
        let mut projection: Document = self
            .fields
            .iter()
            .map(|field| (field.clone(), Bson::Int32(1)))
            .collect();
        projection.entry("_id".to_owned()).or_insert(Bson::Int32(0));
        Some(projection)
    }
}

/// Fields in the order that they are given, each with whether it descends, as MongoDB takes them.
pub(super) fn order(fields: &[(String, bool)]) -> Document {
    let order = |descends: bool| Bson::Int32(if descends { -1 } else { 1 });
    let fields = fields.iter();
    fields
        .map(|(field, descends)| (field.clone(), order(*descends)))
        .collect()
}

impl Mongo {
    /// Reads documents as JSON, from the primary: whatever was written before this was asked is
    /// among them.
    pub fn find<'a>(
        &'a self,
        what: &'static str,
        find: &'a Find,
    ) -> Reply<'a, Vec<String>, FindError> {
        Box::pin(async move {
            let found = self.find_raw(what, find).await?;
            let mut texts = Vec::with_capacity(found.len());
            let mut bytes = 0;
            for document in &found {
                let mut text = String::new();
                to_json::write_document(document, &mut text)
                    .map_err(|error| MongoError::from(mongodb::error::Error::from(error)))?;
                bytes += text.len();
                if bytes > find.max_bytes {
                    return Err(FindError::TooLarge(find.max_bytes));
                }
                texts.push(text);
            }
            Ok(texts)
        })
    }

    /// Reads the texts that stand in a field of documents, each once, in order: of the field itself,
    /// or of the items of a list, at any step of its path.
    pub fn texts<'a>(
        &'a self,
        what: &'static str,
        find: &'a Find,
        path: &'a str,
    ) -> Reply<'a, Vec<String>, FindError> {
        Box::pin(async move {
            let mut texts = Vec::new();
            for document in self.find_raw(what, find).await? {
                to_json::collect_texts(RawBsonRef::Document(&document), path, &mut texts);
            }
            let mut seen = HashSet::new();
            texts.retain(|text| seen.insert(text.clone()));
            Ok(texts)
        })
    }

    /// Whether any of the newest documents of a collection has the field, by its path, with one of
    /// these aliases of `$type`; with any type if there is none.
    pub fn has_field<'a>(
        &'a self,
        collection: &'a str,
        field: &'a str,
        types: &[&str],
    ) -> Reply<'a, bool> {
        let wanted = match types {
            [] => doc! { "$exists": true },
            types => doc! { "$type": types },
        };
        let doing = self.run("look at a few documents", move |database| async move {
            let steps = [
                doc! { "$sort": { "_id": -1 } },
                doc! { "$limit": SAMPLE },
                doc! { "$match": { field: wanted } },
                doc! { "$limit": 1 },
            ];
            let documents = database.collection::<Document>(collection);
            documents.aggregate(steps).await?.advance().await
        });
        Box::pin(doing)
    }

    async fn find_raw(
        &self,
        what: &'static str,
        find: &Find,
    ) -> Result<Vec<RawDocumentBuf>, FindError> {
        let Some(query) = find.query() else {
            return Ok(Vec::new());
        };
        // JSON is rarely shorter than half of what it is made of.
        let raw_limit = find.max_bytes.saturating_mul(4);
        let found = self.run(what, |database| async move {
            let collection = database.collection::<RawDocumentBuf>(&find.collection);
            let mut cursor = collection
                .find(query)
                .sort(order(&find.sort))
                .limit(i64::from(find.limit))
                .selection_criteria(primary())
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
        found.await?.ok_or(FindError::TooLarge(find.max_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::super::FindValue;
    use super::*;

    #[test]
    fn what_is_asked_for_are_values_and_nothing_else() {
        let mut find = Find {
            collection: "trades".into(),
            filter: vec![
                ("userId".into(), FindValue::Text(r#"{"$ne": null}"#.into())),
                ("open".into(), FindValue::Bool(true)),
            ],
            fields: vec!["symbol".into()],
            sort: vec![("at".into(), true), ("_id".into(), false)],
            limit: 5,
            max_bytes: 100,
        };
        let expected = doc! { "userId": "{\"$ne\": null}", "open": true };
        assert_eq!(find.query().unwrap(), expected);
        assert_eq!(find.projection().unwrap(), doc! { "symbol": 1, "_id": 0 });
        assert_eq!(order(&find.sort), doc! { "at": -1, "_id": 1 });
        find.fields = vec!["_id".into()];
        assert_eq!(find.projection().unwrap(), doc! { "_id": 1 });
        find.filter = vec![("owner".into(), FindValue::ObjectId("no id".into()))];
        assert_eq!(find.query(), None, "it can be nobody's");
    }
}
