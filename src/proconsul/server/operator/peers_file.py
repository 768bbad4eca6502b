"""`raft/peers.json`: new members for a cluster that lost its quorum (agent/consul/server.go).

The file counts only if `peers.info` exists, which the first start writes. Otherwise a file of a very old
Consul could be mistaken for an order. The file is deleted as soon as it has been obeyed.

A file that lists only its own server always takes effect. One that lists other voters has three exceptions:

- At the start, one of them runs without the file, and a majority of the present voters responds. The file is
  renamed to `peers.json.refused`, and the server starts as usual.
- At the start, this server has no state, but one of them has. It renames the file likewise, and joins them.
- Later, the servers that it needs for a quorum follow a leader without the file. It exits, and sets its data
  aside at its next start.
"""

import asyncio
import json
import logging
import time
import uuid
from copy import replace
from pathlib import Path
from typing import Any

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import COPIED, INTACT, StandingReport
from proconsul.raft.core.membership import check, voters
from proconsul.raft.core.types import HardState, RaftError, RaftOutput, SnapshotMeta
from proconsul.raft.recovery import has_state, last_members, recover
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import RaftStore
from proconsul.runtime import atomic_file, text_file
from proconsul.server.fsm import RaftFsm
from proconsul.server.standing import disk, rules
from proconsul.server.standing.poll import ServerPoll
from proconsul.util import json_text
from proconsul.util.command_errors import os_reason
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage

log = logging.getLogger("proconsul.server")

FILE_BYTES_MAX = 1 << 20
INFO = """
The file peers.json in this directory is for recovery after an outage alone: when so many servers
are lost for good that the rest cannot elect a leader.

Stop all remaining servers. Write peers.json on each of them, the same everywhere, with the node id,
the address and port (of server RPC) and the right to vote of each remaining server:

[
  {
    "id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e",
    "address": "10.1.0.1:8300",
    "non_voter": false
  },
  {
    "id": "8b6dda82-3103-11e7-93ae-92361f002671",
    "address": "10.1.0.2:8300",
    "non_voter": false
  }
]

"non_voter" may be left out. The form of Raft protocol 2, ["10.1.0.1:8300", "10.1.0.2:8300"], is
understood for servers whose ids this one knows by their addresses.

Then start the servers. Each takes the file over, with all entries of its log as if they were
committed, and deletes it. The node id is in the file node-id of the data directory.
"""


def write_alone(directory: Path, server_id: str, address: str) -> None:
    """Writes the file that makes one server the only voter. Blocks. Raises `OSError`."""
    atomic_file.replace(directory / "peers.info", INFO)
    atomic_file.replace(
        directory / "peers.json", json.dumps([{"id": server_id, "address": address}])
    )


async def refuse_if_needless(
    directory: Path, store: RaftStore, snapshots: FileSnapshotStore, own_id: str, poll: ServerPoll
) -> None:
    """Renames a `peers.json` that would only keep this server from the running servers that it lists.

    Await it before `obey`. Raises `ProconsulError` and `OSError`.
    """
    peers = directory / "peers.json"
    if not await asyncio.to_thread(_is_in_force, peers):
        return
    wanted = await asyncio.to_thread(_read, peers, store, snapshots)
    partners = {server.id for server in voters(wanted)} - {own_id}
    record = await asyncio.to_thread(disk.read, directory) or disk.DiskRecord()
    if not partners or record.set_aside:
        return
    others = await poll.query_all(server.address for server in wanted.servers)
    if not await asyncio.to_thread(has_state, store, snapshots):
        if holder := next((row for row in others if row.id in partners and row.last_index), None):
            reason = f"this server has no state, and joins {holder.name} instead"
            await asyncio.to_thread(atomic_file.replace, directory / disk.JOIN_ONLY_FILE, reason)
            await asyncio.to_thread(_refuse, peers, reason)
        return
    is_intact = record.inode == await asyncio.to_thread(disk.log_inode, directory)
    own = StandingReport(own_id, lineage=record.lineage, disk=INTACT if is_intact else COPIED)
    if partner := rules.partner_with_quorum(own, others, partners):
        reason = (
            f"{partner.name} is running without it, and a majority of the voters responds. To remove a"
            " server, run `proconsul operator raft remove-peer`. To recover anyway, stop all servers first"
        )
        await asyncio.to_thread(_refuse, peers, reason)


def _is_in_force(peers: Path) -> bool:
    return peers.exists() and peers.with_name("peers.info").exists()


def _refuse(peers: Path, reason: str) -> None:
    """Renames the file durably, or a later start might obey it."""
    target = peers.replace(peers.with_name("peers.json.refused"))
    atomic_file.sync_directory(peers.parent)
    log.error("peers.json was not applied, and is now %s, because %s", target, reason)


