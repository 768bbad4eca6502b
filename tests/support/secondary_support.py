"""A secondary's leader, whose replication runs against a made-up primary."""

import logging
from typing import Any

from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import RateLimiter
from proconsul.server.replication.replicator import ReplicationStatus, RoundProgress
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory


class Secondary(ServerInMemory):
    """A leader whose primary gives the `responses`. It records its requests and its commands."""

    def __init__(self, responses: dict[str, Any] | None = None, **settings: Any) -> None:
        defaults = {"connect_enabled": True, "replication_token": lambda: "secret"}
        super().__init__("dc2", **defaults | settings)
        self.responses = responses or {}
        self.requests: list[tuple[str, DCSpecificRequest]] = []
        self.applied: list[tuple[MessageType, Any]] = []

    async def call_datacenter(self, method: Method, _datacenter: str, request: Any) -> Any:
        self.requests.append((method, request))
        return self.responses[method]

    async def apply(self, type_: MessageType, request: Any, **options: Any) -> Any:
        self.applied.append((type_, request))
        return await super().apply(type_, request, **options)


def commit(replica: Any, rows: Any) -> ReplicationStatus:
    status = ReplicationStatus()
    run_blocking(
        replica.commit(
            rows, 0, RoundProgress(status, RateLimiter(1000.0, 100), logging.getLogger())
        )
    )
    return status
