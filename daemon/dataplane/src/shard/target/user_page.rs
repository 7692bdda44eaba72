//! PURE: a page of the users that have matching sockets.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{SocketInfo, SocketSelector};

/// A request for the sockets of the first `limit` users after `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UserPageQuery {
    /// The sockets to consider.
    pub target: SocketSelector,
    /// The last user of the previous page.
    pub after: Option<String>,
    /// Maximum number of users whose sockets are described.
    pub limit: usize,
}

/// The result of a [`UserPageQuery`] on some shards or nodes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UserPage {
    /// The users of all pages. Counts would not add up, because a user can be on several nodes.
    pub users: BTreeSet<Arc<str>>,
    /// The sockets of the page's users.
    pub sockets: Vec<SocketInfo>,
}

impl UserPageQuery {
    /// Returns those of `users` that are on the page.
    pub(crate) fn select<'a>(&self, users: &'a BTreeSet<Arc<str>>) -> BTreeSet<&'a str> {
        let users = users.iter().map(|it| &**it);
        let later = users.skip_while(|it| Some(*it) <= self.after.as_deref());
        later.take(self.limit).collect()
    }

    /// Merges the results of several shards or nodes, and sorts the sockets by id.
    pub(crate) fn merge(&self, parts: impl IntoIterator<Item = UserPage>) -> UserPage {
        let (mut users, mut sockets) = (BTreeSet::new(), Vec::new());
        for mut part in parts {
            users.append(&mut part.users);
            sockets.append(&mut part.sockets);
        }
        let page = self.select(&users);
        sockets.retain(|it| it.user.as_deref().is_some_and(|user| page.contains(user)));
        sockets.sort_by(|a, b| a.id.cmp(&b.id));
        UserPage { users, sockets }
    }
}
