//! The route that lists trades, for bookkeeping.

use std::sync::Arc;

use hyper::StatusCode;

use super::{Api, ApiFailure, wrong};
use crate::{
    account_worker::Desk,
    http::{self, HttpRequest, HttpResponse},
};

impl Api {
    /// Responds with a statement; none, if the request is for another route.
    pub(super) async fn table(
        &self,
        asked: &HttpRequest,
    ) -> Option<Result<HttpResponse, ApiFailure>> {
        let path = asked
            .path
            .trim_matches('/')
            .strip_prefix("api/v1/accounts/")?;
        let name = path
            .strip_suffix("/trades")
            .filter(|_| asked.method == "GET")?;
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy();
        Some(match self.admit(asked).and_then(|()| self.desk(&name)) {
            Ok(desk) => trades(desk.clone(), asked).await,
            Err(failure) => Err(failure),
        })
    }
}

/// The trades of an account, of one year or of all, in JSON or as a table.
async fn trades(desk: Arc<Desk>, request: &HttpRequest) -> Result<HttpResponse, ApiFailure> {
    let year: Option<i32> = request.query("year").map_err(wrong)?;
    let format: Option<String> = request.query("format").map_err(wrong)?;
    let is_csv = match format.as_deref() {
        None | Some("json") => false,
        Some("csv") => true,
        Some(_) => return Err(wrong("format is json or csv".into())),
    };
    desk.refresh_positions().await;
    let statement = tokio::task::spawn_blocking(move || desk.statement()).await;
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
            http::stream(content_type, move |out| statement.write_csv(out))
        }
        false => http::stream("application/json", move |out| statement.write_json(out)),
    })
}
