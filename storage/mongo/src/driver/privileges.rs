//! Read-only queries for server information and the connected user's privileges.

use mongodb::bson::{Bson, Document, doc, oid::ObjectId};

use super::{Mongo, MongoFuture, ServerInfo};

/// The privileges of the connected MongoDB user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Privileges(Vec<Document>);

impl Privileges {
    /// Returns whether any privileges were reported. Without authentication the server reports
    /// none.
    pub fn are_reported(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns whether an action such as `find` is allowed on a collection.
    pub fn allows(&self, database: &str, collection: &str, action: &str) -> bool {
        self.0.iter().any(|privilege| {
            let Ok(resource) = privilege.get_document("resource") else {
                return false;
            };
            // An empty name is a wildcard.
            let is = |key: &str, name: &str| match resource.get_str(key) {
                Ok(of) => of.is_empty() || of == name,
                Err(_) => false,
            };
            let any = resource.get_bool("anyResource").is_ok_and(|it| it);
            let actions = privilege.get_array("actions");
            let has_action = |actions: &Vec<Bson>| {
                let mut actions = actions.iter().filter_map(Bson::as_str);
                actions.any(|it| it == action || it == "anyAction")
            };
            (any || (is("db", database) && is("collection", collection)))
                && actions.is_ok_and(has_action)
        })
    }
}

impl Mongo {
    /// Queries the server's clock and topology.
    pub fn server_info(&self) -> MongoFuture<'_, ServerInfo> {
        Box::pin(async move {
            let response = self.run_operation("hello", |database| async move {
                database.run_command(doc! { "hello": 1 }).await
            });
            let response = response.await?;
            let local = response.get_datetime("localTime");
            Ok(ServerInfo {
                server_time_ms: local.map_or(0, |it| it.timestamp_millis()),
                has_change_streams: response.contains_key("setName") || is_from_mongos(&response),
                is_sharded: is_from_mongos(&response),
            })
        })
    }

    /// Queries the connected user's privileges.
    pub fn privileges(&self) -> MongoFuture<'_, Privileges> {
        Box::pin(async move {
            let response = self.run_operation("read privileges", |database| async move {
                let command = doc! { "connectionStatus": 1, "showPrivileges": true };
                database.run_command(command).await
            });
            let response = response.await?;
            let listed = response
                .get_document("authInfo")
                .and_then(|info| info.get_array("authenticatedUserPrivileges"));
            let listed = listed.map(Vec::as_slice).unwrap_or_default();
            let documents = listed.iter().filter_map(Bson::as_document);
            Ok(Privileges(documents.cloned().collect()))
        })
    }

    /// Returns whether a collection exists, and the user has any privilege on it.
    pub fn has_collection<'a>(&'a self, collection: &'a str) -> MongoFuture<'a, bool> {
        let operation = self.run_operation("list collections", move |database| async move {
            // With these two options, the command needs no privilege of its own.
            let command = doc! {
                "listCollections": 1, "filter": { "name": collection },
                "nameOnly": true, "authorizedCollections": true,
            };
            let response = database.run_command(command).await?;
            let found = response
                .get_document("cursor")
                .and_then(|it| it.get_array("firstBatch"));
            Ok(found.is_ok_and(|it| !it.is_empty()))
        });
        Box::pin(operation)
    }

    /// Checks that a collection can be read, by querying for an id that does not exist.
    pub fn check_collection_readable<'a>(&'a self, collection: &'a str) -> MongoFuture<'a, ()> {
        let operation = self.run_operation("read a collection", move |database| async move {
            let no_match = doc! { "_id": ObjectId::new() };
            let documents = database.collection::<Document>(collection);
            documents.find_one(no_match).await.map(drop)
        });
        Box::pin(operation)
    }
}

/// Returns whether a response to `hello` or `isMaster` is from the router of a sharded cluster.
pub(super) fn is_from_mongos(response: &Document) -> bool {
    response.get_str("msg").is_ok_and(|it| it == "isdbgrid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn privileges(resource: Document, actions: &[&str]) -> Privileges {
        let actions: Vec<_> = actions.iter().map(|it| Bson::from(*it)).collect();
        Privileges(vec![doc! { "resource": resource, "actions": actions }])
    }

    #[test]
    fn privilege_covers_one_collection_one_database_or_everything() {
        let one = privileges(doc! { "db": "app", "collection": "sessions" }, &["find"]);
        assert!(one.allows("app", "sessions", "find"));
        assert!(!one.allows("app", "sessions", "changeStream"));
        assert!(!one.allows("app", "trades", "find"));
        assert!(!one.allows("other", "sessions", "find"));
        let all = privileges(doc! { "db": "app", "collection": "" }, &["find", "insert"]);
        assert!(all.allows("app", "trades", "insert"));
        assert!(!all.allows("other", "trades", "insert"));
        let root = privileges(doc! { "anyResource": true }, &["anyAction"]);
        assert!(root.allows("app", "trades", "insert") && root.are_reported());
        let cluster = privileges(doc! { "cluster": true }, &["find"]);
        assert!(!cluster.allows("app", "trades", "find"));
        assert!(!Privileges::default().are_reported());
    }
}
