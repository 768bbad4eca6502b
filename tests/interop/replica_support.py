"""Compares replicas by their snapshots, and feeds a real Consul server a log of the test's choice."""

import io
import re
import socket
from collections.abc import Sequence
from typing import Any

import msgpack

from proconsul.domain.log.messages import MessageType
from proconsul.proto import peering_pb2
from proconsul.raft.snapshot_archive import ArchiveMeta, read_archive, write_archive
from proconsul.state import peerings
from proconsul.util.gocase import go_lower
from proconsul.wire import raft
from proconsul.wire.gotime import ZERO_TIME_NS, encode_time
from tests.interop.agent_support import (
    OURS,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    ready,
    synced,
    until,
)
from tests.interop.quorum_support import leader_of

_ZERO_TIME = encode_time(ZERO_TIME_NS)
_ONE_SIDED_INDEXES = (
    "proconsul.", "service-intentions", "node.", "node_last_extinction", "kind_service_names.",
    "mesh-topology",
)  # fmt: skip
"""Only one of the programs maintains these blocking indexes. No command reads them."""
_IMPLIED = {
    b"mesh": {b"Kind": b"mesh", b"Name": b"mesh"},
    b"exported-services": {b"Kind": b"exported-services"},
}
"""The fields that Go's structs lack."""
_RAFT = b"\x01"
_TERM = 100
_LEADER = "127.0.0.1:1"


def saved_state(server: AgentProcess) -> tuple[int, bytes]:
    """Returns the index and the content of a snapshot of this server's own state."""
    status, _, archive = server.request("GET", "/v1/snapshot?stale")
    assert status == 200, archive
    state = io.BytesIO()
    return read_archive(io.BytesIO(archive), state).index, state.getvalue()


def archive_of(index: int, state: bytes) -> bytes:
    """Returns the file that `snapshot restore` takes."""
    archive = io.BytesIO()
    meta = ArchiveMeta("test", index, 1, raft.Configuration(), 1, len(state))
    write_archive(archive, meta, io.BytesIO(state), 0)
    return archive.getvalue()


def mixed_pair(
    agents: Agents, *, ours_leads: bool, consul: tuple[str, ...] = THEIRS
) -> tuple[AgentProcess, AgentProcess]:
    """Starts a quorum of two voters, ours and Consul's, with default deny. `root` is the default token."""
    acl = {
        "enabled": True,
        "default_policy": "deny",
        "tokens": {"master": "root", "default": "root"},
    }
    ours, theirs = pair = [
        agents.make(
            program, name, server=True, bootstrap_expect=2, primary_datacenter="dc1", acl=acl,
            connect={"enabled": True}, log_level="info",
            performance=STEADY | {"raft_multiplier": 3 if leads else 10},
        )
        for program, name, leads in ((OURS, "ours", ours_leads), (consul, "theirs", not ours_leads))
    ]  # fmt: skip
    theirs.start()
    ours.start("-retry-join", theirs.address)
    while (leader := leader_of(pair)).ours is not ours_leads:
        if leader.ours:
            leader.request("POST", "/v1/operator/raft/transfer-leader")
        else:
            # A new leader writes many entries. If only it had the last one, it would be elected again.
            until(lambda: ours.get("/v1/connect/ca/roots?stale")["Roots"])
            for server in pair:
                synced(server)
            leader.stop()
            leader.start()
    for server in pair:
        until(lambda server=server: synced(server).get("/v1/acl/token/self")["AccessorID"])
    return ours, theirs


def assert_equal_replicas(ours: AgentProcess, theirs: AgentProcess) -> tuple[bytes, bytes]:
    """Waits until both servers have the same rows. Returns their snapshots."""

    def equal() -> tuple[bytes, bytes]:
        states = saved_state(ours)[1], saved_state(theirs)[1]
        assert not (found := differences(*states)), "\n".join(found)
        return states

    return until(equal, timeout_s=30)


