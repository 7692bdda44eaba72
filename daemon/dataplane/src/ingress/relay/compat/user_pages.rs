//! Asks peers for a page of users. One without `Capability::UserPages` lists all its sockets.

use std::sync::Arc;

use crate::{
    ingress::relay::rpc::{PeerRequest, REQUEST_TIMEOUT, request_peers},
    peers::{
        Peers,
        capabilities::{Capability, Support},
    },
    shard::target::{SocketInfo, UserPage, UserPageQuery},
};

/// Returns the pages of the peers in `asked`, and the names of those that gave none.
pub(in crate::ingress::relay) async fn request_user_pages(
    peers: &Peers,
    asked: &[Arc<str>],
    query: &UserPageQuery,
) -> (Vec<UserPage>, Vec<Arc<str>>) {
    let Some(cluster) = peers.cluster() else {
        return Default::default();
    };
    let (current, older): (Vec<_>, Vec<_>) = asked
        .iter()
        .cloned()
        .partition(|it| peers.table().support(it, Capability::UserPages) == Support::Yes);
    let for_page = PeerRequest::ListUsersPage(query.clone());
    let for_all = PeerRequest::ListSockets(query.target.clone());
    let ((mut pages, mut unresponsive), (lists, unresponsive_older)) = tokio::join!(
        request_peers::<UserPage>(cluster, &current, &for_page, REQUEST_TIMEOUT),
        request_peers::<Vec<SocketInfo>>(cluster, &older, &for_all, REQUEST_TIMEOUT),
    );
    pages.extend(lists.into_iter().map(|sockets| UserPage {
        users: sockets.iter().filter_map(|it| it.user.clone()).collect(),
        sockets,
    }));
    unresponsive.extend(unresponsive_older);
    unresponsive.sort();
    (pages, unresponsive)
}
