"""Gives a new cluster its first Raft configuration (agent/consul/server_serf.go)."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from proconsul.cluster.identity import Identity
from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.cluster.versions import may_vote
from proconsul.config import tls
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.kubernetes import namespace_of_server
from proconsul.domain.options import DCSpecificRequest
from proconsul.raft.core.types import ConfigurationError
from proconsul.raft.node import RaftNode
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.methods.operator import RaftStats
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope
from proconsul.server.config import ServerConfig
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.server.standing.disk import JOIN_ONLY_FILE
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port
from proconsul.util.defaults import BOOTSTRAP_ONCE_FILE
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.wire.raft import RaftPeer, Suffrage

log = logging.getLogger("proconsul.server")

PEER_QUERIES_MAX = 6
PEER_QUERY_S = 5.0
COMMIT_POLL_S = 0.01
UNVERIFIED_S = 12.0
UNVERIFIED_POLL_S = 0.05

type Bootstrap = Callable[[Sequence[RaftPeer]], Awaitable[None]]
"""Founds a cluster of these servers. Raises `ConfigurationError` if this server has one."""


async def bootstrap_alone(
    config: ServerConfig, raft: RaftNode, bootstrap: Bootstrap, scope: TaskScope
) -> None:
    """Begins a cluster of one server in dev mode, with `bootstrap`, or if the data directory asks for it.

    Unlike the setting, the file cannot start a second cluster after the server has lost its state.
    Raises the error of `founding_refusal`.
    """
    is_wanted = config.bootstrap or config.state_dir is None
    if config.state_dir is not None:
        marker = config.state_dir / BOOTSTRAP_ONCE_FILE
        if await asyncio.to_thread(marker.exists):
            is_wanted = True
            _ = scope.spawn("bootstrap-once", _delete_after_commit(marker, raft))
    if not is_wanted or raft.has_state:
        return
    if config.state_dir and (file := await asyncio.to_thread(_join_only_file, config.state_dir)):
        log.warning(
            "not bootstrapping, because this server has set its data aside, and waits for its cluster."
            " To begin an empty one instead, delete %s, and restart", file,
        )  # fmt: skip
        return
    if refusal := founding_refusal(config):
        raise refusal
    address = host_port(config.addresses.rpc_advertise)
    await bootstrap([RaftPeer(Suffrage.VOTER, config.identity.node_id, address)])


def founding_refusal(config: AgentConfig) -> ConfigError | None:
    """Returns the error that stops a server from beginning a cluster that any host could take over.

    HashiCorp's Helm chart writes that configuration itself, and its servers only report a finding.
    """
    if not tls.has_open_server_port(config) or namespace_of_server(config.join_lan.retry_join):
        return None
    return ConfigError(f"not beginning a cluster: {tls.OPEN_SERVER_PORT}. {tls.CLOSE_SERVER_PORT}")


def _join_only_file(state_dir: Path) -> Path | None:
    path = raft_directory(state_dir) / JOIN_ONLY_FILE
    return path if path.exists() else None


async def _delete_after_commit(marker: Path, raft: RaftNode) -> None:
    """Only a commit proves that the first configuration is on disk."""
    while not raft.applied_index:  # noqa: ASYNC110 - it happens once in a cluster's life
        await asyncio.sleep(COMMIT_POLL_S)
    await asyncio.to_thread(marker.unlink, missing_ok=True)


def may_bootstrap(servers: Sequence[ServerMeta], expect: int, datacenter: str) -> bool:
    """Returns True if all expected voters are present and expect the same number of servers."""
    if expect <= 0:
        return False
    voters = 0
    for server in servers:
        if server.datacenter != datacenter:
            log.warning("Member has a conflicting datacenter, ignoring: member=%s", server.name)
            continue
        if server.expect not in (0, expect):
            log.error(
                "Member has a conflicting expect value. All nodes should expect the same number: "
                "member=%s expect=%d ours=%d",
                server.name,
                server.expect,
                expect,
            )
            return False
        if server.bootstrap:
            log.error("Member has bootstrap mode. Expect disabled: member=%s", server.name)
            return False
        voters += not server.non_voter and may_vote(server)
    return voters >= expect


def first_configuration(servers: Sequence[ServerMeta], datacenter: str) -> list[RaftPeer]:
    """Returns the first configuration. It is the same on every server that computes it."""
    return [
        RaftPeer(
            suffrage=Suffrage.NONVOTER if server.non_voter else Suffrage.VOTER,
            id=server.id,
            address=host_port(server.address),
        )
        for server in sorted(servers, key=lambda s: s.id)
        if server.datacenter == datacenter and may_vote(server)
    ]


class Bootstrapper:
    """Checks whenever a server joins whether the cluster can begin, and begins it once.

    `servers()` are the verified servers in the LAN pool, this one included; None if there are too many.
    `is_settled()` is False while gossip names further ones.
    """

    def __init__(
        self,
        identity: Identity,
        expect: int,
        raft: RaftNode,
        bootstrap: Bootstrap,
        pool: ConnectionPool,
        servers: Callable[[], list[ServerMeta] | None],
        is_settled: Callable[[], bool],
        scope: TaskScope,
        has_had_leader: Callable[[], bool] = lambda: False,
    ) -> None:
        self._bootstrap = bootstrap
        self._has_had_leader = has_had_leader
        self._identity = identity
        self._expect = expect
        self._raft = raft
        self._pool = pool
        self._servers = servers
        self._is_settled = is_settled
        self._scope = scope
        self._looking: asyncio.Task[None] | None = None
        self.waiting = expect > 0
        """True as long as this server may have to begin a cluster."""

    def server_joined(self) -> None:
        """Starts `look` again. An earlier run is cancelled, since its list of servers is out of date."""
        if self.waiting:
            if self._looking is not None:
                self._looking.cancel()
            self._looking = self._scope.spawn("bootstrap", self.look())

    async def look(self) -> None:
        """Begins a cluster if all expected servers are present and none of them belongs to one already."""
        if not self.waiting or self._raft.has_state:
            self.waiting = False
            return
        await self._wait_for_unverified()
        datacenter = self._identity.datacenter
        servers = self._servers()
        if servers is None:
            log.error(
                "More than %d servers have joined, not beginning a cluster. Encrypt gossip to keep "
                "strangers out",
                SERVERS_MAX,
            )
            return
        if not may_bootstrap(servers, self._expect, datacenter):
            return
        for server in [row for row in servers if row.id != self._identity.node_id]:
            remaining = [row for row in servers if row is not server]
            is_needed = not may_bootstrap(remaining, self._expect, datacenter)
            if (has_peers := await self._has_peers(server, is_needed=is_needed)) is None:
                servers = remaining
            elif has_peers:
                log.info(
                    "Existing Raft peers reported by server, disabling bootstrap mode: server=%s",
                    server.name,
                )
                self.waiting = False
                return
        if self._has_had_leader() and not self._raft.has_state:
            log.error(
                "not beginning a new cluster, because %s had one before. If no server has its state, stop"
                " one and run `proconsul setup -from-snapshot` there", datacenter,
            )  # fmt: skip
        elif self.waiting and not self._raft.has_state:
            self.waiting = False
            log.info("Found expected number of peers, attempting bootstrap: peers=%d", len(servers))
            try:
                await self._bootstrap(first_configuration(servers, datacenter))
            except ConfigurationError:
                log.info("Another server has begun the cluster already")

    async def _wait_for_unverified(self) -> None:
        """Such a server may belong to a cluster already. It may also be invented, so the wait is limited."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + UNVERIFIED_S
        while not self._is_settled() and clock() < deadline:  # noqa: ASYNC110 - only before the first election
            await asyncio.sleep(UNVERIFIED_POLL_S)

    async def _has_peers(self, server: ServerMeta, *, is_needed: bool) -> bool | None:
        """Returns True if a server belongs to a cluster; None if it is silent and not needed.

        A server that may not vote writes a first configuration by itself, but we never elect it. It belongs
        to a cluster only if a leader has added to its log.
        """
        method = "Status.Peers" if may_vote(server) else "Status.RaftStats"
        body = encode(DCSpecificRequest(datacenter=self._identity.datacenter))
        loop = asyncio.get_running_loop()
        backoff = Backoff(first_s=0.2, max_s=5.0, jitter=0)
        while (is_needed and not self._raft.has_state) or backoff.failures < PEER_QUERIES_MAX:
            try:
                response = await self._pool.rpc(
                    server.destination, method, body, loop.time() + PEER_QUERY_S
                )
            except ProconsulError as error:
                log.error(
                    "Failed to confirm peer status for server (will retry): server=%s error=%s",
                    server.name,
                    error,
                )
                await backoff.wait()
            else:
                if not may_vote(server):
                    return decode(response, RaftStats).last_index > 1
                return bool(decode(response, list[str] | None))  # type: ignore[arg-type]
        return None
