"""Checks which tests tests/run selects, and how it starts scenarios, in a small repository with a mock of cargo."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]

RUST_TEST = "#[test]\nfn works() {}\n"
SCRIPT = """import { appendFileSync } from "node:fs";
const { CALLS, ONLY, TIDINGS_PREVIOUS } = process.env;
const words = [process.argv[1].split("/tests/")[1], ONLY, TIDINGS_PREVIOUS?.split("/").pop(), ...process.argv.slice(2)];
appendFileSync(CALLS, `${words.filter(Boolean).join(" ")}\\n`);
"""
CARGO = """#!/bin/sh
case $* in
    *--list\\ --ignored*) echo 'sse::soak: test' ;;
    *--test=node*--list*) printf '%s: test\\n' sse::works sse::soak addresses::works link::sse_passes ;;
    *--exact*)
        echo "$*" | sed 's/.*--exact/rust/' >>"$CALLS"
        [ ! -e failing ] || { cat failing; exit 101; }
        ;;
esac
"""
# What Cargo 1.100 prints after a failed test.
CARGO_FAILURE = """failures:

---- sse::works stdout ----
    indented

failures:
    sse::works

test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 3 filtered out; finished in 0.00s

error: test failed, to rerun pass `-p tidings-tests --test node`
"""
SHARE = '#!/bin/sh\necho "$1" >>"$CALLS.shares"\nshift\nSHARE_NODES=1 exec "$@"\n'
FILES = {
    "Cargo.toml": "",
    "tests/Cargo.toml": '[package]\nname = "tidings-tests"\n',
    "tests/node/main.rs": "",
    "tests/node/sse.rs": RUST_TEST + 'const SCRIPT: &str = "driver.mjs";\n',
    "tests/node/addresses.rs": RUST_TEST,
    "tests/node/helper.rs": "",
    "bench/test_report.py": "import unittest\nclass Report(unittest.TestCase):\n    def test_table(self): pass\n",
    "docs/examples/board/test_board.py": "",
    "tests/clients/driver.mjs": 'import "./kit/part.mjs";\n',
    "tests/clients/kit/part.mjs": "",
    "tests/clients/unused.mjs": "",
    "tests/scenarios/sse/cuts.test.mjs": SCRIPT,
    "tests/scenarios/sse/heavy.test.mjs": "// needs: cores=2\n" + SCRIPT,
    "tests/scenarios/sse/slow.test.mjs": "// needs: long\n" + SCRIPT,
    "tests/scenarios/sse/helper.mjs": SCRIPT,
    "tests/scenarios/upgrades/old.test.mjs": "// needs: long, previous=ae2b5725\n" + SCRIPT,
    "tests/models/chaos/run": '#!/bin/sh\necho "chaos $3 $4" >>"$CALLS"\n',
    ".tools/tidings-ae2b5725": "",
    "bin/cargo": CARGO,
    "target/debug/tidings": "",
    "target/debug/tidings-share": SHARE,
    "target/ci/tidings": "",
    "target/ci/tidings-share": SHARE,
}


class Selection(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(TESTS / "scripts", self.root / "tests/scripts")
        shutil.copy(TESTS / "run", self.root / "tests")
        for name, content in FILES.items():
            self.write(name, content)
        # Nothing is installed here, and no namespace is created.
        self.write("tests/isolate", '#!/bin/sh\nexec "$@"\n')
        with (self.root / "tests/scripts/setup.sh").open("a") as setup:
            setup.write("install_build_requirements() { :; }\ninstall_test_requirements() { :; }\n")
        self.write("tests/scripts/package", "#!/bin/sh\n")

    def write(self, name, content):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
        path.chmod(0o755)

    def run_tests(self, *args, status=0, cwd="."):
        """Returns the tests that ran. The output is in `self.output`."""
        calls = self.root / "calls"
        calls.write_text("")
        env = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "CALLS": calls, "ONLY": "inherited"}
        command = [self.root / "tests/run", *args]
        result = subprocess.run(command, cwd=self.root / cwd, env=env, capture_output=True, text=True, timeout=120)
        self.output = result.stdout + result.stderr
        self.assertEqual(result.returncode, status, self.output)
        return calls.read_text().splitlines()

    def test_feature_runs_its_rust_tests_and_scenarios(self):
        expected = ["rust sse::works", "scenarios/sse/cuts.test.mjs", "scenarios/sse/heavy.test.mjs"]
        self.assertCountEqual(self.run_tests("sse"), expected)
        self.assertIn("left to --long: tests/scenarios/sse/slow.test.mjs", self.output)
        expected += ["rust sse::soak", "scenarios/sse/slow.test.mjs"]
        self.assertCountEqual(self.run_tests("--long", "sse"), expected)

    def test_singular_and_plural_select_the_same_tests(self):
        plurals = {"removal": "removals", "retry": "retries", "cookie": "cookies", "class": "classes", "id": "ids"}
        plurals |= {"cache": "caches", "batch": "batches", "outbox": "outboxes", "room-key": "rooms_keys"}
        for forms in plurals.items():
            with self.subTest(forms):
                files = [f"scenarios/words/{form}.test.mjs" for form in forms]
                for file in files:
                    self.write(f"tests/{file}", SCRIPT)
                for form in forms:
                    self.assertCountEqual(self.run_tests(form), files)

    def test_path_runs_one_file_from_any_directory(self):
        self.assertEqual(self.run_tests("tests/node/addresses.rs"), ["rust addresses::works"])
        calls = self.run_tests("sse/slow.test.mjs", "--only", "a b", cwd="tests/scenarios")
        self.assertEqual(calls, ["scenarios/sse/slow.test.mjs a b"])

    def test_driven_script_runs_the_tests_that_use_it(self):
        self.assertEqual(self.run_tests("tests/clients/kit/part.mjs"), ["rust sse::works"])

    def test_model_gets_its_options(self):
        self.assertEqual(self.run_tests("chaos", "--seeds", "7"), ["chaos --seeds 7"])

    def test_selection_without_a_test_is_an_error(self):
        for args in [
            ["ss"],
            ["sse", "nothing"],
            ["tests/scenarios/sse/missing.test.mjs"],
            ["tests/clients/unused.mjs"],
            ["tests/node/sse.rs", "--only", "nothing"],
            ["tests/node/sse.rs", "--only", "soak"],
            ["upgrades"],
            ["docs"],
            ["sse", "--seeds", "7"],
            ["sse", "tests/node/helper.rs"],
        ]:
            with self.subTest(args):
                self.assertEqual(self.run_tests(*args, status=64), [])

    def test_filter_of_python_tests_must_match(self):
        self.run_tests("bench/test_report.py", "--only", "table")
        self.run_tests("bench/test_report.py", "--only", "nothing", status=1)

    def test_unknown_need_is_an_error(self):
        self.write("tests/scenarios/other/typo.test.mjs", "// needs: long, namespace\n")
        self.assertEqual(self.run_tests("sse", status=64), [])
        self.assertIn("typo.test.mjs: unknown need 'namespace'", self.output)

    def test_failure_shows_its_output_and_stops_no_other_scenario(self):
        self.write("tests/scenarios/sse/broken.test.mjs", 'throw new Error("planted");\n')
        self.assertEqual(len(self.run_tests("tests/scenarios/sse", status=1)), 2)
        self.assertRegex(self.output, r"(?s)planted.*FAILED  tests/scenarios/sse/broken.test.mjs")

    def test_run_ends_with_a_command_that_repeats_each_failure(self):
        self.write("failing", CARGO_FAILURE)
        self.write("tests/scenarios/sse/broken.test.mjs", SCRIPT + "process.exit(1);\n")
        self.run_tests("sse", status=1)
        commands = re.findall(r"(?m)^  tests/run (.*)", self.output.split("To repeat each failure:")[1])
        self.assertEqual(commands, ["tests/node/main.rs --only sse::works", "tests/scenarios/sse/broken.test.mjs"])
        self.assertEqual(self.run_tests(commands[1], status=1), ["scenarios/sse/broken.test.mjs"])
        (self.root / "failing").unlink()
        self.assertEqual(self.run_tests(*commands[0].split()), ["rust sse::works"])

    def test_scenario_takes_the_share_that_it_names(self):
        self.run_tests("tests/scenarios/sse")
        self.assertCountEqual((self.root / "calls.shares").read_text().split(), ["nodes=1", "cores=2"])

    def test_quick_tier_runs_the_features_that_a_change_touches(self):
        with (self.root / "tests/scripts/gate.sh").open("a") as gate:
            gate.write('run_lints() { echo lints >>"$CALLS"; }\n')
        self.write(".gitignore", "/calls*\n/target\n")
        git = ["git", "-C", self.root, "-c", "user.name=tests", "-c", "user.email=tests@localhost"]

        def commit():
            subprocess.run([*git, "add", "."], check=True)
            subprocess.run([*git, "commit", "--quiet", "--no-gpg-sign", "--message=change"], check=True)

        subprocess.run([*git, "init", "--quiet"], check=True)
        commit()
        self.write("daemon/src/sse/encoder.rs", "")
        sse = ["lints", "rust sse::works", "scenarios/sse/cuts.test.mjs", "scenarios/sse/heavy.test.mjs"]
        self.assertCountEqual(self.run_tests("--quick"), sse)
        self.assertIn("<== unit tests and simulations", self.output)
        commit()
        self.assertCountEqual(self.run_tests("--quick"), sse)
        self.write("daemon/src/sse/address.rs", "")
        self.assertCountEqual(self.run_tests("--quick"), ["lints", "rust addresses::works"])
        both = ["lints", "rust sse::works addresses::works", *sse[2:]]
        self.assertCountEqual(self.run_tests("--quick", "HEAD~"), both)
        self.run_tests("--quick", "nowhere", status=64)

    def test_new_long_scenario_joins_a_part(self):
        self.assertEqual(self.run_tests("--long", "cluster"), ["scenarios/sse/slow.test.mjs"])
        calls = self.run_tests("--long", "upgrade-ae2b5725")
        self.assertEqual(calls, ["scenarios/upgrades/old.test.mjs tidings-ae2b5725"])

    def test_part_without_a_test_fails(self):
        self.run_tests("--long", "portfolio", status=1)


class Layout(unittest.TestCase):
    def test_no_scenario_lacks_its_suffix(self):
        """A file without `.test.` would never run, unless another one names it."""
        files = [path for path in TESTS.glob("scenarios/**/*") if path.is_file() and "__pycache__" not in path.parts]
        for file in files:
            others = "".join(path.read_text() for path in files if path != file)
            is_used = re.search(rf"[\"/]{re.escape(file.name)}\"|^from {file.stem} import", others, re.MULTILINE)
            self.assertTrue(file.name.endswith((".test.mjs", ".test.py")) or is_used, file)

    def test_workflows_keep_the_logs(self):
        self.assertIn(" target/logs/\n", (TESTS.parent / ".github/workflows/part.yml").read_text())
