"""Debian's nginx with nchan, a resumable server of Server-Sent Events."""

import http.client
import resource
from pathlib import Path

from .. import install
from ..paths import PEER_BUILD
from .base import Server, free_port

HOME = PEER_BUILD / "nchan"
PROGRAM = HOME / "usr/sbin/nginx"
MODULE = HOME / "usr/lib/nginx/modules/ngx_nchan_module.so"
# nchan needs this directory of Debian's nginx, and rejects the setting that should move it.
TEMP_DIRECTORY = Path("/var/lib/nginx/body")
CONFIG = """
load_module {module};
daemon off;
user www-data;
pid nginx.pid;
worker_processes 1;
events {{ worker_connections {connections}; }}
http {{
    access_log off;
    keepalive_requests 1000000;
    client_body_temp_path temp;
    fastcgi_temp_path temp;
    proxy_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server {{
        listen {target};
        location = /emit {{ nchan_publisher; nchan_channel_id bench; nchan_message_buffer_length 1000; }}
        location = /events {{ nchan_subscriber eventsource; nchan_channel_id bench; }}
        location = /worker {{ return 200 "$pid $nchan_version on nginx $nginx_version"; }}
    }}
}}
"""
MAX_CONNECTIONS = 16_384


class Nchan(Server):
    """One worker, with one channel that keeps its last 1,000 messages in memory."""

    name = family = "nchan"

    @classmethod
    def build(cls) -> None:
        if not (PROGRAM.is_file() and MODULE.is_file()):
            install.unpack_debian(["nginx", "libnginx-mod-nchan"], HOME)
        install.system_directory(TEMP_DIRECTORY)

    @property
    def pid(self) -> int:
        """The worker, which holds all connections."""
        return self._worker_pid

    def start(self, folder: Path) -> None:
        self.target = f"127.0.0.1:{free_port()}"
        self.emit_url = f"http://{self.target}/emit"
        connections = min(MAX_CONNECTIONS, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        config = folder / "nginx.conf"
        config.write_text(CONFIG.format(module=MODULE, target=self.target, connections=connections))
        self._spawn([PROGRAM, "-p", folder, "-c", config, "-e", "stderr"], folder, {})
        pid, self.version = self._wait(self._describe_worker).split(" ", 1)
        self._worker_pid = int(pid)

    def _describe_worker(self) -> str | None:
        connection = http.client.HTTPConnection(self.target, timeout=self.patience_s)
        try:
            connection.request("GET", "/worker")
            return connection.getresponse().read().decode()
        except ConnectionRefusedError:
            return None
        finally:
            connection.close()
