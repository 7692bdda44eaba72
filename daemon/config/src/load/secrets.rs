//! Secrets read from separate files (`*_file` settings), such as container secret mounts.

use std::path::Path;

use tidings_common::secret::{SecretFile, copy_paste_mistake_warning};
use tidings_common::shell_syntax::{self, UnexpandedShellSyntax};
use tidings_common::text_file::redact_path;

use super::super::problem::{ProblemCollector, SettingProblem};
use super::super::value_type::{self, ValueType};
use super::super::{Config, Secret};
use super::RawSetting;

/// Reads each configured `*_file` into the corresponding secret setting.
pub(super) fn read_secret_files(config: &mut Config, problems: &mut ProblemCollector) {
    let mongodb = &mut config.mongodb;
    let (key, file) = ("mongodb.uri", mongodb.uri_file.as_deref());
    read_secret_file(
        key,
        file,
        &mut mongodb.uri,
        &value_type::OPTIONAL_MONGODB_URI_TYPE,
        problems,
    );
    let session = &mut config.session;
    let (key, file) = ("session.secret", session.secret_file.as_deref());
    let passphrase = &value_type::OPTIONAL_PASSPHRASE_TYPE;
    read_secret_file(key, file, &mut session.secret, passphrase, problems);
    let admin_ui = &mut config.admin_ui;
    let key = "admin_ui.password_hash";
    let file = admin_ui.password_hash_file.as_deref();
    let hash = &value_type::OPTIONAL_PASSWORD_HASH_TYPE;
    read_secret_file(key, file, &mut admin_ui.password_hash, hash, problems);
    for jwt in &mut config.auth.jwt {
        let (key, file) = ("auth.jwt.secret", jwt.secret_file.as_deref());
        let secret = &value_type::OPTIONAL_SECRET_TYPE;
        read_secret_file(key, file, &mut jwt.secret, secret, problems);
    }
    for hook in &mut config.hooks {
        let (key, file) = ("hooks.secret", hook.secret_file.as_deref());
        let secret = &value_type::OPTIONAL_SECRET_TYPE;
        read_secret_file(key, file, &mut hook.secret, secret, problems);
    }
}

/// Reads the file named by `<key>_file`, if that is set, into `secret`.
fn read_secret_file(
    key: &str,
    file: Option<&Path>,
    secret: &mut Option<Secret>,
    kind: &ValueType<Option<Secret>>,
    problems: &mut ProblemCollector,
) {
    let Some(path) = file else { return };
    let mut reject = |message: String| {
        problems.add_error(SettingProblem {
            key: format!("{key}_file"),
            value: Some(toml::Value::String(redact_path(path)).to_string()),
            source: None,
            message,
        });
    };
    if secret.is_some() {
        return reject(format!("{key} is set too; set only one of them"));
    }
    let file = match SecretFile::read(path) {
        Ok(file) => file,
        Err(error) => return reject(format!("cannot be read: {error}")),
    };
    let unexpanded =
        match shell_syntax::check_unexpanded_secret(&file.text, "write the value itself") {
            Some(UnexpandedShellSyntax::Reject(reason)) => return reject(reason),
            Some(UnexpandedShellSyntax::Warn(message)) => Some(message),
            None => None,
        };
    match (kind.parse_raw)(RawSetting::EnvString(&file.text)) {
        Ok(Some(found)) => {
            *secret = Some(found);
            let warnings = [
                file.bom_warning(),
                copy_paste_mistake_warning(&file.text),
                unexpanded.as_deref(),
            ];
            for message in warnings.into_iter().flatten() {
                problems.add_warning(format!("{key}_file: {message}"));
            }
        }
        Ok(None) => reject("is empty".to_owned()),
        Err(invalid) => {
            let detail = invalid.0.map(|detail| format!(" ({detail})"));
            let allowed = kind.allowed_values;
            reject(format!(
                "must contain {allowed}{}",
                detail.unwrap_or_default()
            ));
        }
    }
}
