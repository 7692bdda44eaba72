//! The `halt`, `resume` and `flatten` routes. Flattening cancels an account's orders and closes its
//! positions.

use hyper::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::json;

use super::{
    Api, ApiError, ApiResult, bad_request, ensure_connected, not_found, order_error, parse_body,
    storage_error, write_error,
};
use crate::{
    account_worker::{self, AccountStatus, AccountWorker, FlattenJob, HaltScope, OrderError},
    http::HttpRequest,
};

/// Body of a flatten request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct FlattenRequest {
    id: Option<super::RequestId>,
    /// Whether to cancel orders only and keep the positions.
    #[serde(default)]
    cancel_only: bool,
}

/// Body of a halt or resume request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HaltRequest {
    /// Account to halt or resume; all accounts if omitted. `null` is rejected, because it more
    /// likely comes from an unset variable in the caller.
    #[serde(default, deserialize_with = "not_null")]
    account: Option<String>,
    #[serde(default)]
    cancel: bool,
}

fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    String::deserialize(deserializer).map(Some)
}

impl Api {
    /// Starts (`POST_TAG`), reports (`GET`) or aborts (`DELETE`) the flattening of an account.
    pub(super) async fn flatten(
        &self,
        method: &str,
        worker: &AccountWorker,
        request: &HttpRequest,
    ) -> ApiResult {
        let (status, job) = match method {
            "POST" => {
                let job = self.start_flatten(worker, parse_body(request)?)?;
                (StatusCode::ACCEPTED, job)
            }
            "GET" => (
                StatusCode::OK,
                worker.last_flatten_job().ok_or_else(no_flatten)?,
            ),
            "DELETE" => {
                let job = worker
                    .abort_flatten()
                    .await
                    .map_err(|_| write_error(worker))?;
                (StatusCode::OK, job.ok_or_else(no_flatten)?)
            }
            _ => return Err(not_found("such route")),
        };
        Ok((status, worker.flatten_job_json(&job)))
    }

    /// Starts canceling all orders of an account and, unless `cancel_only` is set, closing its
    /// positions.
    pub(crate) fn start_flatten(
        &self,
        worker: &AccountWorker,
        options: FlattenRequest,
    ) -> Result<FlattenJob, ApiError> {
        ensure_connected(worker)?;
        if let AccountStatus::Mismatch(reason) = worker.status() {
            return Err(order_error(worker, OrderError::WrongAccount(reason)));
        }
        let job = worker.flatten(options.id.map(|id| id.0), options.cancel_only);
        job.map_err(|_| write_error(worker))
    }

    /// Starts flattening several accounts, continuing past failures. Disconnected or mismatched
    /// accounts are skipped, and cause an error only if no account could be flattened.
    pub(crate) fn start_flatten_all<'a>(
        &self,
        workers: &[&'a AccountWorker],
        options: &FlattenRequest,
    ) -> Result<Vec<(&'a AccountWorker, FlattenJob)>, ApiError> {
        let (mut started, mut skipped, mut failed) = (Vec::new(), None, None);
        for worker in workers {
            match self.start_flatten(worker, options.clone()) {
                Ok(job) => started.push((*worker, job)),
                Err(error) if error.0 == StatusCode::CONFLICT => skipped = Some(error),
                Err((status, code, message)) => {
                    failed = Some((status, code, format!("account {}: {message}", worker.name)));
                }
            }
        }
        failed
            .or(skipped.filter(|_| started.is_empty()))
            .map_or(Ok(started), Err)
    }

    /// Halts or resumes one account or all. With `cancel`, a halt also cancels open orders.
    pub(super) fn halt(&self, is_halted: bool, request: &HttpRequest) -> ApiResult {
        let HaltRequest { account, cancel } = parse_body(request)?;
        if cancel && !is_halted {
            return Err(bad_request(
                "cancel is only valid with halt, not with resume".into(),
            ));
        }
        let (scope, workers) = match &account {
            Some(name) => (HaltScope::Account, vec![self.worker(name)?]),
            None => (HaltScope::AllAccounts, self.workers.iter().collect()),
        };
        let are_all_halted = workers.iter().any(|it| it.has_halt(HaltScope::AllAccounts));
        if !is_halted && scope == HaltScope::Account && are_all_halted {
            let message = "all accounts are halted: resume without an account first";
            return Err((StatusCode::CONFLICT, "halted", message.into()));
        }
        // A global halt also applies to accounts added later.
        account_worker::set_halt(&self.data_dir, account.as_deref(), is_halted)
            .map_err(storage_error)?;
        workers.iter().for_each(|worker| worker.refresh_send_gate());
        if cancel {
            let options = FlattenRequest {
                cancel_only: true,
                ..FlattenRequest::default()
            };
            let workers: Vec<&AccountWorker> = workers.iter().map(|worker| &***worker).collect();
            match self.start_flatten_all(&workers, &options) {
                // The halt stands even for accounts whose orders cannot be canceled.
                Ok(_) | Err((StatusCode::CONFLICT, ..)) => {}
                Err(error) => return Err(error),
            }
        }
        let halted = self
            .workers
            .iter()
            .filter(|it| it.has_halt(HaltScope::Account));
        let halted: Vec<&str> = halted.map(|worker| &*worker.name).collect();
        let response = json!({"halted": is_halted, "canceling": cancel, "haltedAccounts": halted});
        Ok((StatusCode::OK, response))
    }
}

fn no_flatten() -> ApiError {
    not_found("flatten job for this account: POST starts one")
}
