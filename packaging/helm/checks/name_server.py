"""A stand-in for cluster DNS: A and PTR records over UDP, which follow changes with a delay."""

import random
import socket
import threading
import time

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
from dns.rdatatype import PTR, A
from network import NAME_SERVER

# By name: addresses, or host names if the name is under in-addr.arpa.
Records = dict[str, list[str]]

MAX_DELAY_SECONDS = 5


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


def respond(packet: bytes, records: Records) -> bytes:
    query = dns.message.from_wire(packet)
    question = query.question[0]
    name = question.name.to_text(omit_final_dot=True).lower()
    response = dns.message.make_response(query, recursion_available=True)
    response.flags |= dns.flags.AA
    kind = PTR if name.endswith(".in-addr.arpa") else A
    if name not in records:
        response.set_rcode(dns.rcode.NXDOMAIN)
    elif question.rdtype == kind and records[name]:
        values = [f"{value}." if kind == PTR else value for value in records[name]]
        response.answer.append(dns.rrset.from_text_list(question.name, 0, "IN", kind, values))
    # This shuffles the records.
    return response.to_wire()
