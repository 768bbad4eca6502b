"""Searches everything that root on the machines of a datacenter can read: its traffic and its disks.

It uses none of the product's decoders. It does not decrypt gossip, and misses a secret that the header of a
frame has split.
"""

import base64
import re
import uuid
import zlib
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress

from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

DEPTH = 3
"""A key in a snapshot's metadata is PEM, inside base64, inside gzip."""
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{22,}")
_HEX = re.compile(rb"[0-9a-fA-F]{32,}")
_FROM_URL_SAFE = bytes.maketrans(b"-_", b"+/")


class Wiretap:
    """Records from now on what the datacenter's processes decrypt. It may precede the datacenter."""

    def __init__(self, federation: Federation, datacenter: str) -> None:
        self._federation = federation
        self.datacenter = datacenter
        self.streams: dict[object, bytearray] = defaultdict(bytearray)
        """The received plaintext, by TLS connection."""
        self._files: dict[str, set[bytes]] = defaultdict(set)
        federation.network.wiretaps[datacenter] = self.streams

    def copy_disks(self) -> None:
        """Keeps the present files for `find`, even if they are deleted. Expelled machines count, too."""
        for machine in {*self._federation.network.hosts.values()}:
            if isinstance(machine, Machine) and machine.datacenter == self.datacenter:
                for path in machine.directory.rglob("*"):
                    if path.is_file():
                        name = f"{machine}:{path.relative_to(machine.directory)}"
                        self._files[name].add(path.read_bytes().replace(bytes(64), b""))

    def find(self, secrets: Mapping[str, bytes]) -> dict[str, list[str]]:
        """Returns the places of the secrets that occur, by their labels: "traffic", or a machine's file."""
        self.copy_disks()
        places = {"traffic": {*map(bytes, self.streams.values())}, **self._files}
        found: dict[str, list[str]] = {}
        for place, contents in places.items():
            for label in occurring(secrets, b"\0".join(contents)):
                found.setdefault(label, []).append(place)
        return found


def occurring(secrets: Mapping[str, bytes], data: bytes) -> list[str]:
    """Returns the labels of the secrets in `data`, also within nested base64, PEM, hex and gzip."""
    layers = [data]
    for _ in range(DEPTH):
        layers.append(b"\0".join(_decoded(layers[-1])))
    content = b"\0".join(layers)
    return [label for label, secret in secrets.items() if any(f in content for f in _forms(secret))]


def _forms(secret: bytes) -> Iterator[bytes]:
    yield secret
    with suppress(ValueError):
        yield uuid.UUID(secret.decode()).bytes
        yield secret.upper()


def _decoded(data: bytes) -> Iterator[bytes]:
    """Decodes each run at every alignment, since the byte before it may look like a part of it."""
    for header in re.finditer(b"\x1f\x8b\x08", data):
        with suppress(zlib.error):
            yield zlib.decompressobj(wbits=31).decompress(memoryview(data)[header.start() :])
    text = data.replace(b"\\n", b"").translate(_FROM_URL_SAFE, delete=b"\r\n\\")
    for run in set(_BASE64.findall(text)):
        for start in range(4):
            yield base64.b64decode(run[start:] + b"A" * ((start - len(run)) % 4))
        for digits in _HEX.findall(run):
            for part in (digits, digits[1:]):
                yield bytes.fromhex(part[: len(part) // 2 * 2].decode())
