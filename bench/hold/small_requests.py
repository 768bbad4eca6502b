"""Small requests that would make a single call or loop take very long: backtracking, collisions, padding."""

from __future__ import annotations

import json
from urllib.parse import quote

import msgpack
from bench.hold.cluster import RPC_PORT
from bench.hold.scenario import Scenario, concurrent
from bench.hold.senders import RPC_RESPONSE, Send, Target, exchange, http
from bench.hold.state import MANAGER, NOBODY, READER

_EMPTY_PARTS = f"(?:{'a{0}' * 1000}){{1000}}"
_LARGE_CLASS = f"(?i)(?:[{'b' * 4000}]?){{990}}z"
_FOREIGN_NAME = "".join(chr(0x4E00 + number) for number in range(1500))
_UNORDERED_MARKS = "http://a" + "\u0301" * 8000 + "\u0316" * 8000
_SNAPSHOT = b"\x05"


def _filtered(expression: str, who: str) -> Send:
    return concurrent("GET", f"/v1/catalog/nodes?filter={quote(expression)}", who=who)


def _sent(method: str, path: str, body: str) -> Send:
    def send(target: Target) -> str:
        request = http(method, path, body.encode(), token=target.token(MANAGER), close=True)
        return exchange({target.leader: [request]})

    return send


def _translated(rules: str) -> Send:
    return _sent("POST", "/v1/acl/rules/translate", rules)


def _colliding_keys(target: Target) -> str:
    """Fills the slots that CPython tries for the key 0, and then repeats that key."""
    keys, slot = [], 0
    for _ in range(10_000):
        keys.append(slot or 1 << 14)
        slot = (5 * slot + 1) % (1 << 14)
    pairs = [(key, 0) for key in keys] + [(0, 0)] * 10_000
    # The text that is not UTF-8 makes the server decode unknown fields, too.
    header = b"\x82\xa5Token\xa1\xff\xa1X" + msgpack.Packer().pack_map_pairs(pairs)
    return exchange({target.leader: [_SNAPSHOT + header]}, RPC_PORT, RPC_RESPONSE, 1)


SMALL_REQUESTS = (
    Scenario("small: an event for nodes that match a million empty parts", NOBODY,
             concurrent("PUT", f"/v1/event/fire/x?node={quote(_EMPTY_PARTS)}"), short=True),
    Scenario("small: a filter with a million empty parts", NOBODY,
             _filtered(f"Node matches `{_EMPTY_PARTS}`", NOBODY)),
    Scenario("small: a filter with 990 copies of a large class", READER,
             _filtered(f"Node matches `{_LARGE_CLASS}`", READER), short=True),
    Scenario("small: a filter with 1,450 empty alternatives", READER,
             _filtered(f"Node matches `(?:{'|' * 1450}){{4}}[0-7].{{3}}!`", READER)),
    Scenario("small: a body of floats with large exponents", NOBODY,
             concurrent("PUT", "/v1/catalog/register", b"[" + b"9e307," * 4090 + b"0]")),
    Scenario("small: a value with one wrong character of base64", MANAGER,
             _sent("PUT", "/v1/txn",
                   json.dumps([{"KV": {"Verb": "set", "Key": "a", "Value": "+" * 520_000 + "!"}}]))),
    Scenario("small: a filter of spaces", NOBODY, _filtered(f"a{' ' * 16_000}!", NOBODY)),
    Scenario("small: a snapshot request with colliding keys", NOBODY, _colliding_keys, short=True),
    Scenario("small: joining a name that is not ASCII", MANAGER,
             _sent("PUT", f"/v1/agent/join/{quote(_FOREIGN_NAME)}", "")),
    Scenario("small: a check whose URL has 16,000 accents", MANAGER,
             _sent("PUT", "/v1/agent/check/register",
                   json.dumps({"Name": "large", "HTTP": _UNORDERED_MARKS, "Interval": "1s"}))),
    Scenario("small: rules with a long heredoc anchor", MANAGER, _translated(f"a = <<{'A' * 100_000}\n")),
    Scenario("small: rules with one long key among many", MANAGER,
             _translated("a {\n" + "k" * 20_000 + "=1\n" + "b=1\n" * 5000 + "}")),
    Scenario("small: rules with a list of commas", MANAGER, _translated(f"a=[{',' * 100_000}]")),
    Scenario("small: rules with a word of 1 MB", MANAGER, _translated("é" * 500_000 + "=1"),
             administrative=True),
    Scenario("small: rules of 1 MB in JSON", MANAGER,
             _translated(json.dumps({"key": {f"{n:020}": {"policy": "read"} for n in range(20_000)}})),
             administrative=True),
)  # fmt: skip
