"""Stands in for the kubelet and the cluster's DNS: runs the API server's pods as processes.

Follows kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle, as far as the chart uses it.
"""

import base64
import os
import subprocess
import threading
import time
from datetime import datetime, timezone

import requests
from sandbox import Sandbox
from support import ROOT, wait_for

ENTRYPOINT = ["/usr/bin/tidings"]
POLL_INTERVAL = 0.25
# The commit of 0.5.0, whose program `tests/run --long` builds. Any other image runs TIDINGS.
RELEASED_COMMIT = "ae2b5725"
RELEASED_IMAGES = {"tidings:0.5.0": ROOT / f".tools/tidings-{RELEASED_COMMIT}"}


def container_env(container, pod_ip, read_secret):
    env = {}
    for variable in container["env"]:
        name, source = variable["name"], variable.get("valueFrom", {})
        if reference := source.get("secretKeyRef"):
            data = read_secret(reference["name"])["data"]
            if reference["key"] in data or not reference.get("optional"):
                env[name] = base64.b64decode(data[reference["key"]]).decode()
        elif source:
            env[name] = {"status.podIP": pod_ip}[source["fieldRef"]["fieldPath"]]
        else:
            env[name] = variable["value"]
    return env


def downward_files(volume, metadata):
    """Returns the contents of a downward API volume of annotations, by file name."""
    fields = {f"metadata.annotations['{key}']": value for key, value in metadata["annotations"].items()}
    return {item["path"]: fields[item["fieldRef"]["fieldPath"]] for item in volume["downwardAPI"]["items"]}


def service_variables(services):
    """Returns the variables that pkg/kubelet/envvars/envvars.go of Kubernetes derives from services."""
    env = {}
    for service in services:
        host, ports = service["spec"]["clusterIP"], service["spec"]["ports"]
        if host == "None":
            continue
        prefix = service["metadata"]["name"].upper().replace("-", "_")
        env[f"{prefix}_SERVICE_HOST"] = host
        for port in ports:
            number, protocol = str(port["port"]), port["protocol"].lower()
            url = f"{protocol}://{authority(host, number)}"
            env.setdefault(f"{prefix}_SERVICE_PORT", number)
            env.setdefault(f"{prefix}_PORT", url)
            env[f"{prefix}_SERVICE_PORT_{port['name'].upper().replace('-', '_')}"] = number
            link = f"{prefix}_PORT_{number}_{port['protocol']}"
            env |= {link: url, f"{link}_PROTO": protocol, f"{link}_PORT": number, f"{link}_ADDR": host}
    return env


def authority(host, port):
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Kubelet:
    """Runs each pod of the namespace in a thread of its own.

    `failures` lists crashes, failed liveness probes and unclean stops; a healthy run has none.
    With `service_links`, pods get service variables even if they turn them off.
    """

    def __init__(self, test, api, ipv6=False, service_links=False):
        self.test, self.api, self.ipv6, self.service_links = test, api, ipv6, service_links
        self.pods = {}
        self.cluster_ips = {}
        self.failures = []
        self.stopped = threading.Event()
        thread = threading.Thread(target=self._watch, daemon=True)
        thread.start()
        test.addCleanup(thread.join)
        test.addCleanup(self.stopped.set)

    def resolve(self, name):
        """Resolves a service to its address, or a headless one to its ready endpoints, as Kubernetes' DNS does."""
        service, _, domain = name.partition(".")
        if domain != f"{self.api.namespace}.svc.cluster.local" or self.stopped.is_set():
            return []
        if service not in self.cluster_ips:
            services = self.api.list("v1", "services")
            self.cluster_ips = {it["metadata"]["name"]: it["spec"]["clusterIP"] for it in services}
        address = self.cluster_ips.get(service, "None")
        return self.api.endpoints(service) if address == "None" else [address]

    def create_sandbox(self, hostname):
        search = f"{self.api.namespace}.svc.cluster.local svc.cluster.local cluster.local"
        return Sandbox(self.test, hostname, self.resolve, search, self.ipv6)

    def _watch(self):
        while not self.stopped.wait(POLL_INTERVAL):
            listed = {pod["metadata"]["uid"]: pod for pod in self.api.list("v1", "pods")}
            for uid, manifest in listed.items():
                if uid not in self.pods:
                    self.pods[uid] = Pod(self, manifest)
                    self.pods[uid].start()
                if "deletionTimestamp" in manifest["metadata"]:
                    self.pods[uid].deleted.set()
        for pod in self.pods.values():
            pod.abandon()
        for pod in self.pods.values():
            pod.join()


