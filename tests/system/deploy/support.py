"""Paths and helpers that the deployment tests share."""

import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "packaging/helm/tidings"
COMPOSE_FILE = ROOT / "packaging/compose/compose.yaml"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
TIDINGS = Path(os.environ.get("TIDINGS", TARGET / "debug/tidings")).resolve()
PACKAGES = Path(os.environ.get("TIDINGS_PACKAGES", TARGET / "npm")).resolve()

# Turns on every optional object of the chart.
ALL_FEATURES = {
    "pubsub": {"enabled": True},
    "trustedProxies": ["10.244.0.0/16", "fd00::/8"],
    "service": {"type": "LoadBalancer", "port": 80},
    "ingress": {
        "enabled": True,
        "className": "traefik",
        "hosts": ["live.example.com"],
        "tls": [{"secretName": "live-tls", "hosts": ["live.example.com"]}],
    },
    "httpRoute": {"enabled": True, "parentRefs": [{"name": "public"}], "hostnames": ["live.example.com"]},
    "autoscaling": {"enabled": True, "minReplicas": 4, "targetMemoryUtilizationPercentage": 80},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "config": '[channels.orders]\nrooms = ["orders:{user}"]\nclass = "recoverable"\n',
    "env": {"TIDINGS_LIMITS__CONNECTIONS": 1000000, "TIDINGS_HTTP__ORIGINS": "https://app.example"},
    "imagePullSecrets": [{"name": "registry"}],
    "podLabels": {"team": "realtime"},
    "podAnnotations": {"example.com/owner": "realtime"},
    "tolerations": [{"key": "realtime", "operator": "Exists"}],
    "extraVolumes": [{"name": "hooks", "secret": {"secretName": "hooks"}}],
    "extraVolumeMounts": [{"name": "hooks", "mountPath": "/run/hooks"}],
}


def tool(name, package=None):
    """Returns the path of a program that `tests/run` has installed."""
    folder = ROOT / ".tools" / (package or name)
    path = shutil.which(name, path=f"{folder}/bin:{folder}/usr/sbin:{folder}/usr/bin:/usr/sbin:/usr/bin")
    assert path, f"{name} is missing: see `tests/run --setup` and tests/scripts/install-conda-tools"
    return path


def code_block(page, text):
    """Returns the only code block of a page of the manual that contains `text`."""
    blocks = re.findall(r"^```.*?\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)
    [block] = [block for block in blocks if text in block]
    return block


def run(*command, **options):
    """Returns the standard output of a command, and fails with all of its output if it fails."""
    result = subprocess.run(command, capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command[:2]} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout


def wait_for(description, condition, timeout=180):
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.25)
    return value


def helm(*arguments, values=None, env=None):
    return run(tool("helm"), *arguments, "--values", "-", input=json.dumps(values or {}), env=env)


def compose_services(variables):
    """Returns the services of the Compose file as Compose itself resolves them."""
    command = [tool("docker-compose"), "--file", COMPOSE_FILE, "--env-file", os.devnull, "config", "--format", "json"]
    return json.loads(run(*command, env=variables))["services"]
