"""A secondary's leader, whose replication runs against a made-up primary."""

import logging
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from proconsul.compat.releases import CONSUL_1_8, THIS_BUILD
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import RateLimiter
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import ReplicationStatus, RoundProgress
from proconsul.server.replication.source import Primary
from proconsul.server.sites.groups import GroupNames
from proconsul.settings.services import Connect
from proconsul.state.errors import StateError
from proconsul.state.fsm import Fsm
from tests.support.blocking import run_blocking


@dataclass
class Secondary:
    """A leader with a real state and a made-up primary."""

    is_primary: bool = False
    is_branch = False
    connect: bool = True
    beside_consul: bool = False
    responses: dict[str, Any] = field(default_factory=dict)
    entries: tuple[ConfigEntry, ...] = ()

    def __post_init__(self) -> None:
        self.fsm = Fsm()
        self.index = 10
        self.datacenter = "dc2"
        self.requests: list[tuple[str, DCSpecificRequest]] = []
        self.applied: list[tuple[MessageType, Any]] = []
        self.config = SimpleNamespace(
            identity=SimpleNamespace(primary_datacenter="dc1", is_primary=self.is_primary),
            connect=Connect(enabled=self.connect),
            config_entries=self.entries,
            replication_token=lambda: "secret",
        )
        self.primary_appeared = self.metrics = None
        self.groups = GroupNames(self)  # type: ignore[arg-type]
        self.primary = Primary(self)  # type: ignore[arg-type]

    @property
    def store(self) -> Any:
        return self.fsm.store

    put_record = ServerContext.put_record

    def raft_servers(self) -> ServerSet:
        release = CONSUL_1_8 if self.has_consul_servers() else THIS_BUILD
        return ServerSet(self.datacenter, [ServerRelease("s2", release)])

    def has_consul_servers(self) -> bool:
        return self.beside_consul

    async def call_datacenter(
        self, method: Method, _datacenter: str, request: DCSpecificRequest
    ) -> Any:
        self.requests.append((method, request))
        return self.responses[method]

    async def apply(self, type_: MessageType, request: Any, **_options: bool) -> Any:
        self.applied.append((type_, request))
        self.index += 1
        result = self.fsm.apply(self.index, encode_command(type_, request))
        if isinstance(result, StateError):
            raise result
        return result


def commit(replica: Any, rows: Any) -> ReplicationStatus:
    status = ReplicationStatus()
    run_blocking(
        replica.commit(
            rows, 0, RoundProgress(status, RateLimiter(1000.0, 100), logging.getLogger())
        )
    )
    return status