class Pod(threading.Thread):
    def __init__(self, kubelet, manifest):
        super().__init__(name=manifest["metadata"]["name"], daemon=True)
        self.kubelet, self.api, self.spec = kubelet, kubelet.api, manifest["spec"]
        self.metadata = manifest["metadata"]
        self.uid = self.metadata["uid"]
        self.path = self.api.path("v1", "pods", self.name)
        [self.container] = self.spec["containers"]
        self.deleted = threading.Event()
        self.crashed = threading.Event()
        self.abandoned = False
        self.ready = False
        self.sandbox = kubelet.create_sandbox(self.name)

    def abandon(self):
        """Ends the pod as a failure of its machine would: no signal, and no packet leaves."""
        self.abandoned = True
        self.sandbox.disconnect()
        self.deleted.set()

    def crash(self):
        """Kills the container, which restarts in the same pod. Returns once it is ready again."""
        self.crashed.set()
        wait_for("the restart", lambda: not self.crashed.is_set())
        wait_for("the restarted container", lambda: self.ready)

    def check_settings(self):
        """Refreshes the mounted files as a restart would, and returns the result of `tidings check`."""
        for volume in self.spec["volumes"]:
            self._prepare_volume(volume)
        return self.sandbox.exec(*ENTRYPOINT, "check")

    def run(self):
        try:
            self.api.request("POST", f"{self.path}/binding", {
                "metadata": {"name": self.name},
                "target": {"kind": "Node", "name": "machine"},
            })
            for container in self.spec.get("initContainers", []):
                self._run_init_container(container)
            self._run_container()
            while self.crashed.is_set():
                self.sandbox.kill()
                self._run_container()
            self._terminate()
        except Exception as error:
            self.kubelet.failures.append(f"{self.name}: {error!r}")

    def _run_container(self):
        self._start_container(self.container)
        self._report(ready=False)
        self.crashed.clear()
        self._probe_until_stopped()

    def _run_init_container(self, container):
        self._start_container(container)
        while self.sandbox.process.poll() is None:
            assert not self.deleted.wait(POLL_INTERVAL), f"deleted during {container['name']}"
        assert self.sandbox.process.returncode == 0, f"{container['name']} failed"

    def _start_container(self, container):
        env = {"HOSTNAME": self.name}
        if self.spec["enableServiceLinks"] or self.kubelet.service_links:
            env |= service_variables(self.api.list("v1", "services"))
        env |= container_env(container, self.sandbox.address, lambda name: self.api.get("v1", "secrets", name))
        volumes = {volume["name"]: self._prepare_volume(volume) for volume in self.spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        if program := RELEASED_IMAGES.get(container["image"]):
            mounts[ENTRYPOINT[0]] = program
        command = container.get("command", ENTRYPOINT) + container["args"]
        stdin = subprocess.PIPE if container.get("stdin") else subprocess.DEVNULL
        security = self.spec["securityContext"]
        self.sandbox.start(command, env, mounts, security["runAsUser"], security["runAsGroup"], stdin)

    def _prepare_volume(self, volume):
        name = f"{self.uid}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            name = self.api.get("v1", "persistentvolumeclaims", claim["claimName"])["metadata"]["uid"]
        folder = self.kubelet.test.folder / name
        folder.mkdir(exist_ok=True)
        if "downwardAPI" in volume:
            for file, text in downward_files(volume, self.metadata).items():
                (folder / file).write_text(text)
        else:
            os.chown(folder, 0, self.spec["securityContext"]["fsGroup"])
            folder.chmod(0o2775)
        return folder

    def _probe_until_stopped(self):
        startup, readiness, liveness = (
            Probe(self.container, kind, self.sandbox.address) for kind in ["startup", "readiness", "liveness"]
        )
        while not self.deleted.wait(POLL_INTERVAL) and not self.crashed.is_set():
            assert self.sandbox.process.poll() is None, f"exited with {self.sandbox.process.returncode}"
            if not startup.passing:
                assert startup.poll() is not False, "the startup probe failed"
                continue
            assert liveness.poll() is not False, "the liveness probe failed"
            if bool(readiness.poll()) != self.ready:
                self._report(not self.ready)

    def _terminate(self):
        if self.abandoned:
            self.sandbox.kill()
        else:
            delay = self.container["lifecycle"]["preStop"]["sleep"]["seconds"]
            time.sleep(delay)
            if code := self.sandbox.stop(self.spec["terminationGracePeriodSeconds"] - delay):
                self.kubelet.failures.append(f"{self.name}: exited with {code} after SIGTERM")
        self.sandbox.disconnect()
        if not self.kubelet.stopped.is_set():
            self.api.request("DELETE", self.path, {"gracePeriodSeconds": 0})

    def _report(self, ready):
        self.ready = ready
        now = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
        self.api.request("PATCH", f"{self.path}/status", {"status": {
            "phase": "Running",
            "podIP": self.sandbox.address,
            "podIPs": [{"ip": self.sandbox.address}],
            "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}],
        }})


class Probe:
    def __init__(self, container, kind, address):
        self.settings = container[f"{kind}Probe"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        target = self.settings["httpGet"]
        self.url = f"http://{authority(address, ports[target['port']])}{target['path']}"
        self.due_at = 0
        self.failures = 0
        self.passing = None

    def poll(self):
        """Runs the probe if it is due. Returns None until it has passed or reached its failure threshold."""
        if time.monotonic() >= self.due_at:
            self.due_at = time.monotonic() + self.settings["periodSeconds"]
            try:
                requests.get(self.url, timeout=self.settings["timeoutSeconds"]).raise_for_status()
                self.failures, self.passing = 0, True
            except requests.RequestException:
                self.failures += 1
                if self.failures >= self.settings["failureThreshold"]:
                    self.passing = False
        return self.passing
