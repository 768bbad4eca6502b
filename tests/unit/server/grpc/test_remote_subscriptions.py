"""A subscription to another datacenter, against scripted responses in virtual time."""

import asyncio
from contextlib import aclosing, suppress
from typing import Any

import pytest

from proconsul.domain.catalog.types import (
    CheckServiceNode,
    IndexedCheckServiceNodes,
    Node,
    NodeService,
)
from proconsul.proto import subscribe_pb2
from proconsul.server.grpc.messages import encode_update
from proconsul.server.grpc.sources import remote_events
from proconsul.server.streaming.topics import Subject, Topic


async def follow(*responses: tuple[int, str]) -> tuple[list[tuple[int, str, str]], list[Any]]:
    """Returns (index, upserts, deletes) of a minute's events, and the requests. Each letter is a node."""
    events = []
    requests: list[Any] = []

    async def call(_method: object, request: Any) -> Any:
        index, nodes = responses[min(len(requests), len(responses) - 1)]
        requests.append(request)
        rows = [CheckServiceNode(Node(node=node), NodeService(id="web")) for node in nodes]
        return IndexedCheckServiceNodes(index=index, nodes=rows)

    with suppress(TimeoutError):
        async with asyncio.timeout(60):
            async for event in remote_events(call, Subject(Topic.HEALTH, "web"), "t", "dc2"):
                upserts = "".join(row.node.node for row in event.upserts)
                deletes = "".join(row.node.node for row in event.deletes)
                events.append((event.index, upserts, deletes))
    return events, requests


@pytest.mark.virtual_time
async def test_results_become_deltas() -> None:
    events, requests = await follow((5, "ab"), (7, "bc"), (7, "c"))
    assert events == [(5, "ab", ""), (7, "c", "a"), (7, "", "b")]
    assert [request.min_query_index for request in requests[:3]] == [0, 5, 7]
    assert {(request.token, request.datacenter) for request in requests} == {("t", "dc2")}


@pytest.mark.virtual_time
async def test_a_lower_index_counts_only_if_the_leader_confirms_it() -> None:
    events, requests = await follow((5, "ab"), (2, ""), (5, "ab"), (3, "a"))
    assert events == [(5, "ab", ""), (3, "", "b")]
    assert not requests[2].allow_stale


@pytest.mark.virtual_time
async def test_a_server_that_does_not_block_is_queried_rarely() -> None:
    assert len((await follow((0, "")))[1]) < 16


async def test_equal_instances_of_two_members_of_a_group_stay_distinct() -> None:
    """Consul's clients keep rows by the node's name, and the service's namespace and ID."""
    subject = Subject(Topic.HEALTH, "web", is_of_group=True)
    paris, berlin = (
        CheckServiceNode(Node(node="n1", datacenter=name), NodeService(id="web"))
        for name in ("paris", "berlin")
    )
    responses = enumerate([[paris, berlin], [berlin]], 1)

    async def call(_method: object, _request: Any) -> Any:
        index, rows = next(responses)
        return IndexedCheckServiceNodes(index=index, nodes=rows)

    async with aclosing(remote_events(call, subject, "t", "eu")) as events:
        await anext(events)
        delta = await anext(events)
    assert (delta.upserts, delta.deletes) == ([], [paris])
    update = subscribe_pb2.Event.FromString(encode_update(subject, paris, is_delete=True))
    service = update.health.instance.service.SerializeToString()
    assert subscribe_pb2.ServiceScope.FromString(service).scope.namespace == "paris"
