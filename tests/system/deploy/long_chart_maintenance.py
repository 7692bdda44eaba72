"""Upgrades the chart of 0.5.0, survives mistakes in `config`, and follows the manual's steps for backups."""

import base64
import json
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager

import requests
from control_plane import ControlPlane
from kubelet import ENTRYPOINT, RELEASED_COMMIT, Kubelet, Pod
from sandbox import SandboxTest
from support import CHART, ROOT, code_block, run, tool, wait_for

VALUES = {"minReadySeconds": 0, "drain": {"delaySeconds": 1}}
CORRECT = VALUES | {"config": '[http]\norigins = ["https://app.example.com"]\n'}
MISSPELLED = VALUES | {"config": '[http]\norigin = ["https://app.example.com"]\n'}
DNS_TTL_SECONDS = 5


class CachingKubelet(Kubelet):
    """Caches DNS answers, so that queries do not queue up behind a busy API server."""

    def __init__(self, test: SandboxTest, api: ControlPlane) -> None:
        self.answers: dict[str, tuple[list[str], float]] = {}
        super().__init__(test, api)

    def resolve(self, name: str) -> list[str]:
        addresses, expires_at = self.answers.get(name, ([], 0.0))
        if time.monotonic() >= expires_at:
            addresses = super().resolve(name)
            self.answers[name] = addresses, time.monotonic() + DNS_TTL_SECONDS
        return addresses


