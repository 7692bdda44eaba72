//! Credentials of systemd (`systemd.exec(5)`, `LoadCredential=`): files named as the settings they
//! are for, in a folder that only the service can read.

use std::path::Path;

use tidings_base::secret::SecretFile;
use toml::Value;

use super::super::keys::SECTIONS;
use super::super::problem::Problem;
use super::{Loader, Place, Raw, Source, assign};

/// Names the folder.
pub(super) const FOLDER_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// How a file becomes a value.
#[derive(Clone, Copy)]
enum As {
    /// The setting names a file: this one.
    Path,
    /// The setting is its text, without the last line's end.
    Text,
    /// The setting is a list, one item a line.
    Lines,
}

/// The settings that a credential can set. Others in the folder are somebody else's.
const CREDENTIALS: [(&str, &str, As); 8] = [
    ("tls", "cert", As::Path),
    ("tls", "key", As::Path),
    ("cluster", "key", As::Path),
    ("auth", "api_key", As::Text),
    ("auth", "secrets", As::Lines),
    ("mongodb", "uri", As::Text),
    ("session", "secret", As::Text),
    ("admin_ui", "password_hash", As::Text),
];

impl Loader {
    /// Applies the credentials in a folder.
    pub(super) fn credentials(&mut self, folder: &Path) {
        for (section, key, read_as) in CREDENTIALS {
            let name = format!("{section}.{key}");
            let path = folder.join(&name);
            if !path.is_file() {
                continue;
            }
            let value = match read_as {
                As::Path => Ok(Value::from(path.to_string_lossy().into_owned())),
                As::Text | As::Lines => SecretFile::read(&path).map(|file| {
                    let empty = file
                        .text
                        .is_empty()
                        .then_some("the credential is empty, so the setting has no value");
                    if let Some(what) = empty.or(file.bom_warning()) {
                        self.problems.remark(format!("{name}: {what}"));
                    }
                    match read_as {
                        As::Lines => lines(&file),
                        _ => Value::from(file.text),
                    }
                }),
            };
            match value {
                Ok(value) => self.credential(section, key, &value),
                Err(error) => self.problems.add(Problem {
                    key: name.clone(),
                    value: None,
                    source: Some(Source::Credential(name)),
                    what: format!("cannot be read: {error}"),
                }),
            }
        }
    }

    fn credential(&mut self, section: &'static str, key: &'static str, value: &Value) {
        let place = Place {
            table: section,
            name: key,
            source: Source::Credential(format!("{section}.{key}")),
            beside: &[],
        };
        let section = SECTIONS.iter().find(|known| known.name == section);
        let keys = section.expect("credentials are of sections").keys;
        let raw = Raw::File(value);
        assign(&mut self.config, keys, place, raw, &mut self.problems);
    }
}

/// The secrets that sign cookies. What an earlier release signed with a byte-order mark stays valid.
fn lines(file: &SecretFile) -> Value {
    let lines = file.text.split(['\r', '\n']).map(str::trim);
    let mut lines: Vec<String> = lines
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect();
    let marked = lines.first().filter(|_| file.has_bom);
    lines.extend(marked.map(|first| format!("\u{feff}{first}")));
    lines.into()
}
