"""A network that connects test hosts, with a round trip of 50 ms. It forwards packets itself, because not every kernel has netem."""

import contextlib
import fcntl
import os
import select
import socket
import struct
import subprocess
import threading
import time
from collections import deque

ONE_WAY_SECONDS = 0.025
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
DEVICE = "lan0"


class Network:
    def __init__(self) -> None:
        self._devices: dict[bytes, int] = {}
        self._lock = threading.Lock()
        threading.Thread(target=self._forward, daemon=True).start()

    def attach(self, pid: int, address: str) -> None:
        """Gives the network namespace of a process an interface with this address."""
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
        subprocess.run(["ip", "link", "set", DEVICE, "netns", str(pid)], check=True)
        setup = f"link set lo up\naddress add {address}/24 dev {DEVICE}\nlink set {DEVICE} up\n"
        subprocess.run(["nsenter", "--net", "--target", str(pid), "ip", "-batch", "-"], input=setup, text=True, check=True)
        with self._lock:
            self._devices[socket.inet_aton(address)] = device

    def detach(self, address: str) -> None:
        """Drops all further packets from and to this address."""
        with self._lock:
            if device := self._devices.pop(socket.inet_aton(address), None):
                os.close(device)

    def _forward(self) -> None:
        in_flight: deque[tuple[float, bytes]] = deque()
        while True:
            wait = in_flight[0][0] - time.monotonic() if in_flight else ONE_WAY_SECONDS
            # A device may be closed during the wait.
            with contextlib.suppress(OSError):
                select.select(list(self._devices.values()), [], [], max(wait, 0))
            with self._lock:
                for device in self._devices.values():
                    with contextlib.suppress(BlockingIOError):
                        in_flight.append((time.monotonic() + ONE_WAY_SECONDS, os.read(device, 65536)))
                while in_flight and in_flight[0][0] <= time.monotonic():
                    _, packet = in_flight.popleft()
                    if destination := self._devices.get(packet[16:20]):
                        os.write(destination, packet)
