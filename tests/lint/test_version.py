"""Checks that all packages have one version, and that programs learn their commit without needless builds."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import tomllib
import yaml

ROOT = Path(__file__).resolve().parents[2]
WORKSPACE = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
VERSION = WORKSPACE["package"]["version"]


def read(path):
    return (ROOT / path).read_text()


class Version(unittest.TestCase):
    def test_crates_inherit_it(self):
        """The Debian packages take their version from their crates."""
        for member in WORKSPACE["members"]:
            package = tomllib.loads(read(f"{member}/Cargo.toml"))["package"]
            self.assertEqual(package["version"], {"workspace": True}, member)

    def test_npm_packages_have_it(self):
        for name in ["client", "emitter", "socket.io"]:
            manifest, lock = (json.loads(read(f"packaging/{name}/{it}.json")) for it in ["package", "package-lock"])
            self.assertEqual({it["version"] for it in [manifest, lock, lock["packages"][""]]}, {VERSION}, name)

    def test_python_package_has_it(self):
        self.assertEqual(tomllib.loads(read("packaging/tidings-python/pyproject.toml"))["project"]["version"], VERSION)

    def test_chart_has_it(self):
        chart = yaml.safe_load(read("packaging/helm/tidings/Chart.yaml"))
        self.assertEqual([chart["version"], chart["appVersion"]], [VERSION, VERSION])

    def test_manual_has_it(self):
        self.assertEqual(re.search(r"^## (\d\S+)", read("CHANGELOG.md"), re.MULTILINE)[1], VERSION)
        pages = [*ROOT.glob("*.md"), *ROOT.glob("docs/*.md"), *ROOT.glob("packaging/*/README.md")]
        in_file_names = re.findall(r"tidings[a-z.-]*[-_](\d+\.\d+\.\d+)", "".join(map(read, pages)))
        self.assertEqual(set(in_file_names), {VERSION})


class Commit(unittest.TestCase):
    """Builds a small workspace with the real macro, and a package that has a library and a program."""

    def setUp(self):
        self.outer = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.outer / "the sources"
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        self.env |= {"GIT_CONFIG_GLOBAL": os.devnull, "CARGO_TARGET_DIR": "target"}
        shutil.copytree(ROOT / "daemon/commit/src", self.root / "commit/src")
        (self.root / "app/src").mkdir(parents=True)
        for name, text in {
            ".gitignore": "target",
            "Cargo.toml": 'workspace = { resolver = "3", members = ["app"] }',
            "commit/Cargo.toml": 'package = { name = "commit", edition = "2024" }\nlib.proc-macro = true',
            "app/Cargo.toml": 'package = { name = "app", edition = "2024" }\ndependencies.commit.path = "../commit"',
            "app/src/lib.rs": "",
            "app/src/main.rs": 'fn main() { print!("{}", Option::unwrap_or(commit::commit!(), "unknown")); }',
        }.items():
            (self.root / name).write_text(text)

    def output(self, *command):
        return subprocess.check_output(command, cwd=self.root, env=self.env, text=True)

    def git(self, *args):
        return self.output("git", "-c", "user.name=tests", "-c", "user.email=tests@localhost", *args)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message", "Test")
        return self.git("rev-parse", "HEAD")[:8]

    def build(self):
        """Returns the program's commit, and the kinds of targets that were compiled."""
        lines = self.output("cargo", "build", "--quiet", "--offline", "--message-format", "json").splitlines()
        compiled = [it["target"]["kind"][0] for it in map(json.loads, lines) if it.get("fresh") is False]
        return self.output("target/debug/app"), compiled

    def assert_stays_unknown(self):
        self.assertEqual(self.build()[0], "unknown")
        self.assertEqual(self.build(), ("unknown", []))

    def test_new_commit_recompiles_only_the_program(self):
        self.git("init", "--quiet")
        first = self.commit()
        self.assertEqual(self.build()[0], first)
        self.assertEqual(self.build(), (first, []))
        self.assertEqual((self.commit(), ["bin"]), self.build())

        self.git("pack-refs", "--all")
        self.build()
        self.assertEqual(self.build()[1], [])
        self.assertEqual((self.commit(), ["bin"]), self.build())

        self.git("checkout", "--quiet", first)
        self.assertEqual(self.build(), (first, ["bin"]))

        self.git("worktree", "add", "--quiet", "../worktree")
        self.root = self.outer / "worktree"
        self.assertEqual(self.build()[0], first)
        self.assertEqual((self.commit(), ["bin"]), self.build())

    def test_container_build_knows_the_commit(self):
        self.assertEqual(read(".containerignore"), read(".dockerignore"))
        self.git("init", "--quiet")
        commit = self.commit()
        self.git("pack-refs", "--all")
        kept = re.findall(r"^!(\.git/.+)", read(".containerignore"), re.MULTILINE)
        self.output("cp", "--recursive", "--parents", *kept, self.outer)
        shutil.rmtree(self.root / ".git")
        shutil.move(self.outer / ".git", self.root)
        self.output("sh", "-c", re.search(r"^RUN (mkdir .+)", read("packaging/Containerfile"), re.MULTILINE)[1])
        self.assertEqual(self.build()[0], commit)

    def test_surrounding_repository_is_ignored(self):
        self.git("init", "--quiet", self.outer)
        self.commit()
        self.assert_stays_unknown()

    def test_git_is_not_needed(self):
        self.git("init", "--quiet")
        self.commit()
        for name in ["cargo", "rustc", "cc", "ld"]:
            (self.outer / name).symlink_to(shutil.which(name))
        self.env["PATH"] = str(self.outer)
        self.assert_stays_unknown()