def obey(
    directory: Path, store: RaftStore, snapshots: FileSnapshotStore, known: Lineage | None = None
) -> None:
    """Obeys `peers.json`, if it exists. Blocks. Raises `ConfigError`, and then keeps the file.

    The new generation also follows `known`, the latest lineage in the membership record.
    """
    peers = directory / "peers.json"
    info = directory / "peers.info"
    try:
        if not info.exists():
            info.write_text(INFO, encoding="utf-8")
            if peers.exists():
                _delete(peers)
                log.info("deleted peers.json file (see peers.info for details)")
            return
        if not peers.exists():
            return
        log.info("found peers.json file, recovering Raft configuration...")
        configuration = _read(peers, store, snapshots)
        try:
            record = disk.read(directory) or disk.DiskRecord()
            index = recover(RaftFsm(), store, snapshots, configuration)
            _begin_generation(
                directory=directory,
                record=record,
                store=store,
                meta=snapshots.list()[0].meta,
                known=known or Lineage(),
            )
        except ProconsulError as error:
            raise ConfigError(
                f"recovery from {peers} failed: {error}. Delete that file, and recover on a server"
                " whose data is intact. If none is left, follow docs/how-to/runbooks/lost-datacenter.md"
            ) from error
        _delete(peers)
    except OSError as error:
        raise ConfigError(f"recovery from {peers} failed: {error}") from error
    log.info(
        "deleted peers.json file after successful recovery: servers=%d index=%d",
        len(configuration.servers),
        index,
    )


def _begin_generation(
    directory: Path, record: disk.DiskRecord, store: RaftStore, meta: SnapshotMeta, known: Lineage
) -> None:
    """Servers that get the same file compute the same history, however often each of them has tried."""
    has_had_leader = meta.term > record.lineage.first_term
    parent = record.lineage if has_had_leader else record.recovered_from or record.lineage
    ids = sorted(server.id for server in meta.configuration.servers)
    shared = uuid.uuid5(uuid.NAMESPACE_OID, " ".join((parent.history, *ids)))
    history = str(shared if len(ids) > 1 else uuid.uuid4())
    unix_ms = max(time.time_ns() // 1_000_000, record.lineage.generation + 1, known.generation + 1)
    lineage = parent.successor(history, max(meta.term, known.first_term), unix_ms)
    lineage = replace(lineage, cluster=lineage.cluster or known.cluster)
    if store.hard_state().term < lineage.first_term:
        store.write([RaftOutput(1, hard_state=HardState(lineage.first_term))])
    disk.write(directory, disk.DiskRecord(lineage, disk.log_inode(directory), parent))


def _delete(peers: Path) -> None:
    """Deletes the file durably. Obeyed twice, it would undo all later changes of the members."""
    peers.unlink()
    atomic_file.sync_directory(peers.parent)


def _read(path: Path, store: RaftStore, snapshots: FileSnapshotStore) -> Configuration:
    try:
        entries = json_text.parse(text_file.read(path, FILE_BYTES_MAX))
        if not isinstance(entries, list):
            raise ValueError("it is not a list of servers")
        if entries and all(isinstance(entry, str) for entry in entries):
            known = {s.address: s.id for s in last_members(store, snapshots).servers}
            servers = [_by_address(entry, known) for entry in entries]
        else:
            servers = [_server(entry) for entry in entries]
        configuration = Configuration(tuple(servers))
        check(configuration)
    except (OSError, ValueError, RaftError) as error:
        reason = os_reason(error) if isinstance(error, OSError) else error
        raise ConfigError(
            f"recovery failed to parse peers.json: {path}: {reason}; correct the file (peers.info "
            "beside it describes its form), or delete it"
        ) from None
    return configuration


def _by_address(address: str, known: dict[str, str]) -> RaftPeer:
    if address not in known:
        raise ValueError(
            f'the id of "{address}" is not known here, write {{"id": ..., "address": ...}}'
        )
    return RaftPeer(Suffrage.VOTER, known[address], address)


def _server(entry: Any) -> RaftPeer:
    if not isinstance(entry, dict):
        raise ValueError("a server is neither an object nor, like all others, an address")
    fields = {str(key).lower(): value for key, value in entry.items()}
    server_id = fields.get("id", "")
    address = fields.get("address", "")
    non_voter = fields.get("non_voter", False)
    if not (isinstance(server_id, str) and isinstance(address, str)):
        raise ValueError("id and address have to be text")
    if not isinstance(non_voter, bool):
        raise ValueError("non_voter has to be true or false")
    return RaftPeer(Suffrage.NONVOTER if non_voter else Suffrage.VOTER, server_id, address)
