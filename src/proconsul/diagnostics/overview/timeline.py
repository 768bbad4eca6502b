"""Combines the histories of the servers of all datacenters into one timeline."""

from __future__ import annotations

import heapq
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

from proconsul.diagnostics.overview.client import ProbeClient, ProbeResult
from proconsul.diagnostics.overview.findings import Freshness
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.causes import requests, routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation import history as h
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.workers import compute
from proconsul.util.clock import rfc3339

SERVERS_MAX = 5
"""How many servers of a datacenter are asked."""


class TimelineSource(ReportRecord, frozen=True):
    """A datacenter, and the servers whose histories were merged."""

    name: str
    view: Freshness
    problem: FindingRow | None
    last_seen: str | None
    servers: list[str]


class TimelineEvent(ReportRecord, frozen=True):
    time: str
    datacenter: str
    kind: str
    subject: str
    state: str
    detail: str


class Timeline(ReportRecord, frozen=True):
    now: str
    datacenters: list[TimelineSource]
    events: list[TimelineEvent]


async def collect(client: ProbeClient) -> Timeline:
    """Returns the timeline. A datacenter that is silent or refuses the token has a problem in it."""
    own = await _histories(client, client.home)
    seen = {name for history in own.value or () for name in history.last_seen}
    listed = {*((await client.datacenters()).value or ()), *seen} - {client.home}
    names = sorted(listed, key=lambda name: (name not in seen, name))
    names = names[: max(h.DATACENTERS_MAX, len(seen))]
    known = (await client.last_known()).value or h.LastKnown()

    async def fetch(name: str) -> ProbeResult[list[h.ServerHistory]]:
        if not known.is_away(name):
            result = await _histories(client, name)
            if result.cause != requests.SILENT.code or name not in known.often_offline:
                return result
        return ProbeResult(problem=FindingRow.of(routes.OFFLINE.found(datacenter=name)))

    others = await run_concurrently("timeline", map(fetch, names))
    results = {client.home: own, **dict(zip(names, others, strict=True))}
    return await compute(_compose, client.home, results, time.time())


async def _histories(client: ProbeClient, datacenter: str) -> ProbeResult[list[h.ServerHistory]]:
    first = await client.history(datacenter, "")
    if first.value is None:
        return ProbeResult(problem=first.problem)
    calls = (client.history(datacenter, node) for node in first.value.others[: SERVERS_MAX - 1])
    replies = [first, *await run_concurrently("histories", calls)]
    return ProbeResult([reply.value for reply in replies if reply.value])


def _compose(
    home: str, results: Mapping[str, ProbeResult[list[h.ServerHistory]]], now: float
) -> Timeline:
    """Each datacenter reports about itself. For one that does not, ours knows the published gateways."""
    own = results[home].value or []
    sources = []
    changes: list[h.Change] = []
    from_outside = _merged(own)
    for name, result in sorted(results.items()):
        found = _merged(result.value) if result.value and name != home else from_outside
        changes += (
            change for change in found if change.datacenter == name and change.kind != h.PRIMARY
        )
        view = Freshness.after(result.problem) if result.problem else Freshness.LIVE
        last_seen = max((history.last_seen.get(name, 0.0) for history in own), default=0.0)
        nodes = sorted(history.node for history in result.value or ())
        sources.append(TimelineSource(name, view, result.problem, rfc3339(last_seen), nodes))
    histories = (history for result in results.values() for history in result.value or ())
    changes += {promotion for history in histories for promotion in history.promotions}
    events = [
        TimelineEvent(_time(change.unix_s), *change.track, change.state, change.detail)
        for change in sorted(changes, key=lambda change: change.unix_s)
    ]
    return Timeline(_time(now), sources, events)


def _merged(histories: Sequence[h.ServerHistory]) -> list[h.Change]:
    return h.merge(
        {
            row.node: list(heapq.merge(row.changes, row.peer_changes, key=lambda c: c.unix_s))
            for row in histories
        }
    )


def _time(unix_s: float) -> str:
    moment = datetime.fromtimestamp(unix_s, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
