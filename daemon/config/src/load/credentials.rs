//! Settings from systemd credentials (`LoadCredential=` in `systemd.exec(5)`).
//!
//! Each credential is a file named after its setting, in a directory that only the service can
//! read.

use std::path::Path;

use tidings_common::secret::SecretFile;
use toml::Value;

use super::super::keys::SECTIONS;
use super::super::problem::SettingProblem;
use super::{ConfigLoader, RawSetting, SettingLocation, SettingSource, parse_and_assign_setting};

/// Environment variable in which systemd passes the credentials directory.
pub(super) const CREDENTIALS_DIR_VAR: &str = "CREDENTIALS_DIRECTORY";

/// Conversion from a credential file to a setting's value.
#[derive(Clone, Copy)]
enum CredentialFormat {
    /// The value is the file's path.
    FilePath,
    /// The value is the file's contents without the trailing newline.
    FileContents,
    /// The value is a list with one item per line.
    ListOfLines,
}

/// Settings that can come from a credential. Other files in the directory are ignored.
const SYSTEMD_CREDENTIAL_SETTINGS: [(&str, &str, CredentialFormat); 9] = [
    ("tls", "cert", CredentialFormat::FilePath),
    ("tls", "key", CredentialFormat::FilePath),
    ("cluster", "key", CredentialFormat::FilePath),
    ("auth", "api_key", CredentialFormat::FileContents),
    ("auth", "secrets", CredentialFormat::ListOfLines),
    ("auth.jwt", "secret", CredentialFormat::FileContents),
    ("mongodb", "uri", CredentialFormat::FileContents),
    ("session", "secret", CredentialFormat::FileContents),
    ("admin_ui", "password_hash", CredentialFormat::FileContents),
];

impl ConfigLoader {
    /// Applies the credentials found in `dir`.
    pub(super) fn apply_systemd_credentials(&mut self, dir: &Path) {
        for (section, key, read_as) in SYSTEMD_CREDENTIAL_SETTINGS {
            let name = format!("{section}.{key}");
            let path = dir.join(&name);
            if !path.is_file() {
                continue;
            }
            let value = match read_as {
                CredentialFormat::FilePath => Ok(Value::from(path.to_string_lossy().into_owned())),
                CredentialFormat::FileContents | CredentialFormat::ListOfLines => {
                    SecretFile::read(&path).map(|file| {
                        let empty = file
                            .text
                            .is_empty()
                            .then_some("the credential is empty, so the setting has no value");
                        if let Some(message) = empty.or(file.bom_warning()) {
                            self.problems.add_warning(format!("{name}: {message}"));
                        }
                        match read_as {
                            CredentialFormat::ListOfLines => parse_secret_lines(&file.text),
                            _ => Value::from(file.text),
                        }
                    })
                }
            };
            match value {
                Ok(value) => self.apply_systemd_credential(section, key, &value),
                Err(error) => self.problems.add_error(SettingProblem {
                    key: name.clone(),
                    value: None,
                    source: Some(SettingSource::SystemdCredential(name)),
                    message: format!("cannot be read: {error}"),
                }),
            }
        }
    }

    fn apply_systemd_credential(
        &mut self,
        section: &'static str,
        key: &'static str,
        value: &Value,
    ) {
        let location = SettingLocation {
            table_path: section,
            name: key,
            source: SettingSource::SystemdCredential(format!("{section}.{key}")),
            sibling_keys: &[],
        };
        let raw = RawSetting::TomlValue(value);
        if section == "auth.jwt" {
            return self.apply_first_issuer_setting(location, raw);
        }
        let section = SECTIONS.iter().find(|known| known.name == section);
        let keys = section
            .expect("every credential belongs to a known section")
            .keys;
        parse_and_assign_setting(&mut self.config, keys, location, raw, &mut self.problems);
    }
}

/// Parses cookie secrets, one per line.
fn parse_secret_lines(text: &str) -> Value {
    let lines = text.split(['\r', '\n']).map(str::trim);
    let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    lines.into()
}
