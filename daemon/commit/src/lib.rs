//! The Git commit from which a program is built.
//!
//! A build script would recompile its package's library after each commit. A macro recompiles only
//! the crate that calls it, so call it only in a `main.rs`. `tests/lint/test_version.py` tests it.

use proc_macro::TokenStream;
use std::{env, path::Path, process::Command};

/// Length of the abbreviated hash. Git's own choice would differ between clones.
const HASH_DIGITS: usize = 8;

/// Expands to the abbreviated commit as an `Option<&'static str>`, which is `None` without Git or
/// outside a checkout. The calling package must be directly below the checkout's root.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let code = expand_commit().unwrap_or_else(|| "None".to_owned());
    code.parse().expect("the expansion is an expression")
}

fn expand_commit() -> Option<String> {
    let package = env::var_os("CARGO_MANIFEST_DIR")?;
    let root = Path::new(&package).parent()?;
    let hash = rev_parse(root, &["--verify", "HEAD"])?;
    let hash = hash.get(..HASH_DIGITS)?;
    let branch = rev_parse(root, &["--symbolic-full-name", "HEAD"])?;
    // Cargo recompiles a crate when a file that it includes changes or disappears.
    let watch = |name: &str| {
        let path = root.join(rev_parse(root, &["--git-path", name])?);
        let path = path.to_str().filter(|_| path.is_file())?;
        Some(format!("const _: &[u8] = include_bytes!({path:?});"))
    };
    let head = watch("HEAD")?;
    // A packed branch has no file. With none of these, the hash could become stale unnoticed.
    let candidates = ["reftable/tables.list", &branch, "logs/HEAD"];
    let tip = candidates.into_iter().find_map(watch)?;
    Some(format!("{{ {head} {tip} Some({hash:?}) }}"))
}

fn rev_parse(root: &Path, args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // Without `--git-dir`, Git would find a repository inside which the sources were unpacked.
    git.current_dir(root).args(["--git-dir=.git", "rev-parse"]);
    let output = git.args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
