"""Delta encoding restores the exact response, and its size follows the change."""

import random

import pytest
from msgspec import msgpack

from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import delta
from proconsul.rpc.delta import DeltaDecoder, DeltaEncoder
from proconsul.util.errors import WireError


def listing(rows: list[int]) -> bytes:
    return msgpack.encode({"Rows": [{"ID": f"{row:0200}", "ModifyIndex": row} for row in rows]})


class Link:
    def __init__(self) -> None:
        self.encoder = DeltaEncoder()
        self.decoder = DeltaDecoder()
        self.sent = b""

    async def transfer(self, body: bytes, branch: str = "", forged: bytes = b"") -> bytes:
        async def send(request: DCSpecificRequest) -> bytes:
            self.sent = b"".join(await self.encoder.encode([body], request.delta_base, branch))
            return forged or self.sent

        return await self.decoder.call("List", DCSpecificRequest(), send)


async def test_any_sequence_of_changes_and_restarts_arrives_exactly() -> None:
    rng = random.Random(1)
    link = Link()
    rows: list[int] = []
    for _ in range(500):
        start = rng.randint(0, len(rows))
        rows[start : start + rng.randrange(5)] = rng.choices(range(30), k=rng.randrange(5))
        if rng.random() < 0.05:
            link.encoder = DeltaEncoder()
        assert await link.transfer(listing(rows)) == listing(rows)


@pytest.mark.parametrize("count", [20, 2000])
async def test_a_new_row_costs_the_same_in_a_short_and_a_long_list(count: int) -> None:
    link = Link()
    rows = list(range(count))
    await link.transfer(listing(rows))
    await link.transfer(listing(rows))
    assert len(link.sent) < 50
    rows.insert(7, 9999)
    await link.transfer(listing(rows))
    assert len(link.sent) < 800


@pytest.mark.parametrize("parts", [[(0, 100)], [(0, 5000)] * 9000, ["text"]])
async def test_a_wrong_delta_is_refused_and_the_next_response_is_complete(parts: list) -> None:
    link = Link()
    body = await link.transfer(listing(list(range(20))))
    with pytest.raises(WireError):
        await link.transfer(body, forged=msgpack.encode((delta._digest(body), parts)))
    assert await link.transfer(body) == link.sent == body


async def test_a_branch_cannot_refer_to_the_response_of_another_datacenter() -> None:
    link = Link()
    body = await link.transfer(listing(list(range(20))))
    assert await link.transfer(body, "shop") == link.sent
    assert await link.transfer(body, "shop") != link.sent


async def test_the_oldest_signatures_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delta, "CACHE_BYTES_MAX", 2000)
    link = Link()
    for count in range(20, 30):
        await link.transfer(listing(list(range(count))))
    assert len(link.encoder._signatures) == 2
