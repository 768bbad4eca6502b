"""Reads over HTTP that cost more than their few bytes suggest."""

from __future__ import annotations

import json
import urllib.parse

from bench.hold.scenario import STORED, Scenario, concurrent, pipelined
from bench.hold.senders import Send, Target, exchange, http
from bench.hold.state import MANAGER, NOBODY, READER

EVERY_KEY = "/v1/kv/?recurse"
_QUIET_KEYS = "/v1/kv/config/?recurse"
"""All keys except the bystander's, whose writes would keep a read from blocking."""
_TREES = json.dumps([{"KV": {"Verb": "get-tree", "Key": "config/"}}] * 64).encode()
_CACHED_READS, _CONNECTIONS = 300, 20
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
_AGENT = (
    "/v1/agent/self", "/v1/agent/metrics", "/v1/agent/host", "/v1/agent/members?wan=1",
    "/v1/agent/services", "/v1/agent/checks", "/v1/status/peers", "/v1/operator/autopilot/health",
    "/v1/operator/raft/configuration", "/v1/operator/keyring", "/v1/internal/federation-status",
    "/v1/connect/ca/roots", "/v1/connect/ca/configuration", "/v1/agent/connect/ca/leaf/web",
    "/v1/acl/tokens", "/v1/acl/policies", "/v1/snapshot", "/v1/catalog/datacenters",
    "/v1/internal/federation/matrix", "/v1/internal/federation/servers",
    "/v1/event/list", "/v1/config/service-defaults",
)  # fmt: skip
"""The other reads, of servers and agents."""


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


def _with_parameters(path: str, parameter: str, count: int, who: str) -> Send:
    """A read with `count` different values of one parameter."""
    query = "&".join(parameter.format(number) for number in range(count))
    return concurrent("GET", f"{path}?{query}", count=4, who=who)


def _different(path: str, count: int) -> Send:
    """Sends the same long read on `count` connections, with a parameter that keeps them from sharing it."""

    def send(target: Target) -> str:
        token = target.token(READER)
        reads = [http("GET", f"{path}&own={n}", token=token, close=True) for n in range(count)]
        return exchange({target.leader: reads})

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
_COMPARISONS = " or ".join(f'Service.Meta.version == "{n}"' for n in range(250))
_NESTED = "(" * 2000 + 'Node == "a"' + ")" * 2000

HTTP_READS = (
    Scenario("200 x all keys in one packet", NOBODY,
             pipelined(200, http("GET", EVERY_KEY), http("GET", EVERY_KEY, close=True)), short=True),
    Scenario("all keys, 180 connections", NOBODY, concurrent("GET", EVERY_KEY, count=180), short=True),
    Scenario("all keys, 180 connections to a client agent", NOBODY,
             concurrent("GET", EVERY_KEY, count=180, via_client=True), short=True),
    Scenario("all keys, 4 connections", READER, concurrent("GET", EVERY_KEY, count=4, who=READER)),
    Scenario("all keys indented, 4 connections", READER,
             concurrent("GET", f"{EVERY_KEY}&pretty", count=4, who=READER)),
    Scenario("12 different responses with all instances", READER,
             _different("/v1/health/service/web?pretty", 12)),
    Scenario("every list, 10 connections each", NOBODY, _mixed(_LISTS, 10, NOBODY)),
    Scenario("every list", READER, _mixed(_LISTS, 1, READER), short=True),
    Scenario("every other read, 8 connections each", NOBODY, _mixed(_AGENT, 8, NOBODY)),
    Scenario("every other read, 8 connections each", READER, _mixed(_AGENT, 8, READER)),
    Scenario("100 blocking reads of all keys, one write", NOBODY,
             _blocked(100, _QUIET_KEYS, NOBODY), short=True),
    Scenario("20 blocking reads of all keys, one write", READER, _blocked(20, _QUIET_KEYS, READER)),
    Scenario("100 blocking reads of all checks, one write", NOBODY,
             _blocked(100, "/v1/health/state/any?x", NOBODY)),
    Scenario("100 blocking reads of a service, one write", READER,
             _blocked(100, "/v1/health/service/web?x", READER)),
    Scenario("transaction of 64 get-tree", NOBODY, concurrent("PUT", "/v1/txn", _TREES), short=True),
    Scenario("transaction of 64 get-tree, 20 connections", NOBODY,
             concurrent("PUT", "/v1/txn", _TREES, count=20)),
    Scenario("transaction of 64 get-tree", READER, concurrent("PUT", "/v1/txn", _TREES, who=READER)),
    Scenario("filter of 40 regular expressions", READER,
             _filtered("/v1/catalog/nodes", _REGEXPS), short=True),
    Scenario("filter of 250 comparisons", READER,
             _filtered("/v1/health/service/web", _COMPARISONS), short=True),
    Scenario("filter of 2,000 brackets", NOBODY,
             concurrent("GET", f"/v1/catalog/nodes?filter={urllib.parse.quote(_NESTED)}", count=50)),
    Scenario("filter of 40 regular expressions, 50 connections", NOBODY,
             concurrent("GET", f"/v1/catalog/nodes?filter={urllib.parse.quote(_REGEXPS)}", count=50)),
    Scenario("2,000 tags asked for", NOBODY,
             _with_parameters("/v1/health/service/web", "tag=t{}", 2000, NOBODY)),
    Scenario("20,000 tokens in a URL, 20 connections", NOBODY,
             concurrent("GET", f"/v1/kv/a?{'token=&' * 20_000}", count=20)),
    Scenario("2,000 node meta asked for", READER,
             _with_parameters("/v1/catalog/nodes", "node-meta=k{}:v", 2000, READER)),
    Scenario("nodes by distance, 20 connections", READER,
             concurrent("GET", "/v1/catalog/nodes?near=node-1", count=20, who=READER)),
    Scenario("prepared query with a hostile template", STORED, _template, short=True),
    Scenario("5 snapshots in parallel", MANAGER, concurrent("GET", "/v1/snapshot", count=5, who=MANAGER),
             administrative=True),
    Scenario("300 cached reads, then changes", NOBODY, _cached_then_changed, short=True),
)  # fmt: skip
