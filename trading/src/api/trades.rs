//! The route that exports an account's trades for bookkeeping.

use std::sync::Arc;

use hyper::StatusCode;
use tidings_trading_common::http::{self, HttpRequest, HttpResponse};

use super::{Api, ApiError, bad_request_error};
use crate::account_worker::AccountWorker;

impl Api {
    /// Serves `GET …/accounts/{name}/trades`. Returns `None` for any other route.
    pub(super) async fn try_handle_trades_export(
        &self,
        request: &HttpRequest,
    ) -> Option<Result<HttpResponse, ApiError>> {
        let path = request
            .path
            .trim_matches('/')
            .strip_prefix("api/v1/accounts/")?;
        let name = path
            .strip_suffix("/trades")
            .filter(|name| request.method == "GET" && !name.contains('/'))?;
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy();
        Some(
            match self
                .authorize(request)
                .and_then(|()| self.find_account_worker(&name))
            {
                Ok(worker) => build_statement_response(worker.clone(), request).await,
                Err(error) => Err(error),
            },
        )
    }
}

/// Streams an account's trades, optionally for one year, as JSON or CSV.
async fn build_statement_response(
    worker: Arc<AccountWorker>,
    request: &HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let year: Option<i32> = request.query("year").map_err(bad_request_error)?;
    let format: Option<String> = request.query("format").map_err(bad_request_error)?;
    let is_csv = match format.as_deref() {
        None | Some("json") => false,
        Some("csv") => true,
        Some(_) => return Err(bad_request_error("format must be json or csv")),
    };
    worker.positions.refresh_positions().await;
    let statement = tokio::task::spawn_blocking(move || worker.build_statement()).await;
    let mut statement = statement
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| {
            let message = format!("failed to read the trades: {error}");
            (StatusCode::INTERNAL_SERVER_ERROR, "storage", message)
        })?;
    if let Some(year) = year {
        statement.retain_year(year);
    }
    Ok(match is_csv {
        true => {
            let content_type = "text/csv; charset=utf-8; header=present";
            http::streaming_response(content_type, move |out| statement.write_csv(out))
        }
        false => http::streaming_response("application/json", move |out| statement.write_json(out)),
    })
}
