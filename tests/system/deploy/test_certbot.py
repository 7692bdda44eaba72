"""Runs the manual's Certbot hook in a temporary directory."""

import os
import tempfile
import unittest
from pathlib import Path

from support import code_block, run


class Hook(unittest.TestCase):
    def test_only_the_nodes_certificate_is_installed(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        hook = code_block("installing.md", "fullchain.pem")
        hook = hook.replace("/etc/tidings", str(folder)).replace("-g tidings", f"-g {os.getgid()}")
        for name in ["live.example.com", "www.example.com", "alive.example.com"]:
            lineage = folder / name
            lineage.mkdir()
            (lineage / "fullchain.pem").write_text(f"certificate of {name}")
            (lineage / "privkey.pem").write_text(f"key of {name}")
            run("sh", "-c", hook, env=os.environ | {"RENEWED_LINEAGE": str(lineage)})
            self.assertEqual((folder / "tls/cert.pem").read_text(), "certificate of live.example.com")
            self.assertEqual((folder / "tls/key.pem").read_text(), "key of live.example.com")
