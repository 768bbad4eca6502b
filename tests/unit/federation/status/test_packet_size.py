"""Tells a link that drops large packets from one that is dead, or that loses a single one."""

import asyncio
from contextlib import closing, suppress

import pytest

from proconsul.federation.status import packet_size

BANNER = b"gateway ready\n"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("small", "large", "is_dropping"),
    [
        (BANNER, [BANNER] * 3, False),
        (BANNER, [b"", b"", BANNER], False),
        (b"", [b""] * 3, False),
        (BANNER, [b""] * 3, True),
        (BANNER, [b"HTTP/1.1 400 Bad Request\r\nserver: gateway ready ..."] * 3, True),
    ],
)
async def test_only_the_loss_of_all_padded_banners_counts(
    monkeypatch: pytest.MonkeyPatch, small: bytes, large: list[bytes], is_dropping: bool
) -> None:
    monkeypatch.setattr(packet_size, "HEDGE_S", 0.01)
    monkeypatch.setattr(packet_size, "LEAD_S", 0.0)
    padded = iter(large)

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            writer.write(next(padded) if len(await reader.read(4096)) > 1500 else small)
            await reader.read()

    with closing(await asyncio.start_server(respond, "127.0.0.1", 0)) as server:
        address = server.sockets[0].getsockname()
        deadline = asyncio.get_running_loop().time() + 1.5
        assert await packet_size.drops_large_packets(address, "name", deadline) == is_dropping
