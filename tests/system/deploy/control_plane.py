"""Starts a real etcd, kube-apiserver, kube-controller-manager and kube-proxy inside a `SandboxTest`."""

import json
import secrets
from pathlib import Path

import requests
from sandbox import GATEWAY, GATEWAY_V6
from support import CHART, helm, run, tool, wait_for

URL = "https://127.0.0.1:6443"
CONTROLLERS = (
    "deployment,replicaset,statefulset,endpointslice,serviceaccount,disruption,garbagecollector,pvc-protection"
)


class ControlPlane:
    namespace = "live"

    def __init__(self, test, ipv6=False):
        self.test, self.ipv6, self.token = test, ipv6, secrets.token_hex(16)
        folder = test.folder
        self.certificate, key, tokens = folder / "server.crt", folder / "server.key", folder / "tokens.csv"
        self.kubeconfig = folder / "kubeconfig"
        run(
            *"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1".split(),
            *["-out", self.certificate, "-keyout", key],
        )
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": URL, "certificate-authority": str(self.certificate)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": self.namespace}}],
            "current-context": "test",
        }))
        self.kubeconfig.chmod(0o600)

        test.spawn("etcd", tool("etcd"), "--data-dir", folder / "etcd")
        test.spawn(
            "kube-apiserver",
            tool("kube-apiserver"),
            "--etcd-servers=http://127.0.0.1:2379",
            # The cache needs progress notifications, which this version of etcd lacks.
            "--watch-cache=false",
            "--bind-address=127.0.0.1",
            f"--advertise-address={GATEWAY_V6 if ipv6 else GATEWAY}",
            f"--service-cluster-ip-range={'fd00:96::/112' if ipv6 else '10.96.0.0/16'}",
            f"--tls-cert-file={self.certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={URL}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
        wait_for("the API server", self._is_ready)
        # The API server then rejects any pod that breaks the strictest Pod Security Standard.
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace, "labels": labels}})
        test.spawn(
            "kube-controller-manager",
            tool("kube-controller-manager", "kube-apiserver"),
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def add_machine(self):
        """Registers a node, and makes the addresses of services reachable from the test."""
        gateway = GATEWAY_V6 if self.ipv6 else GATEWAY
        self.request("POST", "/api/v1/nodes", {
            "metadata": {"name": "machine"},
            "status": {"addresses": [{"type": "InternalIP", "address": gateway}]},
        })
        run("ip", "-6" if self.ipv6 else "-4", "route", "add", "default", "dev", "bridge0")
        # Pods reach services through this namespace. Masquerading brings the replies back through it.
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self.test.addCleanup(run, "nft", "flush", "ruleset")
        self.test.spawn(
            "kube-proxy",
            tool("kube-proxy", "kube-apiserver"),
            f"--kubeconfig={self.kubeconfig}",
            "--proxy-mode=nftables",
            "--masquerade-all",
            "--hostname-override=machine",
            f"--bind-address={gateway}",
            # These would change settings of the whole machine.
            "--conntrack-max-per-core=0",
            "--oom-score-adj=0",
        )

    def helm(self, *arguments, values=None):
        return helm(*arguments, values=values, env={"KUBECONFIG": self.kubeconfig, "HOME": self.test.folder})

    def upgrade(self, values, *flags):
        return self.helm("upgrade", "--install", "tidings", CHART, *flags, values=values)

    def request(self, method, path, body=None):
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        response = requests.request(method, URL + path, json=body, headers=headers, verify=self.certificate, timeout=60)
        assert response.ok, f"{method} {path}: {response.status_code} {response.text}"
        return response

    def path(self, version, resource, name=""):
        return f"/{'api' if version == 'v1' else 'apis'}/{version}/namespaces/{self.namespace}/{resource}/{name}"

    def get(self, version, resource, name):
        return self.request("GET", self.path(version, resource, name)).json()

    def list(self, version, resource):
        return self.get(version, resource, "")["items"]

    def endpoints(self, service):
        """Returns the addresses that the endpoint slice controller reports as ready."""
        return [
            endpoint["addresses"][0]
            for item in self.list("discovery.k8s.io/v1", "endpointslices")
            if item["metadata"]["labels"]["kubernetes.io/service-name"] == service
            for endpoint in item["endpoints"] or []
            if endpoint["conditions"]["ready"]
        ]

    def _is_ready(self):
        try:
            return self.request("GET", "/readyz")
        except (requests.ConnectionError, AssertionError):
            return False
