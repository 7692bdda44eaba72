//! Credentials of systemd (`systemd.exec(5)`, `LoadCredential=`): files named as the settings they
//! are for, in a folder that only the service can read.

use std::path::Path;

use tidings_base::secret::SecretFile;
use toml::Value;

use super::super::keys::SECTIONS;
use super::super::problem::Problem;
use super::{Loader, Location, RawSetting, Source, assign};

/// Names the folder.
pub(super) const CREDENTIALS_DIR_VAR: &str = "CREDENTIALS_DIRECTORY";

/// How a file becomes a value.
#[derive(Clone, Copy)]
enum CredentialFormat {
    /// The setting names a file: this one.
    Path,
    /// The setting is its text, without the last line's end.
    Text,
    /// The setting is a list, one item a line.
    Lines,
}

/// The settings that a credential can set. Others in the folder are somebody else's.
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
    /// Applies the credentials in a folder.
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
        let keys = section.expect("credentials are of sections").keys;
        let raw = RawSetting::File(value);
        assign(&mut self.config, keys, location, raw, &mut self.problems);
    }
}

/// The secrets that sign cookies. What an earlier release signed with a byte-order mark stays valid.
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
