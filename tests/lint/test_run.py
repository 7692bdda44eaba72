"""Checks that tests/run names everything that is missing before it builds, and how it reports its steps."""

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
        for name in "awk bash cc dirname find getconf grep ln mkdir mktemp rm sed sort tee touch tr uname".split():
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
        self.assertEqual((result.returncode, calls[-1]), (0, "test --no-fail-fast --workspace"), result)

    def test_unknown_part_is_a_usage_error(self):
        result, calls = run_on_bare_system("--long", "short", "nothing")
        self.assertEqual((result.returncode, calls), (64, []), result)
        self.assertIn("no part, feature or test file matches 'nothing'", result.stderr)


class Steps(unittest.TestCase):
    def run_steps(self, script):
        command = ["bash", "-euc", f"source scripts/steps.sh; {script}"]
        return subprocess.run(command, cwd=TESTS, capture_output=True, text=True, timeout=60)

    def test_run_goes_on_after_failures_and_ends_with_their_commands(self):
        result = self.run_steps(
            "repeat=again-a start_step a false; repeat=again-b step b false; "
            "step c echo went on; finish_steps; completed=all"
        )
        self.assertEqual(result.returncode, 1)
        self.assertIn("went on", result.stdout)
        self.assertNotIn("passed", result.stdout)
        self.assertRegex(result.stdout, "each failure:\n\n  # a\n  again-a\n\n  # b\n  again-b\n$")

    def test_step_ends_at_its_first_failed_command(self):
        result = self.run_steps("two() { false; echo second command; }; step a two; start_step b two; finish_steps")
        self.assertEqual((result.returncode, result.stdout.count(", FAILED")), (1, 4))
        self.assertNotIn("second command", result.stdout)

    def test_background_failure_shows_before_the_run_waits_for_it(self):
        result = self.run_steps(
            "start_step lint sh -c 'echo wrong; exit 3'; "
            "until [[ -s $report/steps ]]; do sleep 0.01; done; step tests true"
        )
        self.assertRegex(result.stdout, r"(?s)wrong\n<== lint: [^\n]*FAILED.*==> tests")

    def test_failure_of_a_required_step_ends_the_run_and_its_background_steps(self):
        # The run's output stays open for as long as `sleep` lives.
        result = self.run_steps("start_step slow sh -c 'sleep 100; true'; required_step build false; step tests true")
        self.assertEqual(result.returncode, 1)
        self.assertNotIn("==> tests", result.stdout)

    def test_report_has_the_cpu_time_of_each_step(self):
        busy = "python3 -c 'import time\nwhile time.process_time() < 2: pass'"
        result = self.run_steps(f"start_step busy {busy}; step idle sleep 2; finish_steps")
        self.assertRegex(result.stdout, r"(?m)^ +\d+ +[23]  busy$")
        self.assertRegex(result.stdout, r"(?m)^ +[1-9]\d* +0  idle$")

    def test_report_lists_the_slowest_files_first(self):
        result = self.run_steps(r"printf 'a\t2.5\nb\t4\na\t2.5\nc\t30\n' >>$TEST_TIMES")
        self.assertRegex(result.stdout, r" 30  c\n +5  a\n +4  b\n$")
