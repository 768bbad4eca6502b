"""Long responses are the same bytes, whether they are encoded synchronously or in steps."""

import asyncio
from typing import Any

import pytest

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.kv import types as kv
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries import messages as ce
from proconsul.domain.mesh.discovery_chain import types as dc
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.rpc.encoding import encode_response
from proconsul.runtime.encoder import Encoder

MANY = range(70_000)
NAMES = [f"{number:05}" for number in range(5000)]
SERVICES = {name: c.NodeService(id=name) for name in NAMES}
ENTRIES = tuple(kinds.ServiceConfigEntry("service-defaults", name) for name in NAMES)


async def parts_of(response: object) -> list[bytes]:
    return await encode_response(Encoder(), response)


async def encoded(response: object) -> bytes:
    return b"".join(await parts_of(response))


@pytest.mark.parametrize("count", [0, 1, 2, 16, 17, 65, 1000, 70_000])
async def test_a_list(count: int) -> None:
    rows = [kv.DirEntry.of(f"k{number}", b"v" * (number % 40)) for number in range(count)]
    response = kv.IndexedDirEntries(entries=rows, index=7, known_leader=True)
    assert await encoded(response) == encode(response)


async def test_a_map() -> None:
    services = {f"service-{number:05}": ["a", "b"] for number in MANY}
    response = c.IndexedServices(services=services, index=7)
    assert await encoded(response) == encode(response)


async def test_names_that_are_not_utf8() -> None:
    rows = [kv.DirEntry.of(f"k{number}\udcff", b"v") for number in range(300)]
    response = kv.IndexedDirEntries(entries=rows)
    assert decode(await encoded(response), kv.IndexedDirEntries) == response


@pytest.mark.ci
@pytest.mark.parametrize(
    "response",
    [
        c.IndexedNodeServices(node_services=c.NodeServices(c.Node(), SERVICES)),
        c.IndexedNodeDump(dump=[c.NodeInfo(), c.NodeInfo(services=list(SERVICES.values()))]),
        c.IndexedCheckServiceNodes(nodes=[c.CheckServiceNode(checks=[c.HealthCheck()] * 5000)]),
        ixn.IndexedIntentionMatches(matches=[None, [ixn.Intention()] * 5000]),
        dc.DiscoveryChainResponse(
            chain=dc.CompiledDiscoveryChain(targets=dict.fromkeys(NAMES, dc.DiscoveryTarget()))
        ),
        ce.IndexedConfigEntries(kind="service-defaults", entries=ENTRIES),
        ce.IndexedGenericConfigEntries(entries=ENTRIES),
    ],
    ids=lambda response: type(response).__name__,
)
async def test_rows_within_rows_survive_a_round_trip(response: Any) -> None:
    parts = await parts_of(response)
    data = b"".join(parts)
    assert data == encode(response)
    assert decode_large(data, type(response)) == response


def test_a_response_may_be_deeper_than_a_request() -> None:
    settings: dict[str, Any] = {"text": "x" * 100_000}
    for _ in range(60):
        settings = {"inner": settings}
    service = c.NodeService(proxy=c.ConnectProxyConfig(config=settings))
    assert decode_large(encode(service), c.NodeService) == service


def test_keys_that_are_bytes_can_be_encoded_beside_texts_that_are_not_utf8() -> None:
    assert encode([{b"key": 1}, "\udcff"]) == b"\x92\x81\xa3key\x01\xa1\xff"


async def test_responses_with_the_same_rows_share_their_chunks() -> None:
    encoder = Encoder()
    responses = [kv.IndexedKeyList(keys=NAMES, last_contact_ns=age) for age in (1, 2)]
    first, second = await asyncio.gather(*(encode_response(encoder, each) for each in responses))
    assert first[len(first) // 2] is second[len(second) // 2]
    assert [b"".join(first), b"".join(second)] == [*map(encode, responses)]


async def test_tags_that_many_checks_repeat_are_not_encoded_in_one_call() -> None:
    checks = [c.HealthCheck(service_tags=["x" * 60_000])] * 30
    response = c.IndexedCheckServiceNodes(nodes=[c.CheckServiceNode(checks=checks)])
    assert max(map(len, await parts_of(response))) < 100_000
    assert await encoded(response) == encode(response)
