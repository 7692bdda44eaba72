"""Checks the conditions for publishing a release, and its licence texts."""

import re
import runpy
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml
from test_version import ROOT, VERSION, read


class Release(unittest.TestCase):
    def test_tag_must_name_the_version(self):
        """The right tag may be refused for a placeholder, which test_prepare.py covers."""
        for tag, is_wrong in [(f"v{VERSION}", False), (VERSION, True)]:
            result = subprocess.run([ROOT / "packaging/release", "--check-tag", tag], capture_output=True, text=True)
            self.assertEqual("this version needs" in result.stderr, is_wrong, result)
            self.assertEqual(result.returncode, 1 if result.stderr else 0, result)

    def test_publishing_waits_for_the_tag_check_and_the_tests(self):
        jobs = yaml.safe_load(read(".github/workflows/release.yml"))["jobs"]
        self.assertIn("--check-tag", jobs["tag"]["steps"][-1]["run"])
        self.assertEqual(jobs["test"]["uses"], "./.github/workflows/test.yml")
        needs = {frozenset(job["needs"]) for job in jobs.values() if "write" in job.get("permissions", {}).values()}
        self.assertEqual(needs, {frozenset(["tag", "test", "test-files"])})

    def test_every_release_part_tests_the_files(self):
        job = yaml.safe_load(read(".github/workflows/release.yml"))["jobs"]["test-files"]
        parts = re.findall(r"^#   (\S+)", read("tests/scripts/release.sh"), re.MULTILINE)
        self.assertEqual({it["part"] for it in job["strategy"]["matrix"]["include"]}, set(parts))
        self.assertEqual((job["needs"], job["with"]["release"]), ("build", "${{ matrix.machine }}"))

    def test_manual_start_runs_every_job_and_publishes_nothing(self):
        jobs = yaml.safe_load(read(".github/workflows/release.yml"))["jobs"]
        self.assertEqual([name for name, job in jobs.items() if "if" in job], [])
        [draft] = [it for it in jobs["page"]["steps"] if "gh release" in it.get("run", "")]
        self.assertEqual(draft["if"], "github.event_name == 'push'")
        registry = "${{ github.event_name == 'push' && 'ghcr.io' || 'localhost:5000' }}"
        self.assertEqual(jobs["registry"]["env"]["REGISTRY"], registry)

    def test_release_does_not_wait_for_macos(self):
        for name in ["release", "test", "part"]:
            self.assertNotIn("macos-", read(f".github/workflows/{name}.yml"))

    def test_container_has_more_shared_memory_than_the_harness_requires(self):
        required = re.search(r"MIN_FREE_BYTES: u64 = (\d+) << 30", read("tests/harness/src/lib.rs"))
        size = re.search(r"--shm-size (\d+)g", read(".github/workflows/part.yml"))
        self.assertGreaterEqual(int(size[1]), 2 * int(required[1]))

    def test_release_page_downloads_each_build_by_name(self):
        """A merged download corrupts files of one name: https://github.com/actions/download-artifact/issues/395."""
        jobs = yaml.safe_load(read(".github/workflows/release.yml"))["jobs"]
        names = [it["with"].get("name") for it in jobs["page"]["steps"] if "download-artifact" in it.get("uses", "")]
        self.assertCountEqual(names, jobs["build"]["strategy"]["matrix"]["machine"])


class Licenses(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_texts_cover_linked_crates_and_bundled_code(self):
        subprocess.check_call([ROOT / "packaging/licenses", self.directory, "tidings", "tidings-trader"])
        text = (self.directory / "crates.txt").read_text()
        for part in ["Tokio Contributors", "third_party/fiat/LICENSE", "\nchitchat ", "\nrust_decimal "]:
            self.assertTrue(part in text, part)
        for part in ["\nproptest ", "\ntidings", "The Tidings authors", "/registry/src/"]:
            self.assertFalse(part in text, part)

    def test_crate_without_any_text_is_an_error(self):
        crate = {"name": "bare", "license": "MIT AND ISC", "manifest_path": self.directory / "Cargo.toml"}
        with self.assertRaisesRegex(SystemExit, "bare has no licence file"):
            runpy.run_path(str(ROOT / "packaging/licenses"))["license_texts"](crate)
