"""Installs the chart on a real control plane, and runs its pods as processes."""

import base64
import secrets

import requests
from control_plane import ControlPlane
from kubelet import Kubelet, authority
from sandbox import SandboxTest
from support import ALL_FEATURES, run, tool, wait_for
from traffic import SETTINGS, lossless_traffic


class ApiServer(SandboxTest):
    def setUp(self):
        super().setUp()
        self.api = ControlPlane(self)

    def define(self, group, kind):
        """Defines a custom resource that takes any content, in place of its operator's definition."""
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        self.api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
            "metadata": {"name": f"{plural}.{group}", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        })
        wait_for(kind, lambda: group in self.api.request("GET", "/apis").text)

    def test_upgrades_keep_secrets_and_replicas(self):
        def stored():
            return self.api.get("v1", "secrets", "tidings")["data"]

        def replicas():
            return self.api.get("apps/v1", "statefulsets", "tidings")["spec"]["replicas"]

        self.define("monitoring.coreos.com", "ServiceMonitor")
        self.define("gateway.networking.k8s.io", "HTTPRoute")
        self.api.upgrade({})
        generated = stored()
        wait_for("the pods to be admitted", lambda: len(self.api.list("v1", "pods")) == 3)

        # Turning the autoscaler on must not reset the number of replicas, nor a later upgrade undo its work.
        self.api.upgrade(ALL_FEATURES)
        self.assertEqual((stored(), replicas()), (generated, 3))
        self.api.request("PATCH", self.api.path("apps/v1", "statefulsets", "tidings/scale"), {"spec": {"replicas": 7}})
        self.api.upgrade(ALL_FEATURES | {"secrets": {"apiKey": "a-key-of-the-operator"}})
        changed = generated | {"api-key": base64.b64encode(b"a-key-of-the-operator").decode()}
        self.assertEqual((stored(), replicas()), (changed, 7))

        run(tool("helm"), "--kubeconfig", self.api.kubeconfig, "uninstall", "tidings")
        self.api.upgrade({})
        self.assertEqual(stored(), changed)

    def test_upgrades_that_would_lose_data_are_rejected(self):
        self.api.upgrade({"replicaCount": 7})
        with self.assertRaisesRegex(AssertionError, "persistence.enabled cannot be changed"):
            self.api.upgrade({"persistence": {"enabled": False}})
        with self.assertRaisesRegex(AssertionError, "first upgrade with cluster.size=1"):
            self.api.upgrade({"replicaCount": 1})
        self.api.upgrade({"replicaCount": 3, "cluster": {"size": 1}})
        self.api.upgrade({"replicaCount": 1})


class ChartTest(SandboxTest):
    def install(self, values, ipv6=False, service_links=False):
        self.api = ControlPlane(self, ipv6)
        self.api.add_machine()
        self.kubelet = Kubelet(self, self.api, ipv6, service_links)
        if name := values.get("existingSecret"):
            data = {"cluster-key": secrets.token_hex(32), "api-key": secrets.token_hex(32)}
            self.api.request("POST", self.api.path("v1", "secrets"), {"metadata": {"name": name}, "stringData": data})
        self.values = {"env": SETTINGS}
        self.upgrade(values)

    def upgrade(self, values):
        self.values |= values
        self.api.upgrade(self.values)
        wait_for(f"the rollout of {values}", self.is_rolled_out, timeout=400)

    def is_rolled_out(self):
        self.assertEqual(self.kubelet.failures, [])
        [workload] = self.api.list("apps/v1", "statefulsets") + self.api.list("apps/v1", "deployments")
        status = workload["status"]
        counts = {status.get("updatedReplicas"), status.get("availableReplicas"), len(self.running_pods())}
        is_current = status.get("observedGeneration") == workload["metadata"]["generation"]
        return is_current and counts == {workload["spec"]["replicas"]}

    def running_pods(self):
        return [pod for pod in list(self.kubelet.pods.values()) if pod.is_alive()]

    def replace_all_pods(self):
        before = self.running_pods()
        self.upgrade({"config": self.values.get("config", "") + f"# {secrets.token_hex(4)}\n"})
        self.assertFalse(set(before) & set(self.running_pods()))

    def access(self):
        """Returns the URLs for clients and for the API, and the API key."""

        def url(service):
            spec = self.api.get("v1", "services", service)["spec"]
            return f"http://{authority(spec['clusterIP'], spec['ports'][0]['port'])}"

        secret = self.api.get("v1", "secrets", self.values.get("existingSecret", "tidings"))
        self.assertEqual(requests.get(f"{url('tidings')}/health/ready", timeout=30).status_code, 200)
        key = base64.b64decode(secret["data"]["api-key"]).decode()
        return url("tidings"), url("tidings-api"), key


class Rollouts(ChartTest):
    def traffic(self):
        return lossless_traffic(self, *self.access())

    def test_with_volumes(self):
        self.install({})
        with self.traffic():
            self.replace_all_pods()
            self.upgrade({"replicaCount": 5})
            self.upgrade({"replicaCount": 3})
            # The fourth pod returns with the volume of a node that has left the cluster.
            self.upgrade({"replicaCount": 4})
        status = self.running_pods()[0].sandbox.exec("/usr/bin/tidings", "cluster", "status")
        self.assertEqual(status.stdout.count("ready"), 4, status)

    def test_without_volumes(self):
        self.install({"persistence": {"enabled": False}, "existingSecret": "mine"}, service_links=True)
        with self.traffic():
            self.replace_all_pods()
            lost = self.running_pods()[0]
            lost.abandon()
            wait_for("the pod to be gone", lambda: not lost.is_alive())
            wait_for("its replacement", lambda: lost.sandbox.address not in self.api.endpoints("tidings"))
            self.upgrade({"replicaCount": 5})
            self.upgrade({"replicaCount": 3})

    def test_one_replica_grows_to_three_on_ipv6(self):
        self.install({"replicaCount": 1, "listenAddress": "::"}, ipv6=True)
        with self.traffic():
            self.upgrade({"replicaCount": 3})
