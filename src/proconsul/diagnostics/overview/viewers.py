"""Keeps what each token has seen of the federation.

Nothing is shared between tokens here, because only a datacenter knows what a token may see of it. The
expensive part, the probes, is shared on the servers.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from proconsul.diagnostics.client import SiteClient
from proconsul.diagnostics.overview.live_matrix import LiveMatrix
from proconsul.diagnostics.overview.servers import ServerOverviews
from proconsul.domain.error_decoder import wrap_error
from proconsul.domain.errors import DomainError, RetryElsewhereError
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.single_flight import Spawn

TOKENS_MAX = 32


@dataclass(slots=True)
class Viewer:
    """The reports of one token, and the number of its requests that are in flight."""

    matrix: LiveMatrix
    servers: ServerOverviews
    requests: int = 0


class Viewers:
    """At most `TOKENS_MAX` viewers. The one that has been idle for longest is evicted for a new one."""

    def __init__(self, home: str, rpc: RpcCaller, spawn: Spawn) -> None:
        self._home = home
        self._rpc = rpc
        self._spawn = spawn
        self._viewers: dict[str, Viewer] = {}

    @contextmanager
    def of(self, token: str) -> Iterator[Viewer]:
        """Yields the token's viewer for one request. Raises `DomainError` if there is no capacity."""
        viewer = self._viewers.pop(token) if token in self._viewers else self._new(token)
        self._viewers[token] = viewer  # the most recent one comes last
        viewer.requests += 1
        try:
            yield viewer
        finally:
            viewer.requests -= 1

    def _new(self, token: str) -> Viewer:
        if len(self._viewers) >= TOKENS_MAX:
            idle = [key for key, viewer in self._viewers.items() if not viewer.requests]
            if not idle:
                raise wrap_error(
                    f"{TOKENS_MAX} tokens follow the federation", RetryElsewhereError(), DomainError
                )
            del self._viewers[idle[0]]
        client = SiteClient(self._rpc, token, self._home)
        return Viewer(LiveMatrix(client, self._spawn), ServerOverviews(client))
