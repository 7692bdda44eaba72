"""The routine events that every published recipe must survive."""

import re
import shutil
from pathlib import Path

from support import PACKAGES, ROOT
from traffic import lossless_traffic

NAMESPACES = '[[namespaces]]\nname = "/"\n[[namespaces]]\nname = "/app"\nlinked = true\n'


def documented_url(page):
    """Returns the `TIDINGS_URL` that a page of the manual gives to applications."""
    [url] = set(re.findall(r"TIDINGS_URL=(http://[\w.:,/-]+)", (ROOT / "docs" / page).read_text()))
    return url


def start_application(sandbox, tidings_url, api_key):
    """Starts the linked server, and returns the URL of its own port."""
    mounts = {
        "/usr/bin/node": shutil.which("node"),
        # Debian keeps parts of Node.js there.
        "/usr/share": "/usr/share",
        "/app/node_modules": PACKAGES / "node_modules",
        "/app/main.mjs": Path(__file__).with_name("application.mjs"),
    }
    sandbox.start(["/usr/bin/node", "/app/main.mjs"], {"TIDINGS_URL": tidings_url, "TIDINGS_API_KEY": api_key}, mounts)
    return f"http://{sandbox.address}:3000"


class RoutineEvents:
    """Adds the test to a `SandboxTest`.

    Its `deploy` returns the arguments of `lossless_traffic`. Each of its `events` returns once the nodes are ready.
    """

    def test_routine_events(self):
        with lossless_traffic(self, *self.deploy()) as expect_return:
            expect_return("deploy")
            for event in self.events():
                event()
                expect_return(event.__name__)
