"""A name server for worlds of namespaces: it answers A questions from a table, in each namespace.

Tests use it for a DNS name that stands for the primary's gateways, whose addresses change.
"""

import contextlib
import select
import socket
import threading

from proconsul.dev import netns
from proconsul.util.errors import WireError
from proconsul.wire import dns

_POLL_S = 0.2


class NameServer:
    """A name server with one thread, and a UDP socket in every namespace that it serves."""

    address = "127.0.0.53"

    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}
        """IPv4 addresses by name (without the final dot). The table may be changed at any time."""
        self._sockets: dict[str, socket.socket] = {}
        self._thread: threading.Thread | None = None
        self._closed = threading.Event()

    def serve(self, namespace: str) -> None:
        """Answers questions in this namespace, too."""
        if namespace in self._sockets:
            return
        with netns.entered(namespace):
            made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            made.bind((self.address, 53))
        self._sockets[namespace] = made
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="name-server", daemon=True)
            self._thread.start()

    def close(self) -> None:
        self._closed.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        for made in self._sockets.values():
            made.close()
        self._sockets.clear()

    def _run(self) -> None:
        while not self._closed.is_set():
            ready, _, _ = select.select(list(self._sockets.values()), [], [], _POLL_S)
            for made in ready:
                with contextlib.suppress(OSError, WireError):
                    data, sender = made.recvfrom(4096)
                    made.sendto(self._answer(data), sender)

    def _answer(self, data: bytes) -> bytes:
        query = dns.decode(data)
        flags = dns.QR | dns.AA | dns.RD | dns.RA
        question = query.question
        if question is None or (name := b".".join(question.name).decode()) not in self.records:
            return dns.encode(query.id, flags | dns.NXDOMAIN, question)
        addresses = self.records.get(name, ()) if question.qtype == dns.A else ()
        records = [
            dns.ResourceRecord(None, dns.A, 1, (socket.inet_aton(each),)) for each in addresses
        ]
        return dns.encode(query.id, flags, question, (records, (), ()))
