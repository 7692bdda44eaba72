//! Settings from systemd credentials (`LoadCredential=` in `systemd.exec(5)`).
//!
//! Each credential is a file named after its setting, in a directory that only the service can
//! read.

use std::path::Path;

use tidings_common::secret::SecretFile;
use toml::Value;

use super::super::keys::SECTIONS;
use super::super::problem::Problem;
use super::{Loader, Location, RawSetting, Source, assign};

/// Environment variable in which systemd passes the credentials directory.
pub(super) const CREDENTIALS_DIR_VAR: &str = "CREDENTIALS_DIRECTORY";

/// Conversion from a credential file to a setting's value.
#[derive(Clone, Copy)]
enum CredentialFormat {
    /// The value is the file's path.
    Path,
    /// The value is the file's contents without the trailing newline.
    Text,
    /// The value is a list with one item per line.
    Lines,
}

/// Settings that can come from a credential. Other files in the directory are ignored.
const CREDENTIAL_SETTINGS: [(&str, &str, CredentialFormat); 8] = [
    ("tls", "cert", CredentialFormat::Path),
    ("tls", "key", CredentialFormat::Path),
    ("cluster", "key", CredentialFormat::Path),
    ("auth", "api_key", CredentialFormat::Text),
    ("auth", "secrets", CredentialFormat::Lines),
    ("mongodb", "uri", CredentialFormat::Text),
    ("session", "secret", CredentialFormat::Text),
    ("admin_ui", "password_hash", CredentialFormat::Text),
];

impl Loader {
    /// Applies the credentials found in `dir`.
    pub(super) fn apply_credentials(&mut self, dir: &Path) {
        for (section, key, read_as) in CREDENTIAL_SETTINGS {
            let name = format!("{section}.{key}");
            let path = dir.join(&name);
            if !path.is_file() {
                continue;
            }
            let value = match read_as {
                CredentialFormat::Path => Ok(Value::from(path.to_string_lossy().into_owned())),
                CredentialFormat::Text | CredentialFormat::Lines => {
                    SecretFile::read(&path).map(|file| {
                        let empty = file
                            .text
                            .is_empty()
                            .then_some("the credential is empty, so the setting has no value");
                        if let Some(message) = empty.or(file.bom_warning()) {
                            self.problems.warn(format!("{name}: {message}"));
                        }
                        match read_as {
                            CredentialFormat::Lines => lines(&file),
                            _ => Value::from(file.text),
                        }
                    })
                }
            };
            match value {
                Ok(value) => self.apply_credential(section, key, &value),
                Err(error) => self.problems.add(Problem {
                    key: name.clone(),
                    value: None,
                    source: Some(Source::Credential(name)),
                    message: format!("cannot be read: {error}"),
                }),
            }
        }
    }

    fn apply_credential(&mut self, section: &'static str, key: &'static str, value: &Value) {
        let location = Location {
            table: section,
            name: key,
            source: Source::Credential(format!("{section}.{key}")),
            sibling_keys: &[],
        };
        let section = SECTIONS.iter().find(|known| known.name == section);
        let keys = section
            .expect("every credential belongs to a known section")
            .keys;
        let raw = RawSetting::File(value);
        assign(&mut self.config, keys, location, raw, &mut self.problems);
    }
}

/// Parses cookie secrets, one per line.
///
/// An earlier release treated a byte-order mark as part of the first secret, so that variant is
/// appended to keep its cookies valid.
fn lines(file: &SecretFile) -> Value {
    let lines = file.text.split(['\r', '\n']).map(str::trim);
    let mut lines: Vec<String> = lines
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect();
    let with_bom = lines.first().filter(|_| file.has_bom);
    lines.extend(with_bom.map(|first| format!("\u{feff}{first}")));
    lines.into()
}
