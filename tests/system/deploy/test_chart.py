"""Checks what the Helm chart renders, without a cluster."""

import base64
import tempfile
import unittest
from pathlib import Path

import yaml
from kubelet import container_env, downward_files
from support import ALL_FEATURES, CHART, ROOT, TIDINGS, helm, run


def render(values=None, release="tidings", kubernetes="1.34.0"):
    """Returns the rendered objects by kind and name."""
    text = helm("template", release, CHART, "--namespace", "live", "--kube-version", kubernetes, values=values)
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}


def workload(objects):
    [found] = [item for (kind, _), item in objects.items() if kind in ("StatefulSet", "Deployment")]
    return found


def pod(objects):
    return workload(objects)["spec"]["template"]["spec"]


def variables(objects):
    return container_env(pod(objects)["containers"][0], "127.0.0.1", lambda name: objects["Secret", name])


def settings_file(objects):
    [volume] = [item for item in pod(objects)["volumes"] if item["name"] == "config"]
    return downward_files(volume, workload(objects)["spec"]["template"]["metadata"])["tidings.toml"]


class Chart(unittest.TestCase):
    def test_lint_passes(self):
        for values in [{}, ALL_FEATURES, {"persistence": {"enabled": False}, "existingSecret": "mine"}]:
            self.assertIn("0 chart(s) failed", helm("lint", "--strict", CHART, values=values))

    def test_app_version_is_the_daemons(self):
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual(run(TIDINGS, "--version").split()[1], chart["appVersion"])

    def test_daemon_accepts_the_rendered_settings(self):
        manual = (ROOT / "docs/kubernetes.md").read_text()
        example = yaml.safe_load(manual.split("```yaml\n")[1].split("```")[0])
        for values in [{}, ALL_FEATURES, example, {"listenAddress": "::", "drain": {"deadlineSeconds": 5}}]:
            objects = render(values)
            with self.subTest(values), tempfile.TemporaryDirectory() as folder:
                config = Path(folder, "tidings.toml")
                config.write_text(settings_file(objects))
                env = variables(objects) | {"TIDINGS_CONFIG": config, "TIDINGS_NODE__DATA_DIR": folder}
                run(TIDINGS, "check", env=env)

    def test_pods_carry_their_own_settings(self):
        for config in ["", "  # <ü> &\r\n---\n[http]\n\torigins = ['a\\b', \"{{ c }}\"]\n\n"]:
            self.assertEqual(settings_file(render({"config": config})), config)

    def test_releases_differ_in_label_and_not_in_name(self):
        for release, label in [("tidings", "live/tidings"), ("staging", "live/staging-tidings")]:
            env = variables(render(release=release))
            self.assertEqual(env["TIDINGS_CLUSTER__LABEL"], label)
            self.assertNotIn("TIDINGS_CLUSTER__NAME", env)

    def test_pods_can_find_each_other_before_they_are_ready(self):
        objects = render()
        headless = objects["Service", "tidings-headless"]["spec"]
        self.assertEqual((headless["clusterIP"], headless["publishNotReadyAddresses"]), ("None", True))
        # With `ndots:2`, musl would not search for `tidings-headless.live.svc` (src/network/lookup_name.c).
        self.assertEqual(variables(objects)["TIDINGS_CLUSTER__SEEDS"], "tidings-headless:7946")
        self.assertEqual(objects["StatefulSet", "tidings"]["spec"]["podManagementPolicy"], "Parallel")

    def test_pubsub_is_optional_and_only_for_backends(self):
        self.assertNotIn("pubsub", str(render()).lower())
        objects = render({"pubsub": {"enabled": True, "port": 6379}})
        port = objects["Service", "tidings-api"]["spec"]["ports"][-1]
        ports = {it["name"]: it["containerPort"] for it in pod(objects)["containers"][0]["ports"]}
        self.assertEqual(port["port"], 6379)
        self.assertEqual(variables(objects)["TIDINGS_LISTEN__PUBSUB"], f"0.0.0.0:{ports[port['targetPort']]}")
        self.assertNotIn("pubsub", str(objects["Service", "tidings"]))

    def test_pods_are_unprivileged_and_probed(self):
        spec = pod(render())
        [container] = spec["containers"]
        self.assertIs(spec["enableServiceLinks"], False)
        self.assertIs(spec["securityContext"]["runAsNonRoot"], True)
        self.assertIs(container["securityContext"]["readOnlyRootFilesystem"], True)
        paths = [container[f"{kind}Probe"]["httpGet"]["path"] for kind in ["startup", "readiness", "liveness"]]
        self.assertEqual(paths, ["/health/live", "/health/ready", "/health/live"])

    def test_grace_period_outlasts_the_drain(self):
        values = {"drain": {"deadlineSeconds": 120, "delaySeconds": 20}}
        objects = render(values)
        self.assertEqual(variables(objects)["TIDINGS_DRAIN__DEADLINE"], "120s")
        self.assertGreater(pod(objects)["terminationGracePeriodSeconds"], 140)
        self.assertEqual(pod(objects)["containers"][0]["lifecycle"], {"preStop": {"sleep": {"seconds": 20}}})
        self.assertNotIn("lifecycle", pod(render(values, kubernetes="1.29.0"))["containers"][0])

    def test_cluster_size_follows_the_minimum_up_to_three(self):
        for values, size in [
            ({"replicaCount": 1}, "1"),
            ({"replicaCount": 12}, "3"),
            ({"replicaCount": 12, "cluster": {"size": 5}}, "5"),
            ({"replicaCount": 12, "autoscaling": {"enabled": True, "minReplicas": 2}}, "2"),
        ]:
            self.assertEqual(variables(render(values))["TIDINGS_CLUSTER__SIZE"], size, values)

    def test_only_changed_settings_restart_the_pods(self):
        def template(values):
            return workload(render(values))["spec"]["template"]

        default = template({})
        self.assertEqual(template({"replicaCount": 12}), default)
        self.assertNotEqual(template({"config": "[limits]\nconnections = 5\n"}), default)
        self.assertNotEqual(template({"secrets": {"apiKey": "another-key-of-the-operator"}}), default)

    def test_without_persistence_a_new_pod_starts_before_an_old_one_stops(self):
        objects = render({"persistence": {"enabled": False}})
        self.assertEqual(objects["Deployment", "tidings"]["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"], 0)
        self.assertIn({"name": "data", "emptyDir": {}}, pod(objects)["volumes"])

    def test_secrets_are_random_given_or_existing(self):
        first = render()["Secret", "tidings"]["data"]
        second = render({"secrets": {"apiKey": "a-key-of-the-operator"}})["Secret", "tidings"]["data"]
        self.assertEqual(len({*first.values(), *second.values()}), 6)
        self.assertEqual(base64.b64decode(second["api-key"]), b"a-key-of-the-operator")

        objects = render({"existingSecret": "mine"})
        self.assertEqual(objects, render({"existingSecret": "mine"}))
        sources = [item.get("valueFrom", {}) for item in pod(objects)["containers"][0]["env"]]
        self.assertEqual({item["secretKeyRef"]["name"] for item in sources if "secretKeyRef" in item}, {"mine"})

    def test_optional_objects_refer_to_the_right_ones(self):
        self.assertEqual({kind for kind, _ in render()}, {"Secret", "Service", "StatefulSet", "PodDisruptionBudget"})
        objects = render(ALL_FEATURES)
        self.assertNotIn("replicas", workload(objects)["spec"])
        target = objects["HorizontalPodAutoscaler", "tidings"]["spec"]["scaleTargetRef"]
        self.assertIs(objects[target["kind"], target["name"]], workload(objects))

        [public] = objects["Service", "tidings"]["spec"]["ports"]
        self.assertEqual(public["targetPort"], "http")
        self.assertEqual(objects["Service", "tidings-api"]["spec"]["type"], "ClusterIP")
        [path] = objects["Ingress", "tidings"]["spec"]["rules"][0]["http"]["paths"]
        self.assertEqual(path["backend"]["service"], {"name": "tidings", "port": {"name": public["name"]}})
        [rule] = objects["HTTPRoute", "tidings"]["spec"]["rules"]
        self.assertEqual(rule["backendRefs"], [{"name": "tidings", "port": public["port"]}])

        monitor = objects["ServiceMonitor", "tidings"]["spec"]
        [scraped] = [
            item
            for item in objects.values()
            if monitor["selector"]["matchLabels"].items() <= item["metadata"]["labels"].items()
        ]
        ports = {port["name"]: port["targetPort"] for port in scraped["spec"]["ports"]}
        self.assertEqual(ports[monitor["endpoints"][0]["port"]], "api")

    def test_long_release_names_give_valid_names(self):
        for _, name in render(ALL_FEATURES, release="a.b" + "c" * 50):
            self.assertRegex(name, r"^[a-z][a-z0-9-]{0,61}[a-z0-9]$")

    def test_bad_values_are_rejected_with_their_name(self):
        for values, message in [
            ({"replicas": 3}, "replicas"),
            ({"replicaCount": 0}, "replicaCount"),
            ({"secrets": {"clusterKey": "short"}}, "clusterKey"),
            ({"cluster": {"size": 5}}, "cluster.size must not exceed"),
            ({"autoscaling": {"enabled": True, "maxReplicas": 2}}, "minReplicas must not exceed"),
            ({"existingSecret": "mine", "secrets": {"apiKey": "a-key-of-the-operator"}}, "not both"),
            ({"ingress": {"enabled": True}}, "set trustedProxies"),
            ({"httpRoute": {"enabled": True}, "trustedProxies": ["10.0.0.0/8"]}, "httpRoute.parentRefs"),
            ({"env": {"TIDINGS_DRAIN__DEADLINE": "5m"}}, "TIDINGS_DRAIN__DEADLINE is set by the chart"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(AssertionError, message):
                render(values)
