"""A node that exists only during one scenario, so that later requests find the same state."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from bench.hold.senders import Target, exchange, http
from bench.hold.state import READER

COSTLY = "costly"
"""The name of the node and of its service."""


@contextmanager
def registered(target: Target, parts: Iterable[Mapping[str, object]]) -> Iterator[None]:
    """Registers services and checks on one node, and removes the node afterwards.

    Raises OSError if a registration is refused.
    """
    node = {"Node": COSTLY, "Address": "10.255.0.9"}
    try:
        for part in parts:
            body = json.dumps({**node, **part}, ensure_ascii=False, separators=(",", ":")).encode()
            target.cluster.request("PUT", "/v1/catalog/register", body, host=target.leader)
        yield
    finally:
        target.cluster.request("PUT", "/v1/catalog/deregister", node, host=target.leader)


def instance(number: int, **fields: object) -> dict[str, object]:
    """Returns the part of a registration for one instance of the node's service."""
    return {"Service": {"ID": f"{COSTLY}-{number}", "Service": COSTLY, **fields}}


def read(target: Target, *paths: str) -> str:
    """Reads all paths in parallel from the leader. Returns how many responses of which kind there were."""
    requests = [http("GET", path, token=target.token(READER), close=True) for path in paths]
    return exchange({target.leader: requests})
