"""Reads over HTTP that cost more than their few bytes suggest."""

import json
import urllib.parse

from bench.hold.scenario import STORED, Scenario, concurrent
from bench.hold.senders import Send, Target, exchange, http
from bench.hold.state import NOBODY, READER

EVERY_KEY = "/v1/kv/?recurse"
_TREES = json.dumps([{"KV": {"Verb": "get-tree", "Key": "config/"}}] * 64).encode()
_CACHED_READS = 300
_CONNECTIONS = 20
_CHANGES = 10
_LISTS = (
    "/v1/kv/?keys", "/v1/kv/?keys&separator=/", "/v1/catalog/nodes", "/v1/catalog/services",
    "/v1/catalog/service/web", "/v1/health/service/web?passing", "/v1/health/state/any",
    "/v1/health/checks/web", "/v1/internal/ui/nodes", "/v1/internal/ui/services",
    "/v1/coordinate/nodes", "/v1/session/list", "/v1/query", "/v1/connect/intentions",
    "/v1/discovery-chain/web", "/v1/internal/ui/gateway-services-nodes/web",
    "/v1/internal/mesh/why?source=web&destination=web",
    "/v1/internal/federation/services", "/v1/internal/federation/calls", "/v1/internal/certificates",
    "/v1/internal/federation/what-if?datacenter=dc1", "/v1/internal/acl/rights",
)  # fmt: skip
"""Every read that walks a table."""


def _blocked(count: int, path: str, who: str) -> Send:
    """`count` reads that wait for a change, then an ordinary write that wakes them all."""

    def send(target: Target) -> str:
        waiting = f"{path}&index={target.index(path)}&wait=3s"
        request = http("GET", waiting, token=target.token(who), close=True)
        return exchange({target.leader: [request] * count}, meanwhile=target.change)

    return send


def _filtered(path: str, expression: str) -> Send:
    return concurrent("GET", f"{path}?filter={urllib.parse.quote(expression)}", who=READER)


def _mixed(paths: tuple[str, ...], count: int, who: str) -> Send:
    """All these reads in parallel, each on `count` connections."""

    def send(target: Target) -> str:
        requests = [http("GET", path, token=target.token(who), close=True) for path in paths]
        return exchange({target.leader: requests * count})

    return send


def _cached_then_changed(target: Target) -> str:
    """Cached reads with tags of their own. What is measured are the later changes of the service."""
    paths = [f"/v1/health/service/web?cached&tag=tag-{n}" for n in range(_CACHED_READS)]
    packets = []
    for first in range(_CONNECTIONS):
        chosen = paths[first::_CONNECTIONS]
        requests = [http("GET", path) for path in chosen[:-1]]
        packets.append(b"".join([*requests, http("GET", chosen[-1], close=True)]))
    responses = exchange({target.leader: packets})
    for _ in range(_CHANGES):
        target.change()
    return responses


def _template(target: Target) -> str:
    """A stored template whose expression looks at every character again and again."""
    query = {
        "Name": "t-",
        "Template": {"Type": "name_prefix_match", "Regexp": "^t-(.*)(.*)(.*)(.*)(.*)x$"},
        "Service": {"Service": "${match(1)}", "Tags": ["${match(2)}"] * 50},
    }
    made = target.cluster.request("POST", "/v1/query", query, host=target.leader)
    path = f"/v1/query/t-{'a' * 1000}/execute"
    responses = exchange({target.leader: [http("GET", path, close=True)] * 50})
    target.cluster.request("DELETE", f"/v1/query/{made['ID']}", host=target.leader)
    return responses


_REGEXPS = " or ".join(f'Node matches "(a|n)o+d.*-{n}x$"' for n in range(40))

HTTP_READS = (
    Scenario("all keys, 180 connections to a client agent", NOBODY,
             concurrent("GET", EVERY_KEY, count=180, via_client=True), short=True),
    Scenario("every list", READER, _mixed(_LISTS, 1, READER), short=True),
    Scenario("100 blocking reads of a service, one write", READER,
             _blocked(100, "/v1/health/service/web?x", READER)),
    Scenario("transaction of 64 get-tree", READER, concurrent("PUT", "/v1/txn", _TREES, who=READER)),
    Scenario("filter of 40 regular expressions", READER,
             _filtered("/v1/catalog/nodes", _REGEXPS), short=True),
    Scenario("prepared query with a hostile template", STORED, _template, short=True),
    Scenario("300 cached reads, then changes", NOBODY, _cached_then_changed, short=True),
)  # fmt: skip
