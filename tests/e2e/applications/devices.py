"""`devices.py NAME=ADDRESS:PORT...` serves lines, and prints a capture of the packets that have data.

Each device responds to a line with its name and that line. The capture has one JSON list for each packet:
the time, the source, the destination, the sequence number, and the size of its data.
"""

import json
import socket
import socketserver
import struct
import sys
import threading
import time
from typing import override

_ALL_PROTOCOLS = 0x0003
_IPV4 = 0x0800


def serve(name: str, host: str, port: int) -> None:
    class Device(socketserver.StreamRequestHandler):
        @override
        def handle(self) -> None:
            for line in self.rfile:
                self.wfile.write(f"{name} ".encode() + line)

    server = socketserver.ThreadingTCPServer((host, port), Device)
    threading.Thread(target=server.serve_forever).start()


def capture(link: socket.socket) -> None:
    while True:
        packet, (_, protocol, *_) = link.recvfrom(1 << 17)
        if protocol != _IPV4 or packet[9] != socket.IPPROTO_TCP:
            continue
        segment = packet[4 * (packet[0] & 15) :]
        source_port, destination_port, first = struct.unpack_from("!HHI", segment)
        if size := len(segment) - 4 * (segment[12] >> 4):
            source = f"{socket.inet_ntoa(packet[12:16])}:{source_port}"
            destination = f"{socket.inet_ntoa(packet[16:20])}:{destination_port}"
            print(json.dumps([time.time(), source, destination, first, size]), flush=True)


if __name__ == "__main__":
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ALL_PROTOCOLS)) as tap:
        tap.bind(("lan", _ALL_PROTOCOLS))
        for argument in sys.argv[1:]:
            device, _, address = argument.partition("=")
            serve(device, address.partition(":")[0], int(address.partition(":")[2]))
        capture(tap)
