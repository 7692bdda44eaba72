//! PURE: a page of the users that have matching sockets.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use tidings_cluster::proto::RoomKey;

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
    /// Always set, and read only by the previous version, which otherwise names all its users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_by_hash: bool,
}

/// The result of a [`UserPageQuery`] on some shards or nodes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UserPage {
    /// The page's users.
    pub users: BTreeSet<Arc<str>>,
    /// A hash of each user of any page. Counts would not add up, because a user can be on several nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_hashes: Vec<u64>,
    /// The sockets of the page's users.
    pub sockets: Vec<SocketInfo>,
}

impl UserPageQuery {
    /// Returns those of `users` that are on the page.
    pub(crate) fn select<'a>(
        &self,
        users: impl Iterator<Item = &'a Arc<str>>,
    ) -> BTreeSet<Arc<str>> {
        let mut page = BTreeSet::<Arc<str>>::new();
        for user in users.filter(|it| Some(&***it) > self.after.as_deref()) {
            if page.len() < self.limit {
                page.insert(user.clone());
            } else if page.last().is_some_and(|last| user < last) && page.insert(user.clone()) {
                page.pop_last();
            }
        }
        page
    }

    /// Returns one shard's result. `sockets` belong to the users of `page`.
    pub(crate) fn build_part<'a>(
        &self,
        users: impl Iterator<Item = &'a Arc<str>>,
        page: BTreeSet<Arc<str>>,
        sockets: Vec<SocketInfo>,
    ) -> UserPage {
        UserPage {
            users: page,
            user_hashes: users.map(hash_user).collect(),
            sockets,
        }
    }

    /// Merges the results of several shards or nodes, and sorts the sockets by id.
    pub(crate) fn merge(&self, parts: impl IntoIterator<Item = UserPage>) -> UserPage {
        let mut all = UserPage::default();
        for mut part in parts {
            all.users.append(&mut part.users);
            all.user_hashes.append(&mut part.user_hashes);
            all.sockets.append(&mut part.sockets);
        }
        let page = self.select(all.users.iter());
        all.sockets
            .retain(|it| it.user.as_deref().is_some_and(|user| page.contains(user)));
        all.sockets.sort_by(|a, b| a.id.cmp(&b.id));
        all.user_hashes.sort_unstable();
        all.user_hashes.dedup();
        all.users = page;
        all
    }
}

fn hash_user(user: &Arc<str>) -> u64 {
    RoomKey::from_name(user.as_bytes()).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_name_only_their_page_and_each_user_counts_once() {
        let query = UserPageQuery {
            target: SocketSelector::all(),
            after: Some("b".into()),
            limit: 2,
            counts_by_hash: true,
        };
        let part = |names: &str| {
            let users = Vec::from_iter(names.split(' ').map(Arc::from));
            query.build_part(users.iter(), query.select(users.iter()), Vec::new())
        };
        let names = |page: &UserPage| Vec::from_iter(page.users.iter().cloned()).join(" ");
        let first = part("g f a e e b c");
        assert_eq!(names(&first), "c e");
        let merged = query.merge([first, part("a d h"), part("g i")]);
        assert_eq!((&*names(&merged), merged.user_hashes.len()), ("c d", 9));
    }
}
