"""Starts a server in a data directory that has Consul's Raft log, which we do not read.

The server has Consul's ID without its term, vote and entries, so `standing` treats its disk as empty. Consul
does not report terms and voters, and can simply be started again, so the conditions are stricter here:

1. It answers none of Raft's requests until all other servers follow one leader. Then no election or deposed
   leader is left that could count on Consul's promises.
2. It neither votes nor campaigns until it has that leader's log, and so all that Consul acknowledged.

Afterwards Consul's log is out of date. A Consul that started on it, for example because its unit is still
enabled, would accept deleted tokens, and a majority of such servers would lose all later writes. So the log
is moved aside, and a plain file in its place keeps Consul from starting.

See docs/design/consensus.md.
"""

import asyncio
import hashlib
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

from proconsul.cluster.server_members import servers_of
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.base import decode, encode
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import MemberStatus
from proconsul.raft.node import RaftNode
from proconsul.rpc.methods.operator import RaftStats
from proconsul.runtime import atomic_file
from proconsul.server.config import ServerConfig
from proconsul.server.network import ServerNetwork
from proconsul.util.address import host_port
from proconsul.util.errors import ConfigError, ProconsulError

log = logging.getLogger("proconsul.server")

BESIDE_CONSUL = "raft-proconsul"
LEADER_WAIT_S = 120.0
WARN_S = 10.0
POLL_S = 0.2
CALL_S = 5.0
_MARKER = "taken-over"
"""Has the digest of Consul's log at the last takeover. Another digest means that Consul has run since."""
_DIGEST_BYTES = 1 << 17
"""BoltDB's first two pages have the number of the last transaction."""
_NOTICE = """\
proconsul has taken this server over. This file keeps Consul from starting on its outdated log, which is now
in {aside}. To go back to Consul, run `proconsul leave`, and move this file, raft-proconsul/ and
server_metadata.json out of this directory.
"""


def _consul_logs(data_dir: Path) -> list[Path]:
    paths = (data_dir / "raft/raft.db", data_dir / "raft/wal/wal-meta.db")
    return [path for path in paths if path.exists()]


def raft_directory(data_dir: Path) -> Path:
    """Returns the directory of our Raft log: `raft`, unless Consul has or had its own there."""
    beside = data_dir / BESIDE_CONSUL
    usual = data_dir / "raft"
    return beside if beside.exists() or usual.is_file() or _consul_logs(data_dir) else usual


def pending_digest(data_dir: Path) -> str:
    """Returns the digest of Consul's log if it may be newer than ours, or "". Blocks.

    Raises `OSError`, and `ConfigError` for a `peers.json` that would be ignored.
    """
    ours = raft_directory(data_dir)
    peers = data_dir / "raft/peers.json"
    if ours != peers.parent and peers.exists():
        raise ConfigError(f"{peers} is in Consul's directory: move it to {ours}, or delete it")
    logs = _consul_logs(data_dir)
    digest = hashlib.sha256()
    for path in logs:
        with path.open("rb") as file:
            digest.update(file.read(_DIGEST_BYTES))
    for path in sorted(data_dir.glob("raft/wal/*.wal"))[-1:]:
        with path.open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    marker = ours / _MARKER
    is_done = marker.exists() and marker.read_bytes() == digest.hexdigest().encode()
    return digest.hexdigest() if logs and not is_done else ""


def retire_consul_log(data_dir: Path) -> None:
    """Moves Consul's log aside, if there is one. Call it only without a `pending_digest`. Blocks.

    A failure is only logged, because the server works all the same.
    """
    if not _consul_logs(data_dir):
        return
    path = data_dir / "raft"
    digest = (data_dir / BESIDE_CONSUL / _MARKER).read_text()
    aside = path.with_name(f"raft-consul-{digest[:8]}")
    try:
        path.rename(aside)
        atomic_file.write(path, _NOTICE.format(aside=aside.name))
    except OSError as error:
        log.error(
            "do not start Consul on %s, which is outdated but still in place: %s", path, error
        )


class Takeover:
    """Keeps `raft` out of the quorum from now on, until `run` has succeeded."""

    def __init__(self, config: ServerConfig, raft: RaftNode, network: ServerNetwork) -> None:
        assert config.state_dir is not None
        self._config = config
        self._raft = raft
        self._network = network
        self._data_dir = config.state_dir
        raft.abstains = True

    async def run(
        self, digest: str, follow: Callable[[], None], declines_vote: Callable[[], bool]
    ) -> None:
        """Calls `follow` when Raft may answer the leader, and returns once the server may vote.

        Raises `ProconsulError` with the remedy, or `OSError`.
        """
        raft = self._raft
        index = await self._wait_for_leader()
        follow()
        while min(raft.applied_index, raft.durable_index) < index or declines_vote():  # noqa: ASYNC110 - it happens once
            await asyncio.sleep(POLL_S)
        await asyncio.to_thread(atomic_file.write, self._data_dir / BESIDE_CONSUL / _MARKER, digest)
        await asyncio.to_thread(retire_consul_log, self._data_dir)
        raft.abstains = False
        log.info("took over from Consul: index=%d", index)

    async def _wait_for_leader(self) -> int:
        clock = asyncio.get_running_loop().time
        deadline = clock() + LEADER_WAIT_S
        warn_at = clock() + WARN_S
        while True:
            try:
                return await self._leader_index()
            except ProconsulError as error:
                message = (
                    f"{self._data_dir / 'raft'} has the Raft log of Consul, which proconsul cannot read, and "
                    f"the state cannot come from the other servers: {error}. Start Consul here again, and "
                    "replace one server at a time while all others are up and named in retry_join. Replace "
                    "a single server by adding a new one first. To start without Consul's state, such as "
                    "for `snapshot restore`, move that directory away"
                )
            if clock() >= deadline:
                raise ProconsulError(message)
            if clock() >= warn_at:
                log.error("%s", message)
                warn_at = clock() + WARN_S
            await asyncio.sleep(POLL_S)

    async def _leader_index(self) -> int:
        """Returns the last index of the leader that all other servers follow. Raises `ProconsulError`."""
        identity = self._config.identity
        others = {
            host_port(server.address): server
            for member, server in servers_of(self._network.gossip.verified_lan.members())
            if member.status is MemberStatus.ALIVE and server.id != identity.node_id
        }
        follows = {at: await self._call(server, "Leader", str) for at, server in others.items()}
        leader = next((address for address in others if follows[address] == address), None)
        if leader is None:
            raise ProconsulError("they have no leader" if others else "there are none")
        for peer in await self._call(others[leader], "Peers", list[str]):
            if (
                peer != host_port(self._config.addresses.rpc_advertise)
                and follows.get(peer) != leader
            ):
                raise ProconsulError(f"the server at {peer} does not follow the leader")
        return int((await self._call(others[leader], "RaftStats", RaftStats)).last_index)

    async def _call(self, server: ServerMeta, method: str, type_: Any) -> Any:
        body = encode(DCSpecificRequest(datacenter=server.datacenter))
        deadline = asyncio.get_running_loop().time() + CALL_S
        pool = self._network.connections
        return decode(await pool.rpc(server.destination, f"Status.{method}", body, deadline), type_)
