//! The version of the running program, and the commit from which it was built.

use std::sync::OnceLock;

/// The version that all crates and packages share.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Set at run time, so that a new commit recompiles no library.
static COMMIT: OnceLock<Option<&'static str>> = OnceLock::new();

/// Records the commit at the start of `main`. Later calls have no effect.
pub fn set_commit(commit: Option<&'static str>) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the abbreviated commit, if the program was built in a Git checkout.
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied().flatten()
}

/// Returns the text that `--version` prints after the program's name.
pub fn long_version() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    match commit() {
        Some(commit) => TEXT.get_or_init(|| format!("{VERSION}\ncommit {commit}")),
        None => VERSION,
    }
}

/// Appends a commit as the build metadata of Semantic Versioning: `1.2.3+0123abcd`.
pub fn join_commit(version: &str, commit: Option<&str>) -> String {
    match commit {
        Some(commit) => format!("{version}+{commit}"),
        None => version.to_owned(),
    }
}

/// Splits the result of [`join_commit`] into the version and the commit.
pub fn split_commit(text: &str) -> (&str, Option<&str>) {
    match text.split_once('+') {
        Some((version, commit)) => (version, Some(commit)),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_optional_build_metadata() {
        for (text, version, commit) in [
            ("0.1.0", "0.1.0", None),
            ("1.2.3-rc.1+0123abcd", "1.2.3-rc.1", Some("0123abcd")),
        ] {
            assert_eq!(join_commit(version, commit), text);
            assert_eq!(split_commit(text), (version, commit));
        }
    }
}
