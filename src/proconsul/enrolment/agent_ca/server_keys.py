"""Keeps a client agent's list of its servers' keys current, and refuses all other servers.

The client asks each server whose tag announces news, so a revoked server cannot withhold its revocation. It
also asks each server whose key it has just refused, which then presents its row.

A conflict over a server's name is resolved by the listed key, because a replaced server may reach nobody who
can notify it.

A client has only a part of the membership record: the roles, the roots and signers of the agents' CA, the
latest endorsements, its datacenter's servers, and the revocations of those servers and of signers.
"""

import asyncio
from contextlib import suppress
from copy import replace
from pathlib import Path

from proconsul.cluster import membership_file
from proconsul.cluster.client_view import SERVERS_TAG, digest_of
from proconsul.cluster.identity import Identity
from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.cluster.role_hints import FETCH_S, RoleHints
from proconsul.domain.base import decode, encode
from proconsul.domain.federation.membership import Membership
from proconsul.net.stream import PeerInfo
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsUnlistedError
from proconsul.pki.agent_listings import listed_by_branch, verify_signatures
from proconsul.rpc import methods
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination
from proconsul.rpc.table import Empty
from proconsul.runtime.workers import compute
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal


class ServerKeys:
    """Give the member events to `hints`, and run it. The constructor reads the saved copy, and blocks."""

    def __init__(
        self,
        identity: Identity,
        tls: TlsContexts,
        pool: ConnectionPool,
        data_dir: Path,
        source: str,
    ) -> None:
        """`source` is the IP address to dial from."""
        self._identity = identity
        self._tls = tls
        self._pool = pool
        self._data_dir = data_dir
        self._caller = InsecureCaller(tls, identity.domain, source)
        self._record = self._saved = membership_file.read(data_dir)
        self._digest = ""
        """The digest of the last view that was accepted."""
        self._learning = asyncio.Lock()
        self.hints = RoleHints(self._follow_hint, SERVERS_TAG)
        self._enforce()

    def _enforce(self) -> None:
        admission = PeerAdmission(self._record, self._identity)
        known = {machine.key_id for machine in self._record.machines.values()}

        def check(peer: PeerInfo) -> Refusal | None:
            if (refusal := admission.refusal(peer)) and peer.key_id not in known:
                server = Destination(self._identity.datacenter, "", peer.address)
                self.hints.add(host_port(peer.address), server, "")
            return refusal

        self._tls.servers.refusal = check
        self._pool.refuse(check)

    async def is_replaced(self, server: Destination, claimant: str) -> bool:
        """Returns True if the name has a successor, whose key only the IP address `claimant` presents.

        Claims come from gossip, so a forged one must not displace a server that works.
        """
        datacenter = server.datacenter
        node = server.node.lower()
        other = Destination(datacenter, node, (claimant, server.address[1]))
        if not await self._has_listed_key(other):
            return False
        keys = (machine.key_id for machine in self._record.machines.values())
        has_successor = any(self._record.replacement(datacenter, node, key) for key in keys)
        return has_successor and not await self._has_listed_key(server)

    async def _has_listed_key(self, server: Destination) -> bool:
        try:
            peer = await self.fetch(server)
        except ProconsulError, TimeoutError:
            return False
        holders = self._record.members(server.datacenter, server.node.lower())
        return any(machine.key_id == peer.key_id for machine in holders)

    async def _follow_hint(self, server: Destination, digest: str) -> None:
        if not digest:
            with suppress(ProconsulError, TimeoutError):  # the next refusal asks again
                await self.fetch(server)
        elif digest != self._digest:
            await self.fetch(server)

    async def fetch(self, server: Destination) -> PeerInfo:
        """Merges a server's list, and returns its sender. Raises `ProconsulError`, `TimeoutError`."""
        method = methods.AGENT_CA_SERVERS
        deadline = asyncio.get_running_loop().time() + FETCH_S
        context = self._tls.for_introductions()
        body, peer = await self._caller.call_with(
            context, server, method.name, encode(Empty()), deadline
        )
        view = Membership.decode(decode(body, dict[str, str]))
        async with self._learning:
            # Any datacenter may have been promoted while this client had no server.
            proved = await compute(verify_signatures, self._record, view, None)
            proved = proved.merged(
                listed_by_branch(self._record.merged(proved), view, self._identity.datacenter)
            )
            if refusal := PeerAdmission(self._record.merged(proved), self._identity).refusal(peer):
                raise TlsUnlistedError(refusal.reason)
            await self._learn(view)
            self._digest = digest_of(view)
        return peer

    async def _learn(self, view: Membership) -> None:
        known = self._record
        if view.revocations.keys() - known.revocations.keys():
            # The revoked server may have named further servers and signers.
            known = Membership(known.roles, revocations=known.revocations)
        self._record = record = replace(known.merged(view), endorsements={})
        self._enforce()
        if record != self._saved:
            try:
                await asyncio.to_thread(membership_file.write, self._data_dir, record)
            except OSError as error:
                raise ProconsulError(f"cannot save the keys of the servers: {error}") from error
            self._saved = record
