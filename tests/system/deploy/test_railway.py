"""Checks the Railway variables of docs/installing.md.

Source: content/docs/variables/reference.md in github.com/railwayapp/docs, at commit c2a634f.
"""

import tempfile
import unittest

from support import ROOT, TIDINGS, run


class Railway(unittest.TestCase):
    def test_variables_fit_the_repository_and_the_daemon(self):
        section = (ROOT / "docs/installing.md").read_text().split("### Railway")[1]
        lines = section.split("```ini\n")[1].split("```")[0].splitlines()
        env = dict(line.split("=", 1) for line in lines if not line.startswith("#"))

        self.assertTrue((ROOT / env["RAILWAY_DOCKERFILE_PATH"]).is_file())
        deadline = run(TIDINGS, "config").split('\ndeadline = "')[1].split('s"')[0]
        self.assertGreater(int(env["RAILWAY_DEPLOYMENT_DRAINING_SECONDS"]), int(deadline))
        with tempfile.TemporaryDirectory() as folder:
            run(TIDINGS, "check", env=env | {"TIDINGS_NODE__DATA_DIR": folder})
