"""Checks how a script's checks use their shares of the limit on running nodes, with mocks of tidings-share."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

LIB = Path(__file__).resolve().parents[1] / "clients/lib"

PRELUDE = f"""
import {{ check, runChecks, sleep, until }} from "{LIB}/check.mjs";
import {{ countNode }} from "{LIB}/share.mjs";
const startNode = () => countNode({{ exitCode: null }});
let [running, most] = [0, 0];
process.on("exit", () => console.log(`at most ${{most}} at once`));
/** Declares checks that end once `together` of them have run at the same time. */
function overlap(count, together) {{
  for (let index = 0; index < count; index++) {{
    check(`check ${{index}}`, async () => {{
      most = Math.max(most, ++running);
      await sleep(50);
      await until("they overlap", () => most >= together, 50_000);
      running--;
    }});
  }}
}}
"""
GRANTS = 'echo "$1" >>requests; shift; exec "$@"'
NEVER_GRANTS = "read _"


class Shares(unittest.TestCase):
    def run_script(self, script, program, share=3, nodes=3, status=0):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.dir / "share").write_text(f"#!/bin/sh\n{program}\n")
        (self.dir / "share").chmod(0o755)
        env = {"PATH": os.environ["PATH"], "SHARE_PROGRAM": "./share"}
        env |= {"SHARE_NODES": str(share), "NODES_PER_TEST": str(nodes)}
        command = ["node", "--input-type=module", "--eval", PRELUDE + script]
        result = subprocess.run(command, cwd=self.dir, env=env, capture_output=True, text=True, timeout=120)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout

    def test_script_needs_no_further_share(self):
        output = self.run_script("overlap(4, 1); await runChecks();", NEVER_GRANTS)
        self.assertIn("4 passed, 0 failed\nat most 1 at once", output)

    def test_large_share_runs_as_many_checks_as_fit(self):
        output = self.run_script("overlap(4, 2); await runChecks();", NEVER_GRANTS, share=8)
        self.assertIn("4 passed, 0 failed\nat most 2 at once", output)

    def test_further_shares_leave_out_the_nodes_that_all_checks_use(self):
        self.assertIn("at most 3 at once", self.run_script("startNode(); overlap(3, 3); await runChecks();", GRANTS))
        self.assertEqual(set((self.dir / "requests").read_text().split()), {"nodes=2"})

    def test_serial_checks_take_no_further_share(self):
        output = self.run_script("overlap(3, 1); await runChecks({ isSerial: true });", GRANTS)
        self.assertIn("at most 1 at once", output)
        self.assertFalse((self.dir / "requests").exists())

    def test_deadline_starts_with_the_share(self):
        # The first three checks together take longer than one may.
        checks = "for (const name of 'abcd') check(name, () => sleep(400)); await runChecks({ deadlineMs: 1000 });"
        self.assertIn("4 passed", self.run_script(checks, NEVER_GRANTS))

    def test_check_cannot_exceed_its_share(self):
        checks = "startNode(); check('two', startNode); check('three', () => [startNode(), startNode()]);"
        output = self.run_script(checks + "await runChecks();", GRANTS, share=2, nodes=2, status=1)
        self.assertRegex(output, r'(?s)FAILED  three.*lacks "// needs: nodes=3".*1 passed, 1 failed')

    def test_broken_program_fails_the_script(self):
        self.run_script("overlap(2, 2); await runChecks();", "exit 1", status=1)
