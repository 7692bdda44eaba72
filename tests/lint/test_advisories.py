"""Checks the gate's step for advisories with the real cargo-deny, and a local repository in place of RustSec's."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ADVISORY = """```toml
[advisory]
id = "RUSTSEC-2020-0001"
package = "{crate}"
date = "2020-01-01"

[versions]
patched = []
```

# Every version is vulnerable

Made up for a test.
"""


def check_advisories(crate):
    """Runs the step with a database that has an advisory for `crate`. Without a crate, there is no database."""
    with tempfile.TemporaryDirectory() as folder:
        database, config = Path(folder, "database"), Path(folder, "deny.toml")
        if crate:
            (database / "crates" / crate).mkdir(parents=True)
            (database / "crates" / crate / "RUSTSEC-2020-0001.md").write_text(ADVISORY.format(crate=crate))
            git = ["git", "-c", "user.name=tests", "-c", "user.email=tests@localhost", "-c", "commit.gpgSign=false"]
            for command in ["init -b main", "add .", "commit -m tests"]:
                subprocess.run([*git, *command.split()], cwd=database, check=True, capture_output=True)
        policy = (ROOT / "deny.toml").read_text()
        config.write_text(policy.replace("[advisories]", f'[advisories]\ndb-path = "{folder}/fetched"'))
        env = os.environ | {
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.file://{database}.insteadOf",
            "GIT_CONFIG_VALUE_0": "https://github.com/RustSec/advisory-db",
        }
        command = [ROOT / "tests/scripts/check-advisories", "--config", config]
        result = subprocess.run(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return result.returncode, result.stdout


class Advisories(unittest.TestCase):
    def test_finding_fails(self):
        status, output = check_advisories("tokio")
        self.assertNotEqual(status, 0, output)
        self.assertIn("RUSTSEC-2020-0001", output)

    def test_missing_database_is_reported_and_passes(self):
        status, output = check_advisories(None)
        self.assertEqual(status, 0, output)
        self.assertIn("advisories not checked", output)
