"""Runs programs as a container engine would: each with its own network, host name and read-only root."""

import ctypes
import ipaddress
import itertools
import os
import shlex
import socket
import struct
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
from support import TIDINGS, run, wait_for

# Where Docker's DNS server listens, in each container.
RESOLVER = "127.0.0.11"
GATEWAY = "10.244.0.1"
GATEWAY_V6 = "fd00:244::1"
ADDRESS_FAMILIES = {1: 4, 28: 6}


class SandboxTest(unittest.TestCase):
    """Provides a temporary folder and a bridge, and prints the end of each log when a test fails."""

    def setUp(self):
        links = [name for _, name in socket.if_nameindex() if psutil.net_if_stats()[name].isup]
        assert os.getpid() == 1 and set(links) <= {"lo"}, "run this test through tests/system/deploy/long"
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.folder.chmod(0o755)
        run("ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        self.addCleanup(run, "ip", "link", "delete", "bridge0")
        run("ip", "address", "add", f"{GATEWAY}/16", "dev", "bridge0")
        run("ip", "address", "add", f"{GATEWAY_V6}/64", "dev", "bridge0", "nodad")

    def _callTestMethod(self, method):
        try:
            method()
        except BaseException:
            for log in sorted(self.folder.glob("*.log")):
                print(f"\n--- {log.name}", *log.read_text().splitlines()[-25:], sep="\n")
            raise

    def spawn(self, name, *command, stdin=subprocess.DEVNULL):
        """Starts a process that is killed at the end of the test."""
        with open(self.folder / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, stdin=stdin, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process


class Sandbox:
    """A network namespace with an address that was never used before, and a DNS server of its own.

    `resolve` returns the addresses of a host name. `search` is the search list of resolv.conf.
    """

    numbers = itertools.count(2)

    def __init__(self, test, hostname, resolve, search="", ipv6=False):
        number = next(self.numbers)
        gateway, prefix = (GATEWAY_V6, 64) if ipv6 else (GATEWAY, 16)
        self.test, self.hostname, self.resolve = test, hostname, resolve
        self.address = str(ipaddress.ip_address(gateway) + number)
        self.namespace = f"sandbox{number}"
        self.process = None

        run("ip", "netns", "add", self.namespace)
        peer = ["peer", "eth0", "netns", self.namespace]
        run("ip", "link", "add", self.namespace, "master", "bridge0", "up", "type", "veth", *peer)
        test.addCleanup(self.disconnect)
        setup = f"""link set lo up
            link set eth0 up
            address add {self.address}/{prefix} dev eth0 {"nodad" if ipv6 else ""}
            route add default via {gateway}"""
        run("ip", "-netns", self.namespace, "-batch", "-", input=setup)

        self.root = test.folder / self.namespace
        for folder in ["etc", "usr/bin", "dev", "proc", "sys"]:
            (self.root / folder).mkdir(parents=True)
        (self.root / "usr/bin/tidings").touch()
        (self.root / "etc/passwd").write_text("tidings:x:8080:8080::/var/lib/tidings:/usr/sbin/nologin\n")
        (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {hostname}\n")
        options = f"search {search}\noptions ndots:5" if search else "options ndots:0"
        (self.root / "etc/resolv.conf").write_text(f"nameserver {RESOLVER}\n{options}\n")

        with ThreadPoolExecutor(1) as thread:
            server = thread.submit(self._bind_resolver).result()
        threading.Thread(target=self._serve_dns, args=[server], daemon=True).start()

    def start(self, command, env, mounts, user=8080, group=8080, stdin=subprocess.DEVNULL):
        """Runs `command` as process 1. `mounts` maps paths to the only writable files and folders."""
        # The root holds what the released image does, and the libraries of a debug build.
        libraries = {path: path for path in ["/lib", "/lib64"] if os.path.exists(path)}
        script = [["hostname", self.hostname], ["mount", "--bind", self.root, self.root]]
        for target, source in ({"/usr/bin/tidings": TIDINGS, "/dev": "/dev"} | libraries | mounts).items():
            path = self.root / target.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            if os.path.isdir(source):
                path.mkdir(exist_ok=True)
            else:
                path.touch()
            script.append(["mount", "--bind", source, path])
        self.exec_prefix = ["env", "-i", *(f"{name}={value}" for name, value in env.items())]
        self.exec_prefix += ["/usr/sbin/chroot", f"--userspec={user}:{group}", self.root]
        script += [
            ["mount", "-t", "proc", "proc", self.root / "proc"],
            ["mount", "-o", "remount,bind,ro", self.root],
            ["exec", *self.exec_prefix, *command],
        ]
        self.process = self.test.spawn(
            self.hostname,
            *["nsenter", f"--net=/run/netns/{self.namespace}", "unshare", "--mount", "--uts", "--pid", "--kill-child"],
            *["sh", "-ec", "\n".join(shlex.join(map(str, line)) for line in script)],
            stdin=stdin,
        )
        wait_for("the container's process", lambda: self._children() or self.process.poll() is not None)

    def exec(self, *command, text=True, input=None):
        """Runs another command in the running container, with the same user and variables."""
        enter = ["nsenter", "--all", "--target", str(self._children()[0].pid)]
        return subprocess.run([*enter, *self.exec_prefix, *command], capture_output=True, text=text, input=input)

    def stop(self, grace_period):
        """Sends SIGTERM, and SIGKILL after the grace period. Returns the exit code."""
        for child in self._children():
            child.terminate()
        try:
            return self.process.wait(grace_period)
        except subprocess.TimeoutExpired:
            return self.kill()

    def kill(self):
        """Returns once the container's sockets are closed."""
        for process in self._children() or [self.process]:
            process.kill()
        return self.process.wait()

    def disconnect(self):
        subprocess.run(["ip", "link", "delete", self.namespace], stderr=subprocess.DEVNULL)

    def _children(self):
        try:
            return psutil.Process(self.process.pid).children()
        except psutil.NoSuchProcess:
            return []

    def _bind_resolver(self):
        """Moves the calling thread into the namespace for good, so it needs a thread of its own."""
        with open(f"/run/netns/{self.namespace}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((RESOLVER, 53))
        return server

    def _serve_dns(self, server):
        """Answers A and AAAA queries (RFC 1035, section 4.1), with NXDOMAIN for a name without addresses."""
        while True:
            query, client = server.recvfrom(512)
            labels, end = [], 12
            while length := query[end]:
                labels.append(query[end + 1 : end + 1 + length].decode())
                end += 1 + length
            [kind] = struct.unpack_from("!H", query, end + 1)
            known = [ipaddress.ip_address(address) for address in self.resolve(".".join(labels))]
            found = [address.packed for address in known if address.version == ADDRESS_FAMILIES.get(kind)]
            header = query[:2] + struct.pack("!5H", 0x8180 if known else 0x8183, 1, len(found), 0, 0)
            records = [struct.pack("!3HIH", 0xC00C, kind, 1, 5, len(data)) + data for data in found]
            server.sendto(header + query[12 : end + 5] + b"".join(records), client)
