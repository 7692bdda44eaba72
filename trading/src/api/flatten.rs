//! The `halt`, `resume` and `flatten` routes. Flattening cancels an account's orders and closes its
//! positions.

use hyper::StatusCode;
use serde::{Deserialize, Deserializer, Serialize};
use tidings_trading_common::http::HttpRequest;

use super::{
    Api, ApiError, ApiResult, bad_request_error, ensure_account_connected, failed_write_error,
    not_found_error, order_error_to_api_error, parse_body, storage_error,
};
use crate::{
    account_worker::{self, AccountVerification, AccountWorker, FlattenJob, HaltScope, OrderError},
    responses::{HaltBody, to_json},
};

/// Body of a flatten request.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct FlattenRequest {
    pub(crate) id: Option<super::CallerSuppliedId>,
    /// Whether to cancel orders only and keep the positions.
    #[serde(default)]
    pub(crate) cancel_only: bool,
}

/// Body of a halt or resume request.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HaltRequest {
    /// Account to halt or resume; all accounts if omitted. `null` is rejected, because it more
    /// likely comes from an unset variable in the caller.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<String>,
    #[serde(default)]
    #[serde(rename = "cancel")]
    pub(crate) cancel_open_orders: bool,
}

fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    String::deserialize(deserializer).map(Some)
}

impl Api {
    /// Starts (`POST`), reports (`GET`) or aborts (`DELETE`) the flattening of an account.
    pub(super) async fn handle_flatten_request(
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
                worker
                    .flattener
                    .last_flatten_job()
                    .ok_or_else(no_flatten_job_error)?,
            ),
            "DELETE" => {
                let job = worker
                    .flattener
                    .abort_flatten()
                    .await
                    .map_err(|_| failed_write_error(worker))?;
                (StatusCode::OK, job.ok_or_else(no_flatten_job_error)?)
            }
            _ => return Err(not_found_error("such route")),
        };
        Ok((status, to_json(worker.flattener.flatten_job_json(&job))))
    }

    /// Starts canceling all orders of an account and, unless `cancel_only` is set, closing its
    /// positions.
    pub(crate) fn start_flatten(
        &self,
        worker: &AccountWorker,
        options: FlattenRequest,
    ) -> Result<FlattenJob, ApiError> {
        ensure_account_connected(worker)?;
        if let AccountVerification::CredentialsMismatch(reason) =
            worker.connection.verification_status()
        {
            return Err(order_error_to_api_error(
                worker,
                OrderError::WrongAccount(reason),
            ));
        }
        let job = worker
            .flattener
            .start_flatten_job(options.id.map(|id| id.0), options.cancel_only);
        job.map_err(|_| failed_write_error(worker))
    }

    /// Starts flattening several accounts, continuing past failures. Disconnected or mismatched
    /// accounts are skipped, and cause an error only if no account could be flattened.
    pub(crate) fn start_flatten_for_accounts<'a>(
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
                    failed = Some((
                        status,
                        code,
                        format!("account {}: {message}", worker.account_name),
                    ));
                }
            }
        }
        failed
            .or(skipped.filter(|_| started.is_empty()))
            .map_or(Ok(started), Err)
    }

    /// Halts or resumes one account or all. With `cancel`, a halt also cancels open orders.
    pub(super) fn handle_halt_or_resume(
        &self,
        is_halted: bool,
        request: &HttpRequest,
    ) -> ApiResult {
        let HaltRequest {
            account,
            cancel_open_orders,
        } = parse_body(request)?;
        if cancel_open_orders && !is_halted {
            return Err(bad_request_error(
                "cancel is only valid with halt, not with resume",
            ));
        }
        let (scope, workers) = match &account {
            Some(name) => (
                HaltScope::SingleAccount,
                vec![self.find_account_worker(name)?],
            ),
            None => (
                HaltScope::AllAccounts,
                self.account_workers.iter().collect(),
            ),
        };
        let are_all_halted = workers
            .iter()
            .any(|it| it.is_halted_in_scope(HaltScope::AllAccounts));
        if !is_halted && scope == HaltScope::SingleAccount && are_all_halted {
            let message = "all accounts are halted: resume without an account first";
            return Err((StatusCode::CONFLICT, "halted", message.into()));
        }
        // A global halt also applies to accounts added later.
        account_worker::set_trading_halted(&self.data_dir, account.as_deref(), is_halted)
            .map_err(storage_error)?;
        workers
            .iter()
            .for_each(|worker| worker.refresh_send_permission());
        if cancel_open_orders {
            let options = FlattenRequest {
                cancel_only: true,
                ..FlattenRequest::default()
            };
            let workers: Vec<&AccountWorker> = workers.iter().map(|worker| &***worker).collect();
            match self.start_flatten_for_accounts(&workers, &options) {
                // The halt stands even for accounts whose orders cannot be canceled.
                Ok(_) | Err((StatusCode::CONFLICT, ..)) => {}
                Err(error) => return Err(error),
            }
        }
        let halted = self
            .account_workers
            .iter()
            .filter(|it| it.is_halted_in_scope(HaltScope::SingleAccount));
        let response = HaltBody {
            is_halted,
            is_canceling: cancel_open_orders,
            halted_accounts: halted.map(|it| it.account_name.clone()).collect(),
        };
        Ok((StatusCode::OK, to_json(response)))
    }
}

fn no_flatten_job_error() -> ApiError {
    not_found_error("flatten job for this account: POST starts one")
}
