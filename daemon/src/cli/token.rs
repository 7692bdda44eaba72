//! `tidings token check`: verifies a token as the node would, and explains the result.

use std::{
    io::{self, IsTerminal, Write},
    process::ExitCode,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use tidings_common::clock::now_ms;
use tidings_config::{Config, JwtSettings};
use tidings_util::timestamp::format_rfc3339;

use super::{
    CliError, UNAVAILABLE_EXIT_CODE,
    admin::{self, TargetNode},
    args::TargetNodeArgs,
    output::format_key_value_lines,
};
use crate::auth::{
    admin_rpc::{AdminCall, response::LastLogout},
    jwt::{JwtVerifier, TokenError, strip_bearer_scheme, unverified_claims},
};

/// Loads the configured keys.
pub(super) fn load_verifier(config: &Config) -> Result<JwtVerifier, CliError> {
    JwtVerifier::new(&config.auth.jwt, None).map_err(CliError::InvalidTokenSettings)
}

/// Checks a token, or the one on standard input. Returns the report and the exit code.
pub(super) fn check(
    token: Option<String>,
    target: &TargetNodeArgs,
) -> Result<(String, ExitCode), CliError> {
    let node = TargetNode::resolve(target)?;
    let config = node.settings()?;
    let verifier = load_verifier(config)?;
    if !verifier.is_enabled() {
        let message = "the configuration has no [auth.jwt] table; is --config missing?";
        return Err(CliError::InvalidTokenSettings(message.to_owned()));
    }
    let token = token
        .map_or_else(read_token, Ok)
        .map_err(CliError::ReadToken)?;
    let token = strip_bearer_scheme(&token);
    let verified = admin::block_on(async { Ok(verifier.verify(token, now_ms()).await) })?;
    let mut fields: Vec<(&str, Value)> = Vec::new();
    let result = verified.and_then(|verified| {
        fields.push(("user", verified.user.as_str().into()));
        let expires = verified.login.expires_at_ms.map(format_rfc3339);
        fields.push((
            "expires",
            expires.unwrap_or_else(|| "never".to_owned()).into(),
        ));
        if !config.auth.user_id_rule().allows(&verified.user) {
            return Err(TokenError::UserOutsideRule);
        }
        let mut is_node_running = true;
        let logout_ms = verified.login.last_logout_ms(&verified.user, |key| {
            let response = last_logout_ms(target, key);
            is_node_running &= response.is_some();
            response.flatten()
        });
        if !is_node_running {
            fields.push((
                "note",
                "no node is running, so logouts were not checked".into(),
            ));
        }
        verified.check_logout(logout_ms)
    });
    let (status, exit_code) = match &result {
        Ok(()) => ("accepted", ExitCode::SUCCESS),
        Err(TokenError::KeysUnavailable(_)) => ("unknown", ExitCode::from(UNAVAILABLE_EXIT_CODE)),
        Err(_) => ("rejected", ExitCode::FAILURE),
    };
    fields.insert(0, ("result", status.into()));
    let claims = unverified_claims(token).and_then(|json| serde_json::from_str(json.get()).ok());
    if let Err(error) = &result {
        fields.push(("reason", error.to_string().into()));
        let hint = hint(
            error,
            &config.auth.jwt,
            claims.as_ref().unwrap_or(&Value::Null),
        );
        fields.extend(hint.map(|hint| ("hint", hint.into())));
    }
    fields.extend(decode_header(token).map(|header| ("header", header)));
    fields.extend(claims.map(|claims| ("claims", claims)));
    Ok((format_report(target, fields), exit_code))
}

fn read_token() -> io::Result<String> {
    if io::stdin().is_terminal() {
        write!(io::stderr(), "Token: ")?;
    }
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line)
}

/// Asks the running node for a user's last logout. The outer `None` means that it did not answer.
fn last_logout_ms(target: &TargetNodeArgs, user: &str) -> Option<Option<u64>> {
    let (method, path, _) = AdminCall::GetLastLogout {
        user: user.to_owned(),
    }
    .to_http_request();
    let response = admin::send_request_to_running_node(target, method, &path).ok()?;
    let LastLogout { logout_ms } = admin::parse_response(&response).ok()?;
    Some(logout_ms)
}

/// Says what the settings expect, or what the token's times mean.
fn hint(error: &TokenError, issuers: &[JwtSettings], claims: &Value) -> Option<String> {
    let expected = |setting: &str, value: fn(&JwtSettings) -> Value| {
        let values: Vec<_> = issuers.iter().map(|it| value(it).to_string()).collect();
        format!("auth.jwt.{setting} is {}", values.join(" or "))
    };
    let times = |names: &[&str]| {
        let time = |name: &&str| {
            Some(format!(
                "{name} is {}",
                format_rfc3339((claims[name].as_f64()? * 1000.0) as u64)
            ))
        };
        let times: Vec<_> = names.iter().filter_map(time).collect();
        format!(
            "{}, and it is now {}",
            times.join(", "),
            format_rfc3339(now_ms())
        )
    };
    Some(match error {
        TokenError::WrongIssuer => expected("issuer", |it| json!(it.issuer)) + "; it must match exactly",
        TokenError::WrongAudience => expected("audience", |it| json!(it.audience)),
        TokenError::WrongType => expected("token_type", |it| json!(it.token_type)),
        TokenError::InvalidClaim(name) if issuers.iter().any(|it| it.user_claim == *name) => {
            "set auth.jwt.user_claim to the claim with the user id".to_owned()
        }
        TokenError::InvalidClaim(name) if ["iat", "nbf", "exp"].contains(&&**name) => {
            "it must be a number of seconds since 1970".to_owned()
        }
        TokenError::InvalidClaim(_) => expected("require", |it| json!(it.require.to_string())),
        TokenError::InvalidSignature => "the token was signed with another secret or key, or was altered; see also auth.jwt.secret_base64".to_owned(),
        TokenError::WrongAlgorithm => {
            "HS256, HS384 and HS512 need auth.jwt.secret, and the others a public key; see also auth.jwt.algorithms".to_owned()
        }
        TokenError::Expired => times(&["exp"]),
        TokenError::NotYetValid { .. } => times(&["iat", "nbf"]),
        TokenError::TooFarAhead | TokenError::ExpiryTooFarAhead => {
            "divide a time such as JavaScript's Date.now() by 1000".to_owned()
        }
        TokenError::ForeignUser => "give each issuer a user_prefix that begins with no other's".to_owned(),
        TokenError::UnknownAge => "add iat to the tokens, or set auth.jwt.lifetime".to_owned(),
        _ => return None,
    })
}

/// Decodes a token's header, even one that the verifier rejects.
fn decode_header(token: &str) -> Option<Value> {
    let encoded = token.split('.').next()?;
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
}

fn format_report(target: &TargetNodeArgs, fields: Vec<(&str, Value)>) -> String {
    let object = fields
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value));
    admin::format_output(target, &Value::Object(object.collect()), |report| {
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        let fields = report.as_object().into_iter().flatten();
        let lines: Vec<_> = fields
            .map(|(name, value)| (name.as_str(), text(value)))
            .collect();
        format_key_value_lines(&Vec::from_iter(
            lines.iter().map(|(name, value)| (*name, value.as_str())),
        ))
    })
}
