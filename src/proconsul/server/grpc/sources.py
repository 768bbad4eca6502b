"""The events of a subscription: from this server's publisher, or from another datacenter.

A client that is told to reset has an empty result until its next snapshot, and shows it to blocking queries
that time out. So both sources yield at most one snapshot, and express all else as deltas.

A restore or a change of permissions is a delta with a higher index. Only an invalid token gets `ABORTED`,
which makes the agent discard its rows. Errors follow response headers, because gRPC would otherwise retry for
seconds before it reports them. Consul's agent pauses between failed subscriptions. If it never had a
snapshot, a query that times out within a pause still gets `200 []`.

For another datacenter, the server runs stale blocking queries with the subscriber's token, so each change
sends the whole result over the WAN. Relaying the subscription would need those queries anyway, since Consul
1.8 has no gRPC and later servers can turn streaming off. If the servers there are Consul's, an idle
subscription notices a revoked token within about a minute, and its list of services includes proxies.

See docs/design/rpc.md.
"""

import asyncio
from collections.abc import AsyncGenerator, Hashable
from typing import Any

from msgspec import UNSET

from proconsul.domain.mesh.requests import entry_query
from proconsul.domain.options import DCSpecificRequest, ServiceSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scheduler import run_steps
from proconsul.server.streaming.publisher import Event, EventPublisher, SubscriptionResetError
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.steps import Steps, filter_rows, map_rows

REMOTE_WAIT_NS = 60 * 10**9
"""Consul's servers notice a revoked token only when a blocking query returns."""

# The interval of queries that return early without news. Consul does that if it denies a mesh query.
BACKOFF_S_MIN = 0.1
BACKOFF_S_MAX = 10.0


async def local_events(
    publisher: EventPublisher, subject: Subject, token: str, index: int
) -> AsyncGenerator[Event]:
    """Yields a snapshot unless `index` is current, and then deltas. Raises as `publisher.subscribe` does."""
    held: list[Any] | None = None
    while True:
        subscription = await publisher.subscribe(subject, token, index)
        try:
            if held is not None:
                snapshot = await subscription.next()
                steps = _delta(subject, held, snapshot.upserts, snapshot.index)
                held = None
                yield await run_steps(steps, internal=True)
            while True:
                yield await subscription.next()
        except SubscriptionResetError:
            index = 0
        finally:
            subscription.close()
        if held is None:
            held = await run_steps(subscription.delivered_rows(), internal=True)


async def remote_events(
    call: RpcCaller, subject: Subject, token: str, datacenter: str
) -> AsyncGenerator[Event]:
    """Yields a snapshot, and then the deltas between blocking queries. Raises their errors."""
    options = {"token": token, "datacenter": datacenter, "max_query_time_ns": REMOTE_WAIT_NS}
    index, held = await _query(call, subject, **options, allow_stale=True)
    yield Event(index, True, held, [])
    clock = asyncio.get_running_loop().time
    backoff = Backoff(BACKOFF_S_MIN, BACKOFF_S_MAX)
    while True:
        began = clock()
        new, rows = await _query(call, subject, **options, allow_stale=True, min_query_index=index)
        if new < index:  # the leader knows whether this is a restore or a follower that lags
            new, rows = await _query(call, subject, **options)
        event = await run_steps(_delta(subject, held, rows, new), internal=True)
        if event.upserts or event.deletes or new != index:
            backoff.reset()
            yield event
        else:
            await asyncio.sleep(max(0, began + backoff.fail() - clock()))
        index = new
        held = rows


async def _query(call: RpcCaller, subject: Subject, **options: Any) -> tuple[int, list[Any]]:
    """Returns the index and the rows of the ordinary RPC for a subject."""
    response: Any
    if subject.is_health:
        options.update(service_name=subject.name, connect=subject.topic is Topic.CONNECT)
        request = ServiceSpecificRequest(**options, peer_name=subject.peer or UNSET)
        response = await call(methods.HEALTH_SERVICE_NODES, request)
        rows = response.nodes
    elif subject.topic is Topic.SERVICE_LIST:
        response = await call(methods.CATALOG_SERVICE_LIST, DCSpecificRequest(**options))
        rows = [service.name for service in response.services or ()]
    else:
        query = entry_query(subject.kind, **options)
        response = await call(methods.CONFIG_ENTRY_LIST, query)
        name = subject.name.lower()
        rows = [entry for entry in response.entries or () if name in {"", entry.name.lower()}]
    return max(response.index, 1), rows or []


def _delta(subject: Subject, old: list[Any], new: list[Any], index: int) -> Steps[Event]:
    def key(row: Any) -> Hashable:
        if subject.is_health and subject.is_of_group:
            return row.node.datacenter, row.node.node, row.service.id
        return (row.node.node, row.service.id) if subject.is_health else getattr(row, "name", row)

    remaining = dict((yield from map_rows(old, lambda row: (key(row), row))))
    upserts = yield from filter_rows(new, lambda row: remaining.pop(key(row), None) != row)
    return Event(index, False, upserts, list(remaining.values()))
