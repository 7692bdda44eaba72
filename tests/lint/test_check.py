"""Runs check.py on small trees, to show that it rejects bad new files and nothing else."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

CHECK = Path(__file__).with_name("check.py")
UNTYPED = "def double(number):\n    return 2 * number\n"


def check(files, git=True):
    with tempfile.TemporaryDirectory() as root:
        if git:
            subprocess.run(["git", "init", "--quiet", root], check=True)
        for name, text in files.items():
            Path(root, name).parent.mkdir(parents=True, exist_ok=True)
            Path(root, name).write_text(text)
        return subprocess.run([sys.executable, CHECK, root], capture_output=True, text=True)


class Check(unittest.TestCase):
    def assert_rejects(self, files, rule, git=True):
        result = check(files, git)
        self.assertEqual(result.returncode, 1, result)
        self.assertEqual(result.stdout.count(rule), len(files), result)

    def test_ruff_checks_tests_and_scripts(self):
        files = {"tests/new.py": "import os\n", "tests/script": "#!/usr/bin/env python3\nimport os\n"}
        self.assert_rejects(files, "F401")
        self.assert_rejects(files, "F401", git=False)

    def test_eslint_checks_every_kind_of_file(self):
        files = {f"tests/new.{suffix}": "const unused = 1;\n" for suffix in ["js", "cjs", "mjs", "ts"]}
        files["packaging/script"] = "#!/usr/bin/env node\nconst unused = 1;\n"
        files[".ci/new.js"] = "const unused = 1;\n"
        self.assert_rejects(files, "no-unused-vars")

    def test_mypy_checks_sources_and_scripts(self):
        files = {"bench/new.py": UNTYPED, "bench/script": f"#!/usr/bin/env python3\n{UNTYPED}"}
        self.assert_rejects(files, "no-untyped-def")

    def test_good_exempt_and_ignored_files_pass(self):
        result = check({
            "bench/new.py": "def double(number: int) -> int:\n    return 2 * number\n",
            "bench/test_new.py": UNTYPED,
            "tests/new.py": UNTYPED,
            "tests/new.mjs": "console.log(process.argv);\n",
            "bench/run": "#!/usr/bin/env python3\nimport os\n",
            ".gitignore": "/target\n",
            "target/generated.js": "const unused = 1;\n",
        })
        self.assertEqual(result.returncode, 0, result)
        self.assertIn("checking 3 Python and 1 JavaScript files", result.stdout)
