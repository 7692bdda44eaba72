//! What MongoDB says of itself, and of what this node may do there. Nothing is written.

use mongodb::bson::{Bson, Document, doc, oid::ObjectId};

use super::{Mongo, Reply, ServerInfo};

/// What a user may do.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Privileges(Vec<Document>);

impl Privileges {
    /// Whether somebody has logged in; without, the server says of no rights.
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether an action such as `find` is allowed on a collection.
    pub fn allows(&self, database: &str, collection: &str, action: &str) -> bool {
        self.0.iter().any(|privilege| {
            let Ok(resource) = privilege.get_document("resource") else {
                return false;
            };
            // Empty names stand for all.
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
    /// Asks the server what it is.
    pub fn server_info(&self) -> Reply<'_, ServerInfo> {
        Box::pin(async move {
            let response = self.run("hello", |database| async move {
                database.run_command(doc! { "hello": 1 }).await
            });
            let response = response.await?;
            let local = response.get_datetime("localTime");
            Ok(ServerInfo {
                now_ms: local.map_or(0, |it| it.timestamp_millis()),
                has_change_streams: response.contains_key("setName")
                    || response.get_str("msg").is_ok_and(|it| it == "isdbgrid"),
            })
        })
    }

    /// Asks the server what this node may do.
    pub fn privileges(&self) -> Reply<'_, Privileges> {
        Box::pin(async move {
            let response = self.run("read its rights", |database| async move {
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

    /// Looks for what is not there, to see whether a collection may be read.
    pub fn check_readable<'a>(&'a self, collection: &'a str) -> Reply<'a, ()> {
        let operation = self.run("read a collection", move |database| async move {
            let no_match = doc! { "_id": ObjectId::new() };
            let documents = database.collection::<Document>(collection);
            documents.find_one(no_match).await.map(drop)
        });
        Box::pin(operation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn privileges(resource: Document, actions: &[&str]) -> Privileges {
        let actions: Vec<_> = actions.iter().map(|it| Bson::from(*it)).collect();
        Privileges(vec![doc! { "resource": resource, "actions": actions }])
    }

    #[test]
    fn privileges_apply_to_collection_database_or_all() {
        let one = privileges(doc! { "db": "app", "collection": "sessions" }, &["find"]);
        assert!(one.allows("app", "sessions", "find"));
        assert!(!one.allows("app", "sessions", "changeStream"));
        assert!(!one.allows("app", "trades", "find"));
        assert!(!one.allows("other", "sessions", "find"));
        let all = privileges(doc! { "db": "app", "collection": "" }, &["find", "insert"]);
        assert!(all.allows("app", "trades", "insert"));
        assert!(!all.allows("other", "trades", "insert"));
        let root = privileges(doc! { "anyResource": true }, &["anyAction"]);
        assert!(root.allows("app", "trades", "insert") && root.is_known());
        let cluster = privileges(doc! { "cluster": true }, &["find"]);
        assert!(!cluster.allows("app", "trades", "find"));
        assert!(!Privileges::default().is_known());
    }
}
