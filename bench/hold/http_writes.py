"""Writes that their caller may do, and that cost the servers much afterwards.

What they write is deleted again, so that later requests meet the same state.
"""

import base64
import json

from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, exchange, http
from bench.hold.state import MANAGER, OWN_KEYS, WRITER
from bench.transactions import OPERATIONS_MAX

_VALUE = base64.b64encode(b"x" * 100).decode()
_LARGE_VALUE = b"x" * 500_000
_TREE = f"/v1/kv/{OWN_KEYS}?recurse"


def send_all(
    target: Target, requests: list[tuple[str, str, bytes]], connections: int, who: str = WRITER
) -> str:
    """Sends the requests over so many connections, one after the other on each."""
    token = target.token(who)
    packets = []
    for first in range(connections):
        *others, last = requests[first::connections]
        packets.append(
            b"".join(http(*request, token=token) for request in others)
            + http(*last, token=token, close=True)
        )
    return exchange({target.leader: packets})


def _tree(keys: int) -> Send:
    """Writes `keys` keys in transactions and deletes them with one request."""

    def send(target: Target) -> str:
        requests = []
        for first in range(0, keys, OPERATIONS_MAX):
            operations = [
                {"KV": {"Verb": "set", "Key": f"{OWN_KEYS}{number}", "Value": _VALUE}}
                for number in range(first, min(first + OPERATIONS_MAX, keys))
            ]
            requests.append(("PUT", "/v1/txn", json.dumps(operations).encode()))
        written = send_all(target, requests, 4)
        return f"{written}, then {send_all(target, [('DELETE', _TREE, b'')], 1)}"

    return send


def _large_values(target: Target) -> str:
    requests = [("PUT", f"/v1/kv/{OWN_KEYS}{number}", _LARGE_VALUE) for number in range(200)]
    written = send_all(target, requests, 20)
    return f"{written}, then {send_all(target, [('DELETE', _TREE, b'')], 1)}"


def _referring_entries(count: int) -> Send:
    """So many resolvers that lead to one service, whose protocol is changed then."""

    def send(target: Target) -> str:
        def managed(requests: list[tuple[str, str, bytes]], connections: int = 4) -> str:
            return send_all(target, requests, connections, MANAGER)

        spokes = [f"spoke-{number}" for number in range(count)]
        made = managed(
            [entry("service-resolver", spoke, Redirect={"Service": "hub"}) for spoke in spokes]
        )
        # A protocol for the hub alone would be refused, because all services of a chain must agree.
        for protocol in ("http", "grpc") * 3:
            change = entry("proxy-defaults", "global", Config={"protocol": protocol})
            target.cluster.request(*change, host=target.leader)
        managed([("DELETE", f"/v1/config/service-resolver/{spoke}", b"") for spoke in spokes])
        managed([("DELETE", "/v1/config/proxy-defaults/global", b"")], 1)
        return made

    return send


def entry(kind: str, name: str, **fields: object) -> tuple[str, str, bytes]:
    """The request that writes a config entry."""
    return "PUT", "/v1/config", json.dumps({"Kind": kind, "Name": name, **fields}).encode()


HTTP_WRITES = (
    Scenario("20,000 keys written, then deleted as a tree", WRITER, _tree(20_000), administrative=True),
    Scenario("200 values of 500 KB", WRITER, _large_values),
    Scenario("a protocol changed that 1,000 resolvers lead to", MANAGER, _referring_entries(1000)),
)  # fmt: skip