class Maintenance(SandboxTest):
    def setUp(self) -> None:
        super().setUp()
        self.api = ControlPlane(self)
        self.api.add_machine()
        self.kubelet = CachingKubelet(self, self.api)

    def test_upgrade_from_the_released_chart_with_mistakes(self) -> None:
        archive = self.folder / "released.tgz"
        tree = f"{RELEASED_COMMIT}:packaging/helm"
        run("git", "-c", f"safe.directory={ROOT}", "archive", "--output", archive, tree, cwd=ROOT)
        self.api.helm("install", "tidings", archive, values=CORRECT)
        self.wait_for_rollout()
        self.assertIn("0.5.0", self.tidings("tidings-0", "--version"))

        with self.stalled_by_mistake():
            # Holds the corrected rollout after its first pod.
            self.set_partition(2)
            self.api.upgrade(CORRECT)
        self.wait_for_one_cluster()
        self.assertNotEqual(self.tidings("tidings-0", "--version"), self.tidings("tidings-2", "--version"))
        self.set_partition(0)
        self.wait_for_rollout()

        with self.stalled_by_mistake():
            self.run_command(["helm", "rollback", "tidings"])
        self.wait_for_rollout()

    def test_backup_and_restore(self) -> None:
        (self.folder / "my-values.yaml").write_text(json.dumps(CORRECT))
        self.api.upgrade(CORRECT)
        self.wait_for_rollout()
        before = self.call("tidings-0", "POST", "/sessions", {"userId": "ada"}).json()["sessionID"]
        self.follow(code_block("kubernetes.md", "tidings backup"))
        after = self.call("tidings-0", "POST", "/sessions", {"userId": "ada"}).json()["sessionID"]

        self.follow(code_block("kubernetes.md", "restore=true"))
        self.wait_for_rollout()
        for name, pod in self.pods().items():
            self.assertNotIn("initContainers", pod.spec)
            found = [self.call(name, "GET", f"/sessions/{session}").status_code for session in [before, after]]
            self.assertEqual(found, [200, 404], name)

    @contextmanager
    def stalled_by_mistake(self) -> Iterator[None]:
        """Upgrades with a misspelled setting. The block must make Kubernetes replace the pod that fails."""
        self.api.upgrade(MISSPELLED)
        wait_for("the new pod to fail", lambda: self.kubelet.failures)
        self.assertRegex(self.kubelet.failures.pop(), "tidings-2: .*exited with 64")
        for name in ["tidings-0", "tidings-1"]:
            result = self.pods()[name].check_settings()
            self.assertEqual(result.returncode, 0, result.stderr)
        failed = self.kubelet.pods[self.api.get("v1", "pods", "tidings-2")["metadata"]["uid"]]
        yield
        wait_for("the failed pod to be deleted", failed.deleted.is_set)
        self.api.request("DELETE", failed.path, {"gracePeriodSeconds": 0})

    def set_partition(self, ordinal: int) -> None:
        patch = {"spec": {"updateStrategy": {"rollingUpdate": {"partition": ordinal}}}}
        self.api.request("PATCH", self.api.path("apps/v1", "statefulsets", "tidings"), patch)

    def pods(self) -> dict[str, Pod]:
        """Returns the pods in which a container runs, by name."""
        started = [pod for pod in list(self.kubelet.pods.values()) if pod.sandbox.process]
        return {pod.name: pod for pod in started if pod.sandbox.process.poll() is None}

    def wait_for_rollout(self) -> None:
        def is_done() -> bool:
            self.assertEqual(self.kubelet.failures, [])
            workload = self.api.get("apps/v1", "statefulsets", "tidings")
            status = workload["status"]
            is_current = status.get("observedGeneration") == workload["metadata"]["generation"]
            return is_current and status.get("updatedReplicas") == status.get("availableReplicas") == 3

        wait_for("the rollout", is_done)
        self.wait_for_one_cluster()

    def wait_for_one_cluster(self) -> None:
        wait_for("three ready pods", lambda: len(self.api.endpoints("tidings")) == 3)
        wait_for(
            "each node to list the others",
            lambda: [self.tidings(name, "cluster", "status").count("ready") for name in self.pods()] == [3, 3, 3],
        )

    def tidings(self, pod: str, *arguments: str) -> str:
        return self.run_command(["kubectl", "exec", pod, "--", "tidings", *arguments]).decode()

    def call(self, pod: str, method: str, path: str, body: object = None) -> requests.Response:
        key = base64.b64decode(self.api.get("v1", "secrets", "tidings")["data"]["api-key"]).decode()
        url = f"http://{self.pods()[pod].sandbox.address}:8081/api/v1{path}"
        return requests.request(method, url, json=body, headers={"Authorization": f"Bearer {key}"}, timeout=30)

    def follow(self, steps: str) -> None:
        for line in steps.splitlines():
            match shlex.split(line, comments=True):
                case [*command, ">", file]:
                    (self.folder / file).write_bytes(self.run_command(command))
                case [*command, "<", file]:
                    self.assertIn("-i", command)
                    self.run_command(command, (self.folder / file).read_bytes())
                case command:
                    self.run_command(command)

    def run_command(self, command: list[str], stdin: bytes = b"") -> bytes:
        """Runs Helm, or stands in for kubectl, whose streams need a real kubelet."""
        match command:
            case ["helm", *arguments]:
                arguments = [str(CHART) if ROOT / word == CHART else word for word in arguments]
                env = {"KUBECONFIG": self.api.kubeconfig, "HOME": self.folder}
                run(tool("helm"), *arguments, cwd=self.folder, env=env)
            case ["kubectl", "exec", name, "--", "tidings", *arguments] | [
                "kubectl", "exec", "-i", name, "--", "tidings", *arguments
            ]:
                result = self.pods()[name].sandbox.exec(*ENTRYPOINT, *arguments, text=False, input=stdin)
                self.assertEqual(result.returncode, 0, result.stderr)
                return result.stdout
            case ["kubectl", "attach", "-i", name, "-c", container]:
                pod = wait_for(name, lambda: self.pods().get(name))
                [spec] = pod.spec["initContainers"]
                self.assertEqual((spec["name"], spec["stdinOnce"]), (container, True))
                with pod.sandbox.process.stdin as pipe:
                    pipe.write(stdin)
            case ["kubectl", "delete", "pvc", "-l", selector]:
                self.api.request("DELETE", f"{self.api.path('v1', 'persistentvolumeclaims')}?labelSelector={selector}")
                wait_for("the volumes to be deleted", lambda: not self.api.list("v1", "persistentvolumeclaims"))
            case ["kubectl", "rollout", "status", "statefulset/tidings"]:
                self.wait_for_rollout()
            case _:
                self.fail(f"unknown command: {command}")
        return b""
