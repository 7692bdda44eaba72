"""Checks that tests/run names everything that is missing before it builds, and reports its background steps."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]


def run_on_bare_system(*args):
    """Runs a copy of the scripts without a package manager. Returns the result and the calls of cargo."""
    with tempfile.TemporaryDirectory() as root:
        tests, programs, calls = Path(root, "tests"), Path(root, "bin"), Path(root, "calls")
        programs.mkdir()
        calls.touch()
        shutil.copytree(TESTS / "scripts", tests / "scripts")
        for name in ["run", "isolate"]:
            shutil.copy(TESTS / name, tests)
        for name in ["scenarios", "models"]:
            shutil.copytree(TESTS / name, tests / name)
        shutil.copy(TESTS.parent / "Cargo.toml", root)
        for name in "awk bash cc dirname find getconf grep ln mkdir sed sort tr uname".split():
            (programs / name).symlink_to(shutil.which(name))
        (programs / "cargo").write_text(f'#!/bin/sh\necho "$*" >>"{calls}"\n')
        (programs / "cargo").chmod(0o755)
        result = subprocess.run([tests / "run", *args], env={"PATH": programs}, capture_output=True, text=True)
        return result, [call for call in calls.read_text().splitlines() if "--version" not in call]


class Run(unittest.TestCase):
    def test_all_missing_programs_are_named_before_any_build(self):
        result, calls = run_on_bare_system()
        self.assertEqual((result.returncode, calls), (1, []), result)
        for name in ["Node.js", "Chromium", "promtool", "micromamba"]:
            self.assertIn(name, result.stderr)

    def test_workspace_needs_only_rust_and_a_c_compiler(self):
        result, calls = run_on_bare_system("workspace")
        self.assertEqual((result.returncode, calls[-1]), (0, "test --workspace"), result)

    def test_unknown_part_is_a_usage_error(self):
        result, calls = run_on_bare_system("--long", "short", "nothing")
        self.assertEqual((result.returncode, calls), (64, []), result)
        self.assertIn("no part, feature or test file matches 'nothing'", result.stderr)


class BackgroundSteps(unittest.TestCase):
    def run_steps(self, script):
        command = ["bash", "-euc", f"source scripts/steps.sh; {script}"]
        return subprocess.run(command, cwd=TESTS, capture_output=True, text=True, timeout=60)

    def test_failure_ends_the_run_with_its_output(self):
        result = self.run_steps("start_step lint sh -c 'echo wrong; exit 3'; step other true; finish_step lint; true")
        self.assertEqual(result.returncode, 3)
        self.assertIn("==> lint\nwrong", result.stdout)
        self.assertIn('FAILED at "lint"', result.stderr)

    def test_failure_of_another_step_stops_it(self):
        # The run's output stays open for as long as `sleep` lives.
        result = self.run_steps("start_step slow sh -c 'sleep 100; true' 3>&1; step other false")
        self.assertEqual(result.returncode, 1)
