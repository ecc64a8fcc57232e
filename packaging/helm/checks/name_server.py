"""A stand-in for cluster DNS: A and PTR records over UDP, which follow changes with a delay."""

import random
import socket
import struct
import threading
import time

from network import NAME_SERVER

# By name: addresses, or host names if the name is under in-addr.arpa.
Records = dict[str, list[str]]

MAX_DELAY_SECONDS = 5
TYPE_A, TYPE_PTR, CLASS_IN = 1, 12, 1
# A response, authoritative, recursion desired and available.
RESPONSE_FLAGS, NXDOMAIN = 0x8580, 3
HEADER_BYTES = 12
POINTER_TO_QUESTION = 0xC000 | HEADER_BYTES


class NameServer:
    def __init__(self) -> None:
        self._delayed: Records = {}
        self._served: Records = {}
        self._due: dict[str, float] = {}
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((NAME_SERVER, 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def update(self, delayed: Records, immediate: Records) -> None:
        """Call it periodically. Each name of `delayed` appears, changes and disappears late."""
        now = time.monotonic()
        changed = [name for name in delayed | self._delayed if delayed.get(name) != self._delayed.get(name)]
        self._due = {name: self._due.get(name, now + random.uniform(0, MAX_DELAY_SECONDS)) for name in changed}
        for name in changed:
            if self._due[name] > now:
                continue
            del self._due[name]
            if name in delayed:
                self._delayed[name] = delayed[name]
            else:
                del self._delayed[name]
        self._served = self._delayed | immediate

    def _serve(self) -> None:
        while True:
            query, client = self._socket.recvfrom(4096)
            try:
                self._socket.sendto(respond(query, self._served), client)
            except OSError:
                # The pod is gone.
                continue


def respond(query: bytes, records: Records) -> bytes:
    """The format is that of RFC 1035, section 4.1."""
    labels, offset = [], HEADER_BYTES
    while length := query[offset]:
        labels.append(query[offset + 1 : offset + 1 + length].decode().lower())
        offset += 1 + length
    (kind,) = struct.unpack_from("!H", query, offset + 1)
    name = ".".join(labels)
    has_kind = kind == (TYPE_PTR if name.endswith(".in-addr.arpa") else TYPE_A)
    values = records.get(name, []) if has_kind else []
    flags = RESPONSE_FLAGS if name in records else RESPONSE_FLAGS | NXDOMAIN
    response = query[:2] + struct.pack("!5H", flags, 1, len(values), 0, 0) + query[HEADER_BYTES : offset + 5]
    for value in random.sample(values, len(values)):
        data = socket.inet_aton(value) if kind == TYPE_A else encode_name(value)
        response += struct.pack("!3HIH", POINTER_TO_QUESTION, kind, CLASS_IN, 0, len(data)) + data
    return response


def encode_name(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in [*name.split("."), ""])
