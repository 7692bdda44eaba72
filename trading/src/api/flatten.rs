//! Routes that end things: `halt`, `resume` and `flatten`, which closes all positions of an
//! account.

use hyper::StatusCode;
use serde::{Deserialize, Deserializer};
use serde_json::json;

use super::{
    Api, ApiFailure, Outcome, body, ensure_connected, lost, missing, refused, unwritten, wrong,
};
use crate::{
    account_worker::{self, AccountStanding, Desk, Flattening, HaltScope, OrderRefusal},
    http::HttpRequest,
};

/// How an account is to be left.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Flatten {
    id: Option<super::Id>,
    /// Whether positions stay.
    #[serde(default)]
    cancel_only: bool,
}

/// The body of a halt or a resume.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Halt {
    /// All accounts, if it is missing. `null` is refused: it is more likely a name that the sender lacked.
    #[serde(default, deserialize_with = "not_null")]
    account: Option<String>,
    #[serde(default)]
    cancel: bool,
}

fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    String::deserialize(deserializer).map(Some)
}

impl Api {
    /// Leaves an account, says how far that is, or calls it off.
    pub(super) async fn flatten(&self, method: &str, desk: &Desk, asked: &HttpRequest) -> Outcome {
        let (status, flattening) = match method {
            "POST" => {
                let flattening = self.leave(desk, body(asked)?)?;
                (StatusCode::ACCEPTED, flattening)
            }
            "GET" => (StatusCode::OK, desk.last_flattening().ok_or_else(nothing)?),
            "DELETE" => {
                let flattening = desk.stay().await.map_err(|_| unwritten(desk))?;
                (StatusCode::OK, flattening.ok_or_else(nothing)?)
            }
            _ => return Err(missing("such route")),
        };
        Ok((status, desk.flattening_shown(&flattening)))
    }

    /// Wants all orders of an account canceled and, unless they are to stay, its positions closed.
    pub(crate) fn leave(&self, desk: &Desk, wanted: Flatten) -> Result<Flattening, ApiFailure> {
        ensure_connected(desk)?;
        if let AccountStanding::Wrong(why) = desk.standing() {
            return Err(refused(desk, OrderRefusal::Wrong(why)));
        }
        let flattening = desk.flatten(wanted.id.map(|id| id.0), wanted.cancel_only);
        flattening.map_err(|_| unwritten(desk))
    }

    /// Flattens several accounts, whatever fails for one of them. Skips those that are disconnected
    /// or wrong, unless there is no other.
    pub(crate) fn leave_all<'a>(
        &self,
        desks: &[&'a Desk],
        wanted: &Flatten,
    ) -> Result<Vec<(&'a Desk, Flattening)>, ApiFailure> {
        let (mut begun, mut skipped, mut failed) = (Vec::new(), None, None);
        for desk in desks {
            match self.leave(desk, wanted.clone()) {
                Ok(flattening) => begun.push((*desk, flattening)),
                Err(error) if error.0 == StatusCode::CONFLICT => skipped = Some(error),
                Err((status, code, message)) => {
                    failed = Some((status, code, format!("account {}: {message}", desk.name)));
                }
            }
        }
        failed
            .or(skipped.filter(|_| begun.is_empty()))
            .map_or(Ok(begun), Err)
    }

    /// Halts one account or all, or resumes; with `cancel`, their orders are canceled, too.
    pub(super) fn halt(&self, is_halted: bool, asked: &HttpRequest) -> Outcome {
        let Halt { account, cancel } = body(asked)?;
        if cancel && !is_halted {
            return Err(wrong("a resume cancels nothing".into()));
        }
        let (scope, desks) = match &account {
            Some(name) => (HaltScope::Account, vec![self.desk(name)?]),
            None => (HaltScope::AllAccounts, self.desks.iter().collect()),
        };
        let are_all_halted = desks.iter().any(|it| it.has_halt(HaltScope::AllAccounts));
        if !is_halted && scope == HaltScope::Account && are_all_halted {
            let message = "all accounts are halted: resume without an account first";
            return Err((StatusCode::CONFLICT, "halted", message.into()));
        }
        // It also holds for accounts that are added later.
        account_worker::set_halt(&self.data_dir, account.as_deref(), is_halted).map_err(lost)?;
        desks.iter().for_each(|desk| desk.decide());
        if cancel {
            let wanted = Flatten {
                cancel_only: true,
                ..Flatten::default()
            };
            let desks: Vec<&Desk> = desks.iter().map(|desk| &***desk).collect();
            match self.leave_all(&desks, &wanted) {
                // The halt holds also where no order can be canceled.
                Ok(_) | Err((StatusCode::CONFLICT, ..)) => {}
                Err(error) => return Err(error),
            }
        }
        let halted = self
            .desks
            .iter()
            .filter(|it| it.has_halt(HaltScope::Account));
        let halted: Vec<&str> = halted.map(|desk| &*desk.name).collect();
        let response = json!({"halted": is_halted, "canceling": cancel, "haltedAccounts": halted});
        Ok((StatusCode::OK, response))
    }
}

fn nothing() -> ApiFailure {
    missing("exit of this account: POST begins one")
}
