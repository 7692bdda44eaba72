"""Checks what packaging/prepare stages for publishing, and which tags it refuses.

The tests set the owner's values in a copy, so they pass both before and after the checkout has them.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import tomllib
import yaml
from test_version import ROOT, VERSION, read

ADDRESS = "https://github.com/Example/tidings"
TAG = f"v{VERSION}"
AT_TAG = f"{ADDRESS}/blob/{TAG}/"
NPM_PACKAGES = ["client", "emitter", "socket.io"]
PACKAGES = [*NPM_PACKAGES, "tidings-python"]
DEBIAN_MANIFESTS = ["daemon/Cargo.toml", "trading/Cargo.toml"]


def anchors(page):
    headings = re.findall(r"^#+ (.+)", page, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", it.lower()).replace(" ", "-") for it in headings}


class CompleteTree(unittest.TestCase):
    """Provides a copy of the sources in which the owner has replaced every placeholder."""

    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.staged = self.root / "staged"
        for folder in ["packaging", "docs"]:
            generated = shutil.ignore_patterns("node_modules", "dist", "made", ".*")
            shutil.copytree(ROOT / folder, self.root / folder, ignore=generated)
        self.write("README.md", "# Tidings\n")
        self.set_address(ADDRESS)
        for manifest in DEBIAN_MANIFESTS:
            self.set_maintainer(manifest, "Ada Lovelace <ada@example.org>")

    def write(self, path, text):
        (self.root / path).parent.mkdir(exist_ok=True)
        (self.root / path).write_text(text)

    def set_address(self, address):
        manifest = re.sub(r"(?m)^repository = .*\n", "", read("Cargo.toml"))
        line = f'repository = "{address}"\n' if address else ""
        self.write("Cargo.toml", manifest.replace("[workspace.package]\n", f"[workspace.package]\n{line}"))

    def set_maintainer(self, manifest, maintainer):
        self.write(manifest, re.sub(r"(?m)^maintainer = .*", f'maintainer = "{maintainer}"', read(manifest)))

    def prepare(self, *args, repository=""):
        command = [sys.executable, self.root / "packaging/prepare", *args]
        env = os.environ | {"GITHUB_REPOSITORY": repository}
        return subprocess.run(command, env=env, capture_output=True, text=True)

    def assert_refused(self, result, *problems):
        lines = result.stderr.splitlines()
        self.assertEqual((result.returncode, len(lines)), (1, len(problems)), result.stderr)
        for line, problem in zip(lines, problems, strict=True):
            self.assertIn(problem, line)


class CheckTag(CompleteTree):
    def test_complete_tree_is_accepted(self):
        for repository in ["", "Example/tidings", "example/Tidings"]:
            result = self.prepare("check-tag", TAG, repository=repository)
            self.assertEqual((result.returncode, result.stderr), (0, ""))

    def test_other_tag_is_refused(self):
        for tag in [VERSION, f"{TAG}-rc.1", "v0.1.0"]:
            self.assert_refused(self.prepare("check-tag", tag), f"this version needs {TAG}")

    def test_malformed_address_is_refused(self):
        for address in ["https://github.com/OWNER/NAME", f"{ADDRESS}.git", f"{ADDRESS}/", "https://example.org/a/b"]:
            self.set_address(address)
            self.assert_refused(self.prepare("check-tag", TAG), f"Cargo.toml: repository is {address},")

    def test_address_of_another_repository_is_refused(self):
        result = self.prepare("check-tag", TAG, repository="other/tidings")
        self.assert_refused(result, "GITHUB_REPOSITORY is other/tidings")

    def test_maintainer_needs_a_name_and_an_email_address(self):
        for maintainer in ["", "Ada", "ada@example.org", "Ada <ada@localhost.localdomain>"]:
            self.set_maintainer("daemon/Cargo.toml", maintainer)
            self.assert_refused(self.prepare("check-tag", TAG), "daemon/Cargo.toml: maintainer")

    def test_every_placeholder_is_named(self):
        self.set_address(None)
        for manifest in DEBIAN_MANIFESTS:
            self.set_maintainer(manifest, "The Tidings authors <tidings@localhost>")
        self.write("CONTRIBUTING.md", "Nothing has been published.\n")
        self.write("README.md", "# Tidings\n\nIt has no release\nyet, and its libraries are not on npm.\n")
        self.write("docs/new.md", "No image is published.\nThe package is in no registry.\n")
        self.assert_refused(
            self.prepare("check-tag", TAG),
            "for the packages' links and the chart's image.repository",
            "daemon/Cargo.toml: maintainer",
            "trading/Cargo.toml: maintainer",
            'CONTRIBUTING.md:1: "Nothing has been published"',
            'README.md:3: "no release yet"',
            'README.md:4: "not on npm"',
            'docs/new.md:1: "No image is published"',
            'docs/new.md:2: "in no registry"',
        )


class Stage(CompleteTree):
    def stage(self):
        result = self.prepare("stage", self.staged)
        self.assertEqual(result.returncode, 0, result.stderr)

    def read_staged(self, path):
        return (self.staged / path).read_text()

    def test_pages_install_from_the_registry(self):
        self.stage()
        for name in PACKAGES:
            page = self.read_staged(f"{name}/README.md")
            command = f"npm install @tidings/{name}" if name in NPM_PACKAGES else "pip install 'tidings[api]'"
            self.assertIn(f"```sh\n{command}", page)
            self.assertNotRegex(page, r"npm pack|\./packaging|\.tgz|git\+|<!--")

    def test_links_lead_to_files_and_headings_at_the_tag(self):
        self.stage()
        for name in PACKAGES:
            page = self.read_staged(f"{name}/README.md")
            self.assertIn(f"]({AT_TAG}", page)
            # Only inline links are rewritten.
            self.assertNotRegex(page, r"(?m)\.\./|^\[.+\]: |<a |<img |!\[")
            for link in re.findall(r"\]\((.+?)\)", page):
                with self.subTest(package=name, link=link):
                    self.assertRegex(link, r"^(https://|#)")
                    url, _, anchor = link.partition("#")
                    if url and not url.startswith(ADDRESS):
                        continue
                    target = read(url.removeprefix(AT_TAG)) if url else page
                    self.assertIn(anchor, anchors(target) | {""})

    def test_code_and_absolute_links_are_kept(self):
        kept = "`handlers[0](event)` [site](https://example.org/a)\n\n```js\nhandlers[1](`${event}`);\n```\n"
        self.write("packaging/client/README.md", read("packaging/client/README.md") + kept)
        self.stage()
        self.assertIn(kept, self.read_staged("client/README.md"))

    def test_manifests_name_the_repository(self):
        self.stage()
        for name in NPM_PACKAGES:
            manifest = json.loads(self.read_staged(f"{name}/package.json"))
            self.assertEqual(manifest["repository"]["url"], f"git+{ADDRESS}.git")
            self.assertEqual(manifest["homepage"], f"{AT_TAG}README.md")
            self.assertEqual(manifest | json.loads(read(f"packaging/{name}/package.json")), manifest)
        urls = tomllib.loads(self.read_staged("tidings-python/pyproject.toml"))["project"]["urls"]
        chart = yaml.safe_load(self.read_staged("tidings/Chart.yaml"))
        self.assertEqual([urls["Repository"], *chart["sources"]], [ADDRESS, ADDRESS])
        for url in [urls["Homepage"], urls["Documentation"], chart["home"]]:
            self.assertTrue((ROOT / url.removeprefix(AT_TAG)).is_file(), url)

    def test_chart_uses_the_image_that_the_workflow_pushes(self):
        self.assertIn("image=$REGISTRY/${GITHUB_REPOSITORY,,}\n", read(".github/workflows/release.yml"))
        self.stage()
        expected = yaml.safe_load(read("packaging/helm/tidings/values.yaml"))
        expected["image"]["repository"] = "ghcr.io/example/tidings"
        values = self.read_staged("tidings/values.yaml")
        self.assertEqual(yaml.safe_load(values), expected)
        self.assertNotRegex(values, r" (docs|packaging)/")

    def test_pages_are_unchanged_without_an_address(self):
        self.set_address(None)
        self.stage()
        for name in PACKAGES:
            self.assertEqual(self.read_staged(f"{name}/README.md"), read(f"packaging/{name}/README.md"))
        self.assertEqual(self.read_staged("compile.mjs"), read("packaging/compile.mjs"))

    def test_earlier_build_is_left_out(self):
        self.write("packaging/client/dist/stale.js", "")
        self.stage()
        self.assertFalse((self.staged / "client/dist").exists())

    def test_malformed_address_is_an_error(self):
        self.set_address(f"{ADDRESS}.git")
        self.assert_refused(self.prepare("stage", self.staged), "Cargo.toml: repository is")

    def test_dead_link_is_an_error(self):
        (self.root / "docs/react.md").unlink()
        self.assert_refused(self.prepare("stage", self.staged), "links to docs/react.md, which is missing")

    def test_page_without_marked_instructions_is_an_error(self):
        self.write("packaging/emitter/README.md", "# @tidings/emitter\n")
        self.assert_refused(self.prepare("stage", self.staged), "packaging/emitter/README.md must match")

    def test_existing_directory_is_an_error(self):
        self.staged.mkdir()
        self.assert_refused(self.prepare("stage", self.staged), "failed to create")
