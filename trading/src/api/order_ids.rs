//! Keeps order ids unique across accounts, from the arrival of a request until its order is in a
//! book.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use crate::account_worker::{AccountWorker, OrderError};

/// The order ids in use. Its lock is taken before any book's.
#[derive(Default)]
pub(crate) struct OrderIds(Mutex<IdOwners>);

#[derive(Default)]
struct IdOwners {
    /// The current accounts. A request's own list may be outdated after a wait.
    workers: Vec<Arc<AccountWorker>>,
    /// Ids of the requests in progress.
    claims: HashMap<String, Claim>,
}

struct Claim {
    account_name: String,
    /// Number of requests in progress: the first one and its retries.
    request_count: usize,
    /// Lock that lets those requests run one after another.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// An account's right to an id, until this is dropped.
pub(super) struct IdReservation<'a> {
    ids: &'a OrderIds,
    id: &'a str,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl OrderIds {
    pub(crate) fn set_workers(&self, workers: Vec<Arc<AccountWorker>>) {
        self.0.lock().workers = workers;
    }

    /// Reserves an id. Fails if it belongs to another account's order or request, or to a flatten
    /// job.
    pub(super) fn reserve<'a>(
        &'a self,
        id: &'a str,
        account: &str,
    ) -> Result<IdReservation<'a>, OrderError> {
        let mut owners = self.0.lock();
        if !owners.is_available(id, account) {
            return Err(OrderError::DuplicateOrderId);
        }
        let claim = owners.claims.entry(id.to_owned()).or_insert_with(|| Claim {
            account_name: account.to_owned(),
            request_count: 0,
            turn: Arc::default(),
        });
        claim.request_count += 1;
        Ok(IdReservation {
            ids: self,
            id,
            turn: claim.turn.clone(),
        })
    }
}

impl IdOwners {
    fn is_available(&self, id: &str, account: &str) -> bool {
        let mut is_taken = self
            .claims
            .get(id)
            .is_some_and(|claim| claim.account_name != account);
        for worker in &self.workers {
            let book = worker.orders.order_book();
            let has_order = book.find_order(id).is_some();
            // A retry succeeds even if another account has the id too.
            if has_order && worker.account_name == account {
                return true;
            }
            let flatten_prefix = book.flatten_order_id_prefix.as_deref();
            is_taken |= has_order || flatten_prefix.is_some_and(|prefix| id.starts_with(prefix));
        }
        !is_taken
    }
}

impl IdReservation<'_> {
    /// Waits for earlier requests with this id, so that a retry finds their order.
    pub(super) async fn wait_for_earlier_requests(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.turn.lock().await
    }
}

impl Drop for IdReservation<'_> {
    fn drop(&mut self) {
        let claims = &mut self.ids.0.lock().claims;
        match claims.get_mut(self.id) {
            Some(claim) if claim.request_count > 1 => claim.request_count -= 1,
            _ => drop(claims.remove(self.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_reserved_until_last_request_is_dropped() {
        let ids = OrderIds::default();
        let first = ids.reserve("signal", "ann").unwrap();
        let retry = ids.reserve("signal", "ann").unwrap();
        drop(first);
        assert!(ids.reserve("signal", "bob").is_err());
        drop(retry);
        assert!(ids.reserve("signal", "bob").is_ok());
        assert!(ids.0.lock().claims.is_empty());
    }
}
