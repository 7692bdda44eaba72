"""Checks that the README's two commands, `cargo run` and `cargo test --workspace`, share their build."""

import subprocess
import unittest
from pathlib import Path

import tomllib

ROOT = Path(__file__).resolve().parents[2]


def crates_with_features(edges, *selection):
    command = ["cargo", "tree", "--locked", "--prefix=none", "--format={p} {f}", f"--edges={edges}", *selection]
    lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {line.removesuffix(" (*)") for line in lines}


class SharedBuild(unittest.TestCase):
    def test_the_workspace_adds_no_feature_to_the_daemons_crates(self):
        # Build scripts and macros get their own features, which could hide a difference in the program's.
        for edges in ("normal,no-proc-macro", "normal,build"):
            daemon = crates_with_features(edges)
            self.assertTrue(any(it.startswith("tokio ") for it in daemon))
            self.assertEqual(daemon - crates_with_features(f"{edges},dev", "--workspace"), set())

    def test_tests_have_no_profile_of_their_own(self):
        self.assertNotIn("test", tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"])
