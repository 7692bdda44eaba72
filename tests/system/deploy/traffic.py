"""Runs traffic.mjs for the length of a `with` block."""

import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

# All of the test's clients come from one address.
SETTINGS = {"TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP": "0"}


@contextmanager
def lossless_traffic(test, client_url, api_url, api_key, application_url=""):
    """Fails the test if an event is lost or a session rejected, or if no client had to reconnect.

    Yields a function that fails the test unless all clients are back, with all kept events, within 30 s.
    """

    def expect_return(event):
        print(event, file=process.stdin, flush=True)
        result = json.loads(process.stdout.readline())
        print(result, flush=True)
        test.assertEqual(result["away"], {}, f"after {event}")

    # One process stands for all devices, so it must not wait for the servers' CPU.
    command = ["nice", "-n", "-10", "node", Path(__file__).with_name("traffic.mjs")]
    command += [client_url, api_url, application_url]
    env = os.environ | {"TIDINGS_API_KEY": api_key}
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            test.assertEqual(process.stdout.readline(), "ready\n")
            yield expect_return
            output, _ = process.communicate(timeout=300)
        finally:
            process.kill()
    test.assertEqual(process.returncode, 0)
    report = json.loads(output)
    print(report, flush=True)
    test.assertEqual({name: value for name, value in report["problems"].items() if value}, {})
    test.assertGreater(report["emitted"], 0)
    test.assertGreater(report["recovered"], 0)
