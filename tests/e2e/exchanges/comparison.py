"""Runs cases directly and through their paths, and reports the differences that the documentation lacks."""

import asyncio
import re
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from proconsul.dev.waiting import Missing
from tests.e2e.exchanges.cases import PROTOCOLS, Exchange
from tests.e2e.exchanges.ends import (
    INCOMPLETE,
    NUMBER,
    READ_BODIES,
    Ends,
    Message,
    Record,
    summary_of,
)
from tests.e2e.exchanges.streams import Fields
from tests.e2e.exchanges.topology import DIRECT, Service, Topology, wait

PAGE = Path(__file__).parents[3] / "docs/reference/proxied-traffic.md"
FILTERED_EDGE = "edge-filtered"
SERVICES = (
    Service("http", "http", 8001),
    Service("grpc", "grpc", 8002),
    Service("tcp", "tcp", 8003),
    Service("http2", "http2", 8004),
    Service("http-filtered", "http", 8005, FILTERED_EDGE),
    Service("grpc-filtered", "grpc", 8006, FILTERED_EDGE),
    Service("http2-filtered", "http2", 8007, FILTERED_EDGE),
)
SCRIPTS = "x-scripts"
"""Each script adds this header to the response, which proves that it has run."""
SCRIPT = f"""
function envoy_on_request(request)
  if request:headers():get("{READ_BODIES}") then
    request:streamInfo():dynamicMetadata():set("test", "reads", true)
    request:body()
  end
end
function envoy_on_response(response)
  response:headers():add("{SCRIPTS}", "1")
  if response:streamInfo():dynamicMetadata():get("test") then response:body() end
end
"""


def prepare(topology: Topology) -> None:
    """Gives the filtered services their rules and scripts, and waits until every path works."""
    configure = topology.mesh.configure
    permissions = [
        {"Action": "deny", "HTTP": {"Header": [{"Name": "x-forbidden", "Present": True}]}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    for service in (row for row in topology.services if row.edge == FILTERED_EDGE):
        sources = [{**source, "Permissions": permissions} for source in service.sources]
        route = {"Match": {"HTTP": {"Methods": ["POST"]}}, "Destination": {"NumRetries": 2}}
        scripts = _scripts("connect-proxy", "inbound")
        configure("service-intentions", service.name, Sources=sources)
        configure("service-router", service.name, Routes=[route])
        configure("service-defaults", service.name, Protocol=service.protocol, **scripts)
    configure("service-defaults", FILTERED_EDGE, **_scripts("api-gateway", "outbound"))
    names = {service.name for service in topology.services}
    candidates = (
        Exchange(path, protocol, filters=filters)
        for path in topology.paths
        for protocol in reversed(PROTOCOLS)
        for filters in ("none", "rules")
    )
    probes = {(case.path, case.service): case for case in candidates if case.service in names}

    def check() -> None:
        for _, record in asyncio.run(_run(topology, list(probes.values()), 10, 16)):
            if not record.requests or not _has_all_scripts(record):
                raise Missing(f"{record.case} gives {record.response.head}")
            del probes[record.case.path, record.case.service]

    wait(check, "every path works")


def _scripts(proxy: str, listener: str) -> dict[str, object]:
    arguments = {"ProxyType": proxy, "Listener": listener, "Script": SCRIPT}
    return {"EnvoyExtensions": [{"Name": "builtin/lua", "Arguments": arguments}]}


def _has_all_scripts(record: Record) -> bool:
    count = sum(name == SCRIPTS for name, _ in record.response.head)
    return record.case.filters == "none" or count == 1 + record.case.is_at_edge


def compare(
    topology: Topology, cases: Sequence[Exchange], timeout_s: float = 90, concurrency: int = 24
) -> list[str]:
    """Returns a line for each case with a difference that is not allowed."""
    return [
        f"{direct.case}: {'; '.join(found)}"
        for direct, proxied in asyncio.run(_run(topology, cases, timeout_s, concurrency))
        if (found := list(_differences(direct, proxied)))
    ]


async def _run(
    topology: Topology, cases: Sequence[Exchange], timeout_s: float, concurrency: int
) -> list[list[Record]]:
    ends = Ends(topology)
    slots = asyncio.Semaphore(concurrency)

    async def run_both(case: Exchange) -> list[Record]:
        async with slots:
            runs = [ends.run(case, path, timeout_s) for path in (DIRECT, case.path)]
            return await asyncio.gather(*runs)

    async with ends.serving():
        return await asyncio.gather(*map(run_both, cases))


def _differences(direct: Record, proxied: Record) -> Iterator[str]:
    case = direct.case
    wanted = INCOMPLETE if case.ending.endswith("aborts") else summary_of(case.response_bytes)
    if direct.hangs or len(direct.requests) != 1 or direct.response.body != wanted:
        yield "the direct call has failed, so the test is wrong"
        return
    if proxied.hangs:
        yield "it hangs"
    if len(proxied.requests) == 1:
        yield from _changes("request", case, direct.requests[0], proxied.requests[0])
    else:
        yield f"the application got {len(proxied.requests)} requests"
    yield from _changes("response", case, direct.response, proxied.response)


def _changes(kind: str, case: Exchange, direct: Message, proxied: Message) -> Iterator[str]:
    sent = _by_name(case, direct.head)
    seen = _by_name(case, proxied.head)
    added = _headers_in(f"Added to a {kind}") | {SCRIPTS}
    changed = [
        f"the {kind} has {name} {str(seen.get(name))[:60]}, not {str(sent.get(name))[:60]}"
        for name in sorted(sent.keys() | seen.keys())
        if sent.get(name) != seen.get(name) and (name in sent or name.lower() not in added)
    ]
    yield from changed[:3]
    if direct.body != proxied.body:
        yield f"the {kind}'s body is {proxied.body}, not {direct.body}"
    if direct.trailers != proxied.trailers and PROTOCOLS[case.protocol] != "http":
        yield f"the {kind}'s trailers are {proxied.trailers}, not {direct.trailers}"


def _by_name(case: Exchange, head: Fields) -> dict[str, list[str]]:
    """Returns the values of each field that belongs to the message, and not to one connection."""
    ignored = {NUMBER, ":version", ":scheme"} | _headers_in("Connections and framing")
    if case.is_raw:
        ignored.remove("upgrade")
    if case.filters != "none":
        ignored |= _headers_in("Extensions")
    fields: dict[str, list[str]] = {}
    for name, value in head:
        if name.lower() not in ignored:
            fields.setdefault("host" if name == ":authority" else name, []).append(value)
    return fields


@cache
def _headers_in(subject: str) -> frozenset[str]:
    """Returns the names in one row of the table of allowed differences, in lower case."""
    (row,) = (line for line in PAGE.read_text().splitlines() if line.startswith(f"| {subject} |"))
    return frozenset(re.findall(r"`([\w-]+)`", row.split("|")[2].lower()))
