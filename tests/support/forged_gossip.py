"""What a machine with the gossip key can tell servers. It runs on real and on simulated machines."""

import asyncio
import base64
import os
import socket
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count

from proconsul.util.address import Address
from proconsul.wire import serf
from proconsul.wire.memberlist import Alive, Dead, encode_alive, encode_dead
from proconsul.wire.memberlist_crypto import NONCE_BYTES, Keyring

RELAY_PORTS = (21001, 21002, 21003)
_VERSIONS = bytes((1, 5, 2, 2, 5, 4))


class Forger:
    """Each message is newer than all earlier ones, and than their refutations."""

    def __init__(self, key: str) -> None:
        self._keyring = Keyring(base64.b64decode(key))
        self._times = count(1000, 100)

    def alive(self, name: str, address: Address, tags: Mapping[str, str]) -> list[bytes]:
        host = socket.inet_aton(address[0])
        meta = serf.encode_tags(tags, 4)
        return [encode_alive(Alive(next(self._times), name, host, address[1], meta, _VERSIONS))]

    def failed(self, name: str) -> list[bytes]:
        return [encode_dead(Dead(next(self._times), name, "somebody"))]

    def left(self, name: str, *, prune: bool = False) -> list[bytes]:
        intent = serf.encode_leave(serf.Leave(next(self._times), name, prune))
        return [encode_dead(Dead(next(self._times), name, name)), b"\x08" + intent]

    def relayed_servers(self, host: str, tags: Mapping[str, str]) -> list[bytes]:
        """Announces a server at each of the `RELAY_PORTS`."""
        messages = []
        for port in RELAY_PORTS:
            own = {"id": str(uuid.UUID(int=port)), "port": str(port)}
            messages += self.alive(f"ghost{port}", (host, port), {**tags, **own})
        return messages

    async def repeat(
        self, messages: Callable[[], Iterable[bytes]], targets: Sequence[Address]
    ) -> None:
        """Sends the messages twice per second, until it is cancelled."""
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
            asyncio.DatagramProtocol, local_addr=("0.0.0.0", 0)
        )
        try:
            while True:
                for message in messages():
                    for target in targets:
                        transport.sendto(
                            self._keyring.seal(message, 1, os.urandom(NONCE_BYTES)), target
                        )
                await asyncio.sleep(0.5)
        finally:
            transport.close()


async def relay(host: str, server: str) -> None:
    """Passes connections to the `RELAY_PORTS` on to a real server's port, until it is cancelled."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(server, 8300)
            await asyncio.wait(
                map(asyncio.create_task, (copy(reader, far_writer), copy(far_reader, writer)))
            )

    for port in RELAY_PORTS:
        await asyncio.start_server(serve, host, port)
    await asyncio.Future()
