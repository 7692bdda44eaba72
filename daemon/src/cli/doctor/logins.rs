//! Checks that the issuers' key sets and the application's route for logins are reachable.

use super::{CheckContext, Finding, hooks::try_connect};
use crate::auth::jwt::JwtVerifier;

const CHECK_LABEL: &str = "logins";

pub(super) async fn check_logins(context: &CheckContext) -> Vec<Finding> {
    let auth = &context.config.auth;
    let verifier = match JwtVerifier::new(&auth.jwt, None) {
        Ok(verifier) => verifier,
        Err(error) => return vec![Finding::problem(CHECK_LABEL, error)],
    };
    let mut findings = Vec::new();
    for (issuer, result) in verifier.probe_key_sets().await {
        findings.push(match result {
            Ok(()) => Finding::ok(CHECK_LABEL, format!("{issuer}: fetched its keys")),
            Err(error) => Finding::warning(
                CHECK_LABEL,
                format!("{issuer}: cannot fetch its keys: {error}"),
            )
            .with_advice("check auth.jwt.issuer and auth.jwt.jwks_url"),
        });
    }
    if let Some(forward) = &auth.forward {
        let url = &forward.url;
        findings.push(
            match try_connect(url.expose(), forward.proxy.as_ref()).await {
                Ok(()) if forward.proxy.is_some() => {
                    Finding::ok(CHECK_LABEL, format!("{url}: its proxy is reachable"))
                }
                Ok(()) => Finding::ok(CHECK_LABEL, format!("{url}: its host is reachable")),
                Err(error) => {
                    Finding::warning(CHECK_LABEL, format!("{url}: cannot connect: {error}"))
                        .with_advice("start the application, or correct auth.forward.url")
                }
            },
        );
    }
    findings
}
