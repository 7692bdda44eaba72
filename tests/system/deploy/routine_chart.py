"""Runs the routine events on the chart."""

from long_kubernetes import ChartTest
from routine import NAMESPACES, RoutineEvents, documented_url, start_application
from support import wait_for


class Chart(RoutineEvents, ChartTest):
    def deploy(self):
        self.install({"config": NAMESPACES})
        client_url, api_url, key = self.access()
        application = self.kubelet.create_sandbox("application")
        return client_url, api_url, key, start_application(application, documented_url("kubernetes.md"), key)

    def events(self):
        # Certificates belong to the ingress controller.
        return [self.crash, self.scale_out, self.replace_all_pods, self.restart_everything]

    def crash(self):
        self.running_pods()[0].crash()

    def scale_out(self):
        self.upgrade({"replicaCount": 4})

    def restart_everything(self):
        pods = self.running_pods()
        for pod in pods:
            self.api.request("DELETE", pod.path)

        def is_replaced():
            self.assertEqual(self.kubelet.failures, [])
            ready = set(self.api.endpoints("tidings")) - {pod.sandbox.address for pod in pods}
            return len(ready) == len(pods)

        wait_for("ready replacements", is_replaced)
