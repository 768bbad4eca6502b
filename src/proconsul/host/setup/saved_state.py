"""The state in a snapshot: what it says about the lost datacenter, and how a server gets it."""

import shutil
import time
import uuid
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

from proconsul.cluster.unfinished_migration import check_snapshot
from proconsul.domain.acl.types import POLICY_MANAGEMENT_ID
from proconsul.domain.catalog.types import SERF_CHECK_ID, Node
from proconsul.domain.enrolment.agent_ca import AGENT_CA, AGENTS
from proconsul.domain.errors import RestoreError
from proconsul.domain.federation import states
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.states.recorded import recorded_state
from proconsul.raft import recovery
from proconsul.raft.core.types import SnapshotMeta
from proconsul.raft.snapshot_archive import stream_state
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.runtime.atomic_file import sync_directory
from proconsul.runtime.snapshot_memory import MemoryGuard, memory_errors
from proconsul.server.standing import disk
from proconsul.state.errors import StateError
from proconsul.state.fsm import Fsm
from proconsul.state.restore import split_supplied
from proconsul.state.table import AUTH_METHODS, QUERIES, TOKENS
from proconsul.util.address import Address, parse_host_port
from proconsul.util.command_errors import CommandError
from proconsul.wire.raft import Configuration, RaftPeer

_STAGED = "raft.new"


class SavedState:
    """A snapshot in memory. Its methods block, and raise `CommandError`, `ProconsulError` and `OSError`."""

    def __init__(self, archive: BinaryIO) -> None:
        self._fsm = Fsm()
        self._meta, chunks = stream_state(archive, is_loaded=True)
        with memory_errors():
            self._fsm.restore(map(b"".join, split_supplied(chunks, MemoryGuard().check)))
        self.store = self._fsm.store
        if (ca := self.store.metadata.get(AGENT_CA).value) is None:
            raise CommandError(
                "The snapshot has no CA for agents: start a server with your own certificates, and run"
                " `proconsul snapshot restore`"
            )
        self.ca = ca
        self.record = Membership.decode(self.store.metadata.with_prefix(KEY_PREFIXES))
        check_snapshot(self.record, self.store.metadata.all(AGENTS).value)

    def agents(self) -> list[Node]:
        """Returns the nodes of the catalog that ran an agent."""
        catalog = self.store.catalog
        return list(filter(None, map(catalog.node_row, catalog.nodes_with_check(SERF_CHECK_ID))))

    def datacenter(self) -> str:
        """Returns the datacenter in which the snapshot was taken; "" if it does not say."""
        own = {signer.key_id for signer in self.ca.signers}
        names = [known.datacenter for known in self.ca.trust.signers if known.key_id in own]
        of_agents = [node.datacenter for node in self.agents()]
        # A branch may have announced our key as its own.
        names.sort(key=lambda name: name not in of_agents)
        return next(filter(None, (*names, *of_agents)), "")

    def primary(self, record: Membership) -> str:
        """Returns the primary according to `record`. Before any promotion, that is the root key's holder."""
        trust = record.merged(self.record).trust
        founders = (row.datacenter for row in trust.signers if row.key_id == trust.roots[-1].key_id)
        members = (name for name in founders if not record.roles.is_branch(name))
        return record.roles.latest.primary or next(members, self.datacenter())

    def servers(self) -> list[Address]:
        """Returns the RPC addresses of the lost servers."""
        return [parse_host_port(peer.address) for peer in self._meta.configuration.servers]

    def datacenters(self, record: Membership) -> set[str]:
        """Returns the datacenters that the snapshot or `record` knows, except for removed ones."""
        known = {state.datacenter for state in self.store.federation.all().value}
        return known.union(record.datacenters) - record.roles.removed

    def gateways(self, record: Membership, datacenter: str, *, wan: bool) -> tuple[Address, ...]:
        """Returns the last known addresses of a datacenter's gateways, healthy or not."""
        state = recorded_state(record, datacenter) or self.store.federation.get(datacenter).value
        return states.addresses(states.exposed(state.mesh_gateways or ()), wan=wan) if state else ()

    def management_token(self) -> str:
        """Returns the secret of the oldest permanent, global management token, or ""."""
        for token in sorted(
            TOKENS.rows(self.store.tables).values(), key=lambda row: row.create_index
        ):
            manages = any(link.id == POLICY_MANAGEMENT_ID for link in token.policies or ())
            if manages and not token.local and token.expires_ns is None:
                return token.secret_id
        return ""

    def local_access(self) -> list[str]:
        """Names the rows that grant access, and that no other datacenter has a later version of."""
        tables = self.store.tables
        ledger = TokenLedger(self.record, self.datacenter())
        now_ns = time.time_ns()
        names = [
            f"token {token.accessor_id}"
            for token in TOKENS.rows(tables).values()
            if token.local
            and not (token.auth_method or token.is_expired(now_ns) or ledger.row_of(token))
        ]
        names += (f"auth method {row.name}" for row in AUTH_METHODS.rows(tables).values())
        queries = (row for row in QUERIES.rows(tables).values() if row.token)
        names += (f"prepared query for {row.service.service}" for row in queries)
        return sorted(names)

    def apply(self, commands: Iterable[bytes]) -> None:
        """Changes the state by encoded commands of the log."""
        for command in commands:
            if isinstance(result := self._fsm.apply(self._meta.index + 1, command), StateError):
                raise RestoreError(f"failed to restore snapshot: {result}")

    def install(self, data_dir: Path, server: RaftPeer, parent: Lineage) -> None:
        """Begins the successor of `parent` on this server alone.

        Raft's directory must not exist, and appears atomically.
        """
        staged = data_dir / _STAGED
        final = data_dir / "raft"
        if staged.exists():  # an interrupted run has left it, and no server has used it
            shutil.rmtree(staged)
        meta = SnapshotMeta(self._meta.index + 1, self._meta.term, Configuration((server,)), 1)
        lineage = parent.successor(str(uuid.uuid4()), meta.term, time.time_ns() // 1_000_000)
        with closing(LmdbStore(staged)) as log:
            state = self._fsm.snapshot()
            recovery.seed(
                log, FileSnapshotStore(staged), meta=meta, state=state, term=lineage.first_term
            )
        disk.write(staged, disk.DiskRecord(lineage, disk.log_inode(staged)))
        staged.rename(final)
        sync_directory(data_dir)