def _values(data: bytes) -> list[Any]:
    def as_map(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
        # The services of a bound API gateway have structs as keys.
        return {key[b"Name"] if isinstance(key, dict) else key: value for key, value in pairs}

    stream = io.BytesIO(data)
    return list(msgpack.Unpacker(stream, raw=True, strict_map_key=False, object_pairs_hook=as_map))


def rows_of(state: bytes) -> set[str]:
    """Returns the rows of a snapshot, with their indexes, in a form that is the same for both programs."""
    values = _values(state)[1:]
    records = list(zip(values[::2], values[1::2], strict=True))
    services = (record[b"Service"] for type_, record in records if type_ == MessageType.REGISTER)
    living = {
        _index_key(
            b"peer.%s:service.%s" % (row.get(b"PeerName") or b"~", row[b"Service"])
        ).removeprefix("peer.~:")
        for row in services
        if row
    }
    rows = set()
    for type_, record in records:
        row = _row(type_, record)
        if type_ == MessageType.INDEX:
            key = re.sub(r"^peer\.[^:]+:", "", row[0])
            # No query reads the index that a renamed service leaves behind.
            if key.startswith(_ONE_SIDED_INDEXES) or (
                key.startswith("service.") and row[0].removeprefix("peer.~:") not in living
            ):
                continue
        rows.add(f"{MessageType(type_).name} {_without_zeros(row)}")
    return rows


def _index_key(key: bytes) -> str:
    """Consul's table of indexes ignores case."""
    return go_lower(key.decode(errors="surrogateescape"))


def _row(type_: int, record: Any) -> Any:
    if type_ == MessageType.CONFIG_ENTRY:
        entry = _values(record)[1][b"Entry"]
        # Consul derives the hash and the protocol of `proxy-defaults` anew in each restore.
        entry = _values(entry)[0] | {b"Protocol": None} if isinstance(entry, bytes) else entry
        return _IMPLIED.get(_values(record)[0], {}) | entry | {b"Hash": None}
    if type_ in peerings.ROW_TYPES:  # Go writes the keys of a map in any order
        message = getattr(peering_pb2, peerings.ROW_TYPES[type_].__name__).FromString(record)
        return message.SerializeToString(deterministic=True)
    if type_ == MessageType.CHUNKING_STATE:
        return record | {b"Derived": None}  # Consul does not save these
    if type_ == MessageType.INDEX:
        return [_index_key(record[b"Key"]), record[b"Value"]]
    if type_ == MessageType.REGISTER and record[b"Service"]:
        return [record[b"Node"], record[b"Service"]]
    if type_ == MessageType.REGISTER and record[b"Check"]:
        return record[b"Check"]
    if type_ == MessageType.REGISTER:
        return record | {b"Locality": None}  # Consul 1.16 leaves it out of its snapshots
    return record


def _without_zeros(value: Any) -> Any:
    """Go writes all fields of a struct, and reads a missing one as zero."""
    if isinstance(value, dict):
        items = ((key, _without_zeros(value[key])) for key in sorted(value, key=repr))
        return {key: item for key, item in items if item is not None} or None
    if isinstance(value, list):
        return list(map(_without_zeros, value)) or None
    if isinstance(value, float) and value:
        return f"{value:.6g}"  # some fields are float32 in Go
    return None if value == _ZERO_TIME else value or None


def differences(ours: bytes, theirs: bytes, *, is_restored: bool = False) -> list[str]:
    """Returns the rows that only one of two snapshots has."""
    mine = rows_of(ours)
    other = rows_of(theirs)
    if is_restored:  # Consul 1.16 loses manual virtual IPs in a restore
        mine = {re.sub(r"b'ManualIPs': \[.*?\], ", "", row) for row in mine}
    if any(row.startswith("ACL_AUTH_METHOD") for row in other):
        # Consul 1.8.7 writes only its first auth method into a snapshot.
        mine = {row for row in mine if row in other or not row.startswith("ACL_AUTH_METHOD")}
    return [
        *(f"ours:   {r}" for r in sorted(mine - other)),
        *(f"Consul: {r}" for r in sorted(other - mine)),
    ]


def exchange(server: AgentProcess, data: bytes) -> tuple[Any, Any]:
    """Sends a request of Raft or RPC to a server. Returns the two values that it responds with."""
    with socket.create_connection((server.address, 8300), timeout=60) as connection:
        connection.sendall(data)
        if not server.ours:
            connection.shutdown(socket.SHUT_WR)  # a wrong type can make Go wait for more bytes
        with connection.makefile("rb", buffering=0) as stream:
            values = msgpack.Unpacker(stream, raw=True, strict_map_key=False)
            return next(values, None), next(values, None)


class ConsulFollower:
    """A real Consul server whose leader is the test. It has no vote, so it never calls an election."""

    def __init__(self, agents: Agents, consul: tuple[str, ...] = THEIRS) -> None:
        self.is_current = consul is not THEIRS
        self.agent = agents.make(consul, f"follower{len(agents.all)}", log_level="error")
        del self.agent.config["data_dir"]
        self.restart()

    def restart(self) -> None:
        """Starts the server with an empty state and an empty log file."""
        self.agent.stop()
        self.agent.log_path.unlink(missing_ok=True)
        ready(self.agent.start("-dev"))
        self.index = 1000

    def restore(self, state: bytes) -> None:
        """Replaces the server's state."""
        self.index += 1
        members = raft.Configuration((raft.RaftPeer(raft.Suffrage.VOTER, "test", _LEADER),))
        request = raft.InstallSnapshotRequest(
            _TERM,
            _LEADER.encode(),
            self.index,
            _TERM,
            raft.encode_configuration(members),
            1,
            len(state),
        )
        self._send(raft.encode_request(request) + state)

    def apply(self, commands: Sequence[bytes]) -> None:
        """Commits the commands, from `index + 1` on."""
        previous, self.index = self.index, self.index + len(commands)
        entries = tuple(
            raft.Entry(index, _TERM, raft.LogType.COMMAND, data)
            for index, data in enumerate(commands, previous + 1)
        )
        request = raft.AppendEntriesRequest(
            _TERM, _LEADER.encode(), previous, _TERM, entries, self.index
        )
        self._send(raft.encode_request(request))

    def state(self) -> bytes:
        """Returns a snapshot that includes all commands."""
        while (saved := saved_state(self.agent))[0] < self.index:
            pass
        return saved[1]

    def _send(self, request: bytes) -> None:
        error, response = exchange(self.agent, _RAFT + request)
        assert (response or {}).get(b"Success"), f"Consul refused: {error}"
