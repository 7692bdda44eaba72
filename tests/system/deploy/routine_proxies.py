"""Runs the routine events behind the manual's nginx and Caddy, and behind Compose's nginx."""

import os
import re
import ssl
from pathlib import Path
from unittest.mock import patch

import requests
from containers import ContainerTest
from routine import NAMESPACES, RoutineEvents, documented_url, start_application
from sandbox import Sandbox
from support import code_block, run, tool, wait_for

NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split()
SITE = "live.example.com"
# The proxies do not run as root, so this replaces 443.
PORT = 8080


class ProxyTest(ContainerTest):
    """Compose's nodes behind a proxy with TLS. Subclasses have `render`, `start_proxy` and `reload_command`."""

    def deploy(self):
        settings = self.folder / "tidings.toml"
        settings.write_text(NAMESPACES)
        self.node["volumes"].append({"source": settings, "target": "/etc/tidings/tidings.toml"})
        self.node["environment"]["TIDINGS_CONFIG"] = "/etc/tidings/tidings.toml"
        self.add(3)

        self.ca, self.ca_key, self.certificates = self.folder / "ca.pem", self.folder / "ca.key", self.volume()
        run(*NEW_CERTIFICATE, "-subj", "/CN=authority", "-out", self.ca, "-keyout", self.ca_key)
        self.enterContext(patch.dict(os.environ, NODE_EXTRA_CA_CERTS=str(self.ca)))
        self.issue_certificate()

        self.url = f"https://{self.balancer.address}:{PORT}"
        self.config = self.folder / "proxy.conf"
        self.config.write_text(self.render())
        self.start_proxy()
        wait_for("a ready node behind the proxy", lambda: self.readiness() == 200, timeout=30)
        application = Sandbox(self, "application", self.resolve)
        application_url = start_application(application, documented_url("installing.md"), self.api_key)
        return self.url, self.api_url(), self.api_key, application_url

    def events(self):
        return [
            self.crash,
            self.restart_after_crash,
            self.renew_certificate,
            self.scale_out,
            self.rolling_restart,
            self.restart_everything,
        ]

    def rolling_restart(self):
        for container in self.containers:
            # By its turn, an added node has taken over clients, if the proxy has found it.
            if container is self.containers[-1]:
                wait_for("clients at the added node", self.is_newest_node_used, timeout=30)
            self.stop([container])
            self.start([container])

    def crash(self):
        self.containers[0].kill()

    def restart_after_crash(self):
        self.start(self.containers[:1])

    def renew_certificate(self):
        renewed = self.issue_certificate()
        self.reload()
        wait_for("the new certificate", lambda: ssl.get_server_certificate((self.balancer.address, PORT)) == renewed)

    def scale_out(self):
        self.add(1)
        if self.render() != self.config.read_text():
            self.config.write_text(self.render())
            self.reload()

    def restart_everything(self):
        self.stop(self.containers)
        self.assertIn(self.readiness(), [502, 503])
        self.balancer.stop(10)
        self.start_proxy()
        self.start(self.containers)

    def api_url(self):
        return ",".join(f"http://{container.address}:8081" for container in self.containers)

    def is_newest_node_used(self):
        node = self.containers[-1]
        listing = ["ss", "--net", node.namespace, "-Htn", "state", "established", "sport", "8080"]
        # Health checks account for a few connections.
        return run(*listing).count(self.balancer.address) > 10

    def readiness(self):
        try:
            return requests.get(f"{self.url}/health/ready", verify=self.ca, timeout=30).status_code
        except requests.ConnectionError:
            return None

    def issue_certificate(self):
        certificate, key = self.certificates / f"{SITE}.pem", self.certificates / f"{SITE}.key"
        run(
            *[*NEW_CERTIFICATE, "-subj", f"/CN={SITE}", "-addext", f"subjectAltName=IP:{self.balancer.address}"],
            *["-CA", self.ca, "-CAkey", self.ca_key, "-out", certificate, "-keyout", key],
        )
        os.chown(key, 8080, 8080)
        return certificate.read_text()

    def reload(self):
        result = self.balancer.exec(*self.reload_command.split())
        self.assertEqual(result.returncode, 0, result.stderr)


class NginxTest(ProxyTest):
    reload_command = "/usr/sbin/nginx -s reload"

    def start_proxy(self):
        self.start_nginx({"/etc/nginx/nginx.conf": self.config, "/etc/ssl": self.certificates})


class Nginx(RoutineEvents, NginxTest):
    def render(self):
        def servers(line):
            return "least_conn;" + "".join(line[0].replace("127.0.0.1", it.address) for it in self.containers)

        site = code_block("proxies.md", "upstream tidings").replace("listen 443", f"listen {PORT}")
        site = re.sub(r"server 127\.0\.0\.1.*\n", servers, site)
        return f"worker_rlimit_nofile 4096; events {{ worker_connections 4096; }} http {{ {site} }}"


class Compose(RoutineEvents, NginxTest):
    def render(self):
        """Turns on HTTPS as docs/installing.md says."""
        [volume] = self.services["balancer"]["volumes"]
        files = "".join(re.findall(r"ssl_certificate.*;", code_block("proxies.md", "upstream tidings")))
        return Path(volume["source"]).read_text().replace("listen 8080;", f"listen 8080 ssl; {files}")

    def api_url(self):
        return f"http://{self.balancer.address}:8081"


class Caddy(RoutineEvents, ProxyTest):
    reload_command = "/usr/bin/caddy reload --force --config /Caddyfile"

    def setUp(self):
        super().setUp()
        # Only nginx sets that header.
        del self.node["environment"]["TIDINGS_HTTP__CLIENT_IP_HEADER"]

    def render(self):
        nodes = " ".join(f"{container.address}:8080" for container in self.containers)
        site = code_block("proxies.md", "reverse_proxy")
        site = site.replace("127.0.0.1:8080 {", f"{nodes} {{\n{code_block('proxies.md', 'lb_policy')}")
        site = site.replace(f"{SITE} {{", f":{PORT} {{\ntls /etc/ssl/{SITE}.pem /etc/ssl/{SITE}.key")
        return f"{{\nauto_https off\n}}\n{site}"

    def start_proxy(self):
        mounts = {"/usr/bin/caddy": tool("caddy"), "/Caddyfile": self.config, "/etc/ssl": self.certificates}
        command = ["/usr/bin/caddy", "run", "--config", "/Caddyfile"]
        self.balancer.start(command, {"HOME": "/home"}, mounts | {"/home": self.volume()})
