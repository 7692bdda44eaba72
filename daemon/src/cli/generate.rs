//! `tidings generate`: man pages and shell completions, derived from the argument definitions.

use std::{io, path::PathBuf};

use clap::CommandFactory;

use super::args::{Cli, GenerateCommand};

/// Error from writing man pages. Some of them may have been written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write man pages to {}: {error}", dir.display())]
pub(super) struct ManPageWriteError {
    dir: PathBuf,
    error: io::Error,
}

/// Runs a `tidings generate` subcommand and returns its output.
pub(super) fn run(command: GenerateCommand) -> Result<String, ManPageWriteError> {
    match command {
        GenerateCommand::Man { folder: dir } => {
            let written = std::fs::create_dir_all(&dir)
                .and_then(|()| clap_mangen::generate_to(Cli::command(), &dir));
            match written {
                Ok(()) => Ok(String::new()),
                Err(error) => Err(ManPageWriteError { dir, error }),
            }
        }
        GenerateCommand::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "tidings", &mut text);
            Ok(String::from_utf8_lossy(&text).into_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Collects the expected file name and description of each page: `tidings.1`, `tidings-user.1`…
    fn collect_expected_man_pages(
        command: &clap::Command,
        name: &str,
        pages: &mut Vec<(String, String)>,
    ) {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        pages.push((format!("{name}.1"), about));
        for inner in command.get_subcommands().filter(|it| !it.is_hide_set()) {
            collect_subcommand_man_pages(inner, name, pages);
        }
    }

    fn collect_subcommand_man_pages(
        inner: &clap::Command,
        outer: &str,
        all: &mut Vec<(String, String)>,
    ) {
        collect_expected_man_pages(inner, &format!("{outer}-{}", inner.get_name()), all);
    }

    #[test]
    fn every_command_has_a_man_page() {
        let folder = tempfile::tempdir().unwrap();
        run(GenerateCommand::Man {
            folder: folder.path().join("man"),
        })
        .unwrap();
        let mut expected = Vec::new();
        collect_expected_man_pages(&Cli::command(), "tidings", &mut expected);
        assert!(expected.len() > 15, "{expected:?}");
        for (page, about) in expected {
            let text = std::fs::read_to_string(folder.path().join("man").join(&page));
            let text = text.unwrap_or_else(|error| panic!("{page}: {error}"));
            let first = about.split(['-', '\'', ',']).next().unwrap().trim();
            assert!(text.contains(first), "{page} does not contain {about:?}");
        }
    }

    #[test]
    fn completions_include_commands() {
        for shell in [
            clap_complete::Shell::Bash,
            clap_complete::Shell::Zsh,
            clap_complete::Shell::Fish,
        ] {
            let text = run(GenerateCommand::Completions { shell }).unwrap();
            for name in ["serve", "reload", "session", "--config"] {
                let name = name.trim_start_matches('-');
                assert!(text.contains(name), "{shell} lacks {name}");
            }
        }
    }
}
