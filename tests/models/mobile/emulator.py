"""Delays and drops IP packets, so that TCP and its buffers behave as on a mobile link.

    emulator.py DEVICE

A packet that enters the TUN device comes back with its addresses swapped. A client that connects
to a link's address therefore reaches this host, and seems to come from that address.

Prints one line once the device exists. Then reads commands as lines of JSON, and answers each with
the bytes that the link's client has downloaded.
"""

import fcntl
import heapq
import itertools
import json
import os
import random
import select
import socket
import struct
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
IPV4_WITHOUT_OPTIONS = 0x45
TCP_SYN = 0x02
MAX_QUEUE_SECONDS = 1


class Link:
    def __init__(self, settings):
        self.node_port = settings["nodePort"]
        self.bytes_per_second = settings["kbit"] * 125
        self.delay_seconds = settings["rttMs"] / 2000
        self.loss = settings["loss"]
        self.random = random.Random(settings["seed"])
        self.is_up = True
        # Client ports of the connections that the link carries, as in a NAT's table.
        self.ports = set()
        # End of the queue, by whether it leads to the client.
        self.idle_at = {False: 0, True: 0}
        self.downloaded_bytes = 0

    def enqueue(self, packet, now):
        """Returns the packet's time of arrival, or None if it is lost."""
        is_download, port = self.classify(packet)
        if packet[33] & TCP_SYN and not is_download:
            self.ports.add(port)
        starts_at = max(self.idle_at[is_download], now)
        if not self.carries(port) or starts_at - now > MAX_QUEUE_SECONDS or self.random.random() < self.loss:
            return None
        self.idle_at[is_download] = starts_at + len(packet) / self.bytes_per_second
        return self.idle_at[is_download] + self.delay_seconds

    def deliver(self, packet, device):
        is_download, port = self.classify(packet)
        if not self.carries(port):
            return
        if is_download:
            self.downloaded_bytes += len(packet)
        # The swap changes no checksum.
        os.write(device, packet[:12] + packet[16:20] + packet[12:16] + packet[20:])

    def classify(self, packet):
        """Returns whether the packet goes to the client, and the client's port."""
        source, destination = struct.unpack("!HH", packet[20:24])
        return (True, destination) if source == self.node_port else (False, source)

    def carries(self, port):
        return self.is_up and port in self.ports


def execute(command, links):
    address = socket.inet_aton(command["address"])
    match command["action"]:
        case "add":
            links[address] = Link(command)
        case "up" | "down" as action:
            links[address].is_up = action == "up"
        case "forget":
            links[address].ports.clear()
    print(links[address].downloaded_bytes, flush=True)


def main():
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", sys.argv[1].encode(), IFF_TUN | IFF_NO_PI))
    print("ready", flush=True)
    links, in_flight, sequence, partial_line = {}, [], itertools.count(), b""
    while True:
        timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
        readable, _, _ = select.select([device, sys.stdin], [], [], timeout)
        now = time.monotonic()
        if sys.stdin in readable:
            if not (chunk := os.read(sys.stdin.fileno(), 65536)):
                return
            *lines, partial_line = (partial_line + chunk).split(b"\n")
            for line in lines:
                execute(json.loads(line), links)
        if device in readable:
            packet = os.read(device, 2048)
            is_tcp = packet[0] == IPV4_WITHOUT_OPTIONS and packet[9] == socket.IPPROTO_TCP
            if is_tcp and (link := links.get(packet[16:20])) and (arrives_at := link.enqueue(packet, now)):
                heapq.heappush(in_flight, (arrives_at, next(sequence), link, packet))
        while in_flight and in_flight[0][0] <= now:
            _, _, link, packet = heapq.heappop(in_flight)
            link.deliver(packet, device)


if __name__ == "__main__":
    main()
