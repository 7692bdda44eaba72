//! Admission: what the control plane decides over a CONNECT before the shard lets a client in.
//!
//! The handler says whether and as whom; then a client that comes back under a `pid` gets its
//! record, if it is still that user's and the history can prove what was missed.

use serde_json::value::RawValue;
use tidings_storage::json;

use super::context::Plane;
use crate::{
    handler::{Admission, ConnectRequest, Refusal},
    recovery::socket_state::Opened,
};

/// Decides over a CONNECT.
pub(crate) async fn admit(
    plane: &Plane,
    request: ConnectRequest,
) -> Result<(Admission, Opened), Refusal> {
    let namespace = request.namespace.clone();
    let asked = Recovery::of(plane, &request);
    let admission = plane.handler.connect(request).await?;
    let opened = match asked {
        Recovery::No => Opened::Plain,
        Recovery::Asked { pid, offset } => {
            let recovery = &plane.recovery;
            recovery.open(&namespace, &admission, pid, offset).await?
        }
    };
    Ok((admission, opened))
}

/// Decides over a CONNECT at once, where neither the handler nor a record must be waited for.
pub(crate) fn admit_now(
    plane: &Plane,
    request: &ConnectRequest,
) -> Option<Result<(Admission, Opened), Refusal>> {
    let opened = match Recovery::of(plane, request) {
        Recovery::No => Opened::Plain,
        Recovery::Asked { pid: Some(_), .. } => return None,
        Recovery::Asked { pid: None, offset } => plane.recovery.fresh(offset),
    };
    let decided = plane.handler.connect_now(request)?;
    Some(decided.map(|admission| (admission, opened)))
}

/// Whether a client may recover, and what it presents for it.
enum Recovery {
    /// It may not, or does not want to.
    No,
    Asked {
        pid: Option<String>,
        offset: Option<String>,
    },
}

impl Recovery {
    fn of(plane: &Plane, request: &ConnectRequest) -> Self {
        let recoverable = plane
            .handler
            .namespace(&request.namespace)
            .is_some_and(|rules| rules.recoverable);
        if !recoverable || !request.handshake.recovery {
            return Recovery::No;
        }
        // All else of the payload is the handler's.
        let auth = request.auth.as_deref().map_or("null", RawValue::get);
        let found = json::members(auth, ["pid", "offset", "recovery"]);
        let [pid, offset, recovery] = found.unwrap_or_default();
        if recovery.is_some_and(|recovery| recovery.get() == "false") {
            return Recovery::No;
        }
        Recovery::Asked {
            pid: pid.and_then(text),
            offset: offset.and_then(text),
        }
    }
}

/// What a string says; of one that was cut within a character, which is nobody's `pid` and proves
/// nothing as an offset, the JSON.
fn text(member: &RawValue) -> Option<String> {
    let json = member.get();
    let is_string = json.starts_with('"');
    is_string.then(|| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}
