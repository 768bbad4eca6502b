"""Long answers are the same bytes, whether they are encoded at once or in steps."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from proconsul.domain import catalog as c
from proconsul.domain import intention as ixn
from proconsul.domain import kv
from proconsul.domain.acl.types import ACLPolicy
from proconsul.domain.base import decode, encode
from proconsul.domain.config_entries import kinds
from proconsul.domain.config_entries import messages as ce
from proconsul.domain.decode_steps import decode_answer
from proconsul.domain.discovery_chain import types as dc
from proconsul.domain.txn import TxnResult
from proconsul.rpc.encoding import FEW_ROWS, encode_steps, is_short
from proconsul.server.query_cache import Encodings
from proconsul.util.steps import run_to_completion

MANY = range(70_000)
NAMES = [f"{number:05}" for number in range(5000)]
SERVICES = {name: c.NodeService(id=name) for name in NAMES}
ENTRIES = tuple(kinds.ServiceConfigEntry("service-defaults", name) for name in NAMES)


def parts_of(answer: object) -> list[bytes]:
    async def run() -> list[bytes]:
        return await Encodings().encoded(answer)

    return asyncio.run(run())


def encoded(answer: object) -> bytes:
    return b"".join(parts_of(answer))


@pytest.mark.parametrize("count", [FEW_ROWS, FEW_ROWS + 1, 1000, 70_000])
def test_a_list(count: int) -> None:
    rows = [kv.DirEntry.of(f"k{number}", b"v" * (number % 40)) for number in range(count)]
    answer = kv.IndexedDirEntries(entries=rows, index=7, known_leader=True)
    assert encoded(answer) == encode(answer)


def test_a_map() -> None:
    services = {f"service-{number:05}": ["a", "b"] for number in MANY}
    answer = c.IndexedServices(services=services, index=7)
    assert encoded(answer) == encode(answer)


def test_names_that_are_not_utf8() -> None:
    rows = [kv.DirEntry.of(f"k{number}\udcff", b"v") for number in range(300)]
    answer = kv.IndexedDirEntries(entries=rows)
    assert decode(encoded(answer), kv.IndexedDirEntries) == answer


def test_short_answers_are_left_alone() -> None:
    assert is_short(kv.IndexedDirEntries(entries=[kv.DirEntry.of("k", b"v")]))
    assert is_short(
        c.IndexedCheckServiceNodes(nodes=[c.CheckServiceNode(checks=[c.HealthCheck()])])
    )


def test_large_rows_after_small_ones_are_not_encoded_all_at_once() -> None:
    value = bytes(100_000)
    rows = [kv.DirEntry.of("small")] * 55 + [kv.DirEntry.of("large", value)] * 200
    assert max(map(len, run_to_completion(encode_steps(rows)))) < (FEW_ROWS + 1) * len(value)


@pytest.mark.parametrize(
    "answer",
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
    ids=lambda answer: type(answer).__name__,
)
def test_rows_within_rows_are_encoded_and_decoded_in_steps(answer: Any) -> None:
    parts = parts_of(answer)
    data = b"".join(parts)
    assert data == encode(answer)
    assert max(map(len, parts)) < len(data) / 8
    assert sum(1 for _ in decode_answer(data, type(answer))) > 8
    assert run_to_completion(decode_answer(data, type(answer))) == answer


_HEAVY_CHECK = c.HealthCheck(output="x" * 200_000)
_HEAVY_PROXY = c.NodeService(proxy=c.ConnectProxyConfig(config={"text": "x" * 200_000}))


@pytest.mark.parametrize(
    "row",
    [
        _HEAVY_CHECK,
        c.CheckServiceNode(checks=[_HEAVY_CHECK]),
        c.CheckServiceNode(service=_HEAVY_PROXY),
        c.ServiceNode(service_proxy=_HEAVY_PROXY.proxy),
        TxnResult(check=_HEAVY_CHECK),
        ACLPolicy(rules="x" * 200_000),
    ],
    ids=lambda row: type(row).__name__,
)
def test_a_few_heavy_rows_are_encoded_one_by_one(row: object) -> None:
    rows = [row] * FEW_ROWS
    parts = run_to_completion(encode_steps(rows))
    assert not is_short(rows)
    assert max(map(len, parts)) < 2 * 200_000
    assert b"".join(parts) == encode(rows)


def test_a_proxy_with_very_many_upstreams_is_taken_apart() -> None:
    upstreams = [c.Upstream(destination_name=name) for name in NAMES[:1000]]
    row = c.CheckServiceNode(service=c.NodeService(proxy=c.ConnectProxyConfig(upstreams=upstreams)))
    parts = run_to_completion(encode_steps([row]))
    assert len(parts) > 3
    assert b"".join(parts) == encode([row])


def test_an_answer_may_be_deeper_than_a_request() -> None:
    settings: dict[str, Any] = {"text": "x" * 100_000}
    for _ in range(60):
        settings = {"inner": settings}
    service = c.NodeService(proxy=c.ConnectProxyConfig(config=settings))
    assert run_to_completion(decode_answer(encode(service), c.NodeService)) == service


def test_keys_that_are_bytes_can_be_encoded_beside_texts_that_are_not_utf8() -> None:
    assert encode([{b"key": 1}, "\udcff"]) == b"\x92\x81\xa3key\x01\xa1\xff"
