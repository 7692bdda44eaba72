//! Digests of the key and certificate files that settings name, so that a reload notices a new
//! file under an old path.
//!
//! The contents of a `*_file` become a setting's value, and `acme.ca` is read at each use. Neither
//! needs a digest.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use super::{ClusterKeySource, Config};

/// The digest of each file at the time of loading, by its setting and path. `None` if it was
/// unreadable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileDigests(BTreeMap<(&'static str, PathBuf), Option<u64>>);

impl FileDigests {
    pub(super) fn read(config: &Config) -> Self {
        let files = named_files(config).into_iter();
        let digests = files.map(|(setting, path)| {
            let digest = read_digest(&path);
            ((setting, path), digest)
        });
        Self(digests.collect())
    }

    /// Returns the settings that name the same file in both, but with other contents.
    pub(super) fn replaced_files<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let is_replaced =
            |(file, digest): &(_, _)| other.0.get(*file).is_some_and(|it| it != *digest);
        self.0
            .iter()
            .filter(is_replaced)
            .map(|((setting, _), _)| *setting)
    }

    /// Takes the digests of the files of `[tls]` from `other`.
    pub(super) fn copy_certificate_from(&mut self, other: &Self) {
        let is_certificate = |(setting, _): &(&str, PathBuf)| setting.starts_with("tls.");
        self.0.retain(|file, _| !is_certificate(file));
        let digests = other.0.iter().filter(|(file, _)| is_certificate(file));
        self.0
            .extend(digests.map(|(file, digest)| (file.clone(), *digest)));
    }
}

fn named_files(config: &Config) -> Vec<(&'static str, PathBuf)> {
    let mut files = Vec::new();
    let mut add =
        |setting, path: Option<&Path>| files.extend(path.map(|it| (setting, it.to_owned())));
    if let Some(tls) = &config.tls {
        add("tls.cert", Some(&tls.cert));
        add("tls.key", Some(&tls.key));
    }
    for issuer in &config.auth.jwt {
        // A key that the setting holds itself is no readable path.
        add(
            "auth.jwt.public_key",
            issuer.public_key.as_deref().map(Path::new),
        );
        add("auth.jwt.ca", issuer.ca.as_deref());
    }
    if let Some(forward) = &config.auth.forward {
        add("auth.forward.ca", forward.ca.as_deref());
    }
    for hook in &config.hooks {
        add("hooks.ca", hook.ca.as_deref());
    }
    if let Some(ClusterKeySource::File(path)) = &config.cluster.key {
        add("cluster.key", Some(path));
    }
    if let Some(uri) = &config.mongodb.uri {
        for path in &tidings_mongo::tls_file_paths(uri.expose()) {
            add("mongodb.uri", path.as_deref());
        }
    }
    files
}

fn read_digest(path: &Path) -> Option<u64> {
    // A pipe would lose its contents.
    let contents = path.is_file().then(|| std::fs::read(path))?.ok()?;
    let mut hasher = DefaultHasher::new();
    contents.hash(&mut hasher);
    Some(hasher.finish())
}
