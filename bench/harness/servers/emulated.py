"""Three nodes with default settings, on networks that `tidings-network` emulates."""

import json
import os
import socket
import subprocess

from ..paths import EMULATOR
from .defaults import ThreeNodes

SEED = 1
# These configure the benchmark. A node would reject them as unknown settings.
HARNESS_VARIABLES = ("TIDINGS_PROGRAM", "TIDINGS_PACKAGE")


class EmulatedCluster(ThreeNodes):
    """A cluster whose links get their delay, loss and bandwidth once it has settled."""

    name = "loopback"
    channels = '[channels.feed]\nrooms = ["own:{user}"]\nclass = "recoverable"\n'
    rtt_ms = 0
    loss = 0.0
    # For each direction between two nodes; 0 is unlimited.
    mbit = 0

    def gather(self) -> None:
        pipe = subprocess.PIPE
        emulator = subprocess.Popen([EMULATOR, str(SEED)], stdin=pipe, stdout=pipe, text=True)
        self._emulator = self._stack.enter_context(emulator)
        self._advertised: list[str] = []
        super().gather()
        self.set_rtt(self.rtt_ms)

    def set_rtt(self, rtt_ms: int) -> None:
        self._ask(f"shape {rtt_ms} {self.loss} {self.mbit}")

    def sent_bytes(self) -> int:
        """Returns the bytes that the nodes have sent each other, with headers and lost packets."""
        return int(self._ask("bytes"))

    def _prepare_node(self, name: str) -> dict[str, str]:
        # Held until the emulator has chosen its own port.
        with socket.socket(type=socket.SOCK_DGRAM) as reserved:
            reserved.bind(("127.0.0.1", 0))
            listen = f"127.0.0.1:{reserved.getsockname()[1]}"
            self._advertised.append(self._ask(f"add {name} {listen} 127.0.0.1:0"))
        return {
            **inherited_settings(),
            **super()._prepare_node(name),
            "TIDINGS_CLUSTER__LISTEN": listen,
            "TIDINGS_CLUSTER__ADVERTISE": self._advertised[-1],
            "TIDINGS_CLUSTER__SEEDS": self._advertised[0],
        }

    def _ask(self, command: str) -> str:
        assert self._emulator.stdout is not None, "it is piped"
        print(command, file=self._emulator.stdin, flush=True)
        answer: str = self._emulator.stdout.readline()
        if not answer:
            raise OSError(f"the network emulator exited at {command!r}")
        return answer.strip()


class SlowCluster(EmulatedCluster):
    """A cluster with little bandwidth."""

    name = "30 ms, 20 Mbit/s"
    rtt_ms = 30
    mbit = 20


class LossyCluster(EmulatedCluster):
    """A distant cluster that loses packets."""

    name = "80 ms, 1 % loss"
    rtt_ms = 80
    loss = 0.01


class CommandCluster(EmulatedCluster):
    """A distant cluster that takes commands from every kind of sender."""

    name = "30 ms"
    rtt_ms = 30
    starts_together = True
    settings = {"TIDINGS_LISTEN__REDIS": "127.0.0.1:0"}
    # The number of rooms that each user has only to be removed from them.
    seats = 9

    def gather(self) -> None:
        self.hook_listener = self._stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        rooms = ["own:{user}", *(f"seat{it}:{{user}}" for it in range(self.seats))]
        self.channels = f"""
[channels.feed]
rooms = {json.dumps(rooms)}
class = "recoverable"
[channels.user]
rooms = ["user:{{user}}"]
class = "live"
[[namespaces]]
name = "/"
[[namespaces]]
name = "/linked"
linked = true
[[hooks]]
url = "http://127.0.0.1:{self.hook_listener.getsockname()[1]}"
events = ["command"]
secret = "only-for-measuring"
"""
        super().gather()


class FarCommandCluster(CommandCluster):
    name = "80 ms"
    rtt_ms = 80


class GrowthCluster(EmulatedCluster):
    """A cluster with a channel of each class, whose load sets the round trip."""

    name = "tidings, 3 nodes"
    starts_together = True
    history_kib = 64 * 1024
    settings = {"TIDINGS_RECOVERY__MEMORY": f"{history_kib}KiB"}
    channels = """
[channels.news]
rooms = ["news:{id}"]
class = "live"
open = true
[channels.chat]
rooms = ["chat:{id}"]
open = true
class = "recoverable"
history = true
[channels.price]
rooms = ["price:{id}"]
open = true
class = "conflated"
"""


def inherited_settings() -> dict[str, str]:
    """Returns the settings in this process's environment."""
    return {
        name: value
        for name, value in os.environ.items()
        if name.startswith("TIDINGS_") and name not in HARNESS_VARIABLES
    }
