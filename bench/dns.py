"""A load of DNS questions over UDP, from one process that keeps WINDOW of them in flight."""

import select
import socket
import time

import dnslib

PORT = 8600
WINDOW = 32


def measure(host: str, question: tuple[str, str, int], seconds: float) -> float:
    """Answers a second."""
    name, kind, edns = question
    record = dnslib.DNSRecord.question(name, kind)
    if edns:
        record.add_ar(dnslib.EDNS0(udp_len=edns))
    packet = bytes(record.pack())
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.connect((host, PORT))
        sock.setblocking(False)
        for _ in range(WINDOW):
            sock.send(packet)
        answers = 0
        began = time.perf_counter()
        while (now := time.perf_counter()) - began < seconds:
            if not select.select([sock], [], [], 0.2)[0]:
                for _ in range(WINDOW):  # all were lost
                    sock.send(packet)
            try:
                while True:
                    sock.recv(65535)
                    answers += 1
                    sock.send(packet)
            except BlockingIOError:
                continue
        return answers / (now - began)
