"""The members of a gossip pool, with each server as it has described itself over TLS (docs/design/gossip.md).

Every agent has the gossip key, and can speak for any other. An event about a server is therefore only a hint,
upon which the server is asked:

    the server responds      its own description counts, whatever the hint says
    it is silent, and known  its last description stays, and the hint may say that it failed or left
    it is silent, and new    it is not a server

Client agents have no port at which they could be asked. They appear as gossip has them.

While gossip has another status or address than a server's description, that server is asked again every two
seconds. Within a minute of a refuted leave, a silent server can only be marked as failed. Verification delays
that mark by three seconds, and by six in the WAN. A new cluster waits up to 12 s for a silent new server,
because it may belong to an existing one. An idle cluster asks nothing.

A server of Consul counts once a server's certificate responds at its address, with its name where
certificates have node names. Gossip supplies the rest, including a leave. A datacenter cannot prevent its own
removal by describing its servers as Consul. The servers of branches come from the membership record.

Raft's configuration is a second source of hints. Servers ask the peers that seem absent, and a leader asks
once more before it removes one. Unverified members remain addresses to try: to renew an expired certificate,
to present an enrolment, to call a datacenter without a verified server, and for the probes of `federation
status`. TLS protects each of these.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from copy import replace

from proconsul.cluster.server_members import server_of
from proconsul.gossip.core.serf import Member, MemberEvent, MemberEventKind, MemberStatus
from proconsul.gossip.core.serf.clusters import SERVER_TAG, cluster_of
from proconsul.gossip.pool import GossipPool
from proconsul.rpc.dialer import Destination
from proconsul.server.verification.queue import VerificationQueue
from proconsul.server.verification.verifier import VerifiedServer, Verifier
from proconsul.util.address import host_port, parse_host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.throttle import Throttle
from proconsul.wire.raft import RaftPeer

log = logging.getLogger("proconsul.server")

REFUTED_S = 60.0
"""For this long after a server has refuted a hint that it is gone, silence marks it only as failed."""
WARN_AFTER_FAILURES = 6
INCUMBENT_S = 1.0
"""How long a server at a new address waits for a response from its old one."""
_GONE = {MemberStatus.FAILED: MemberEventKind.FAILED, MemberStatus.LEFT: MemberEventKind.LEAVE}


class VerifiedMembers:
    """Give the pool's events to `hinted`. `on_event` gets the changes of `members`."""

    def __init__(
        self,
        pool: GossipPool,
        verifier: Verifier,
        admits: Callable[[str], bool],
        on_event: Callable[[MemberEvent], None],
    ) -> None:
        """`admits(datacenter)` returns False if no server of that datacenter counts in this pool."""
        self._pool = pool
        self._verifier = verifier
        self._admits = admits
        self._on_event = on_event
        self._servers: dict[str, VerifiedServer] = {}
        self._reserved: set[str] = set()
        """The names and IDs, in lower case, of the live servers that describe themselves."""
        self._refuted_until: dict[str, float] = {}
        self._queue = VerificationQueue(self._check, self._describes_itself)
        self._throttle = Throttle()

    # -- reading ---------------------------------------------------------------------------

    def servers(self) -> list[VerifiedServer]:
        """Returns the servers, with any status."""
        return list(self._servers.values())

    def members(self) -> list[Member]:
        """Returns the servers and the other agents, with any status."""
        others = (row for row in self._pool.members() if row.name not in self._servers)
        return [
            *(row.member for row in self.servers()),
            *filter(None, map(self._as_client, others)),
        ]

    def member(self, name: str) -> Member | None:
        """Returns the one of `members` with that name, or None."""
        if (known := self._servers.get(name)) is not None:
            return known.member
        hint = self._pool.member(name)
        return self._as_client(hint) if hint is not None else None

    def unverified(self) -> list[Member]:
        """Returns the servers that only gossip knows. Anybody with its key may have invented them."""
        hints = (row for row in self._pool.members() if row.name not in self._servers)
        return [
            hint for hint in hints if (meta := server_of(hint)) and self._admits(meta.datacenter)
        ]

    def may_exist(self, name: str) -> bool:
        """Returns True for a member, and for a server that has yet to be verified."""
        return name in self._servers or self._pool.member(name) is not None

    @property
    def is_settled(self) -> bool:
        """True if all that gossip says about servers has been confirmed."""
        return self._queue.is_empty

    def _as_client(self, hint: Member) -> Member | None:
        """Returns what counts of an unverified member. The catalog must learn that one is gone."""
        if not self._reserved.isdisjoint(_keys(hint)):
            return None
        if hint.tags.get("role") != "consul":
            return hint
        return replace(hint, tags={**hint.tags, "role": "node"}) if hint.status in _GONE else None

    def _describes_itself(self, name: str) -> bool:
        return name in self._servers and self._servers[name].describes_itself

    # -- reasons to ask --------------------------------------------------------------------

    def hinted(self, event: MemberEvent) -> None:
        """Takes an event of the pool."""
        for hint in event.members:
            meta = server_of(hint)
            if meta is not None and hint.name == self._pool.local().name:
                if self._admits(meta.datacenter):
                    self._put(VerifiedServer(hint, meta, describes_itself=True))
            elif hint.name in self._servers or (meta is not None and hint.status not in _GONE):
                self._queue.add(hint.name)
            else:
                if hint.name in self._queue:
                    self._queue.add(hint.name)  # a check in flight has an earlier hint
                if (client := self._as_client(hint)) is not None:
                    self._on_event(MemberEvent(event.kind, (client,)))

    async def responds(self, peer: RaftPeer) -> bool:
        """Asks a peer of Raft now, and returns True if it has that ID and is not leaving.

        It then is a member, even if gossip conceals it. Consul cannot respond.
        """
        try:
            to = Destination(self._pool.local().tags["dc"], "", parse_host_port(peer.address))
            found = await self._verifier.verify(to, None)
        except ProconsulError, ValueError:
            return False
        if found.meta.id != peer.id or not found.is_alive:
            return False
        known = self._servers.get(name := found.member.name)
        if known is None or not (known.is_alive and known.describes_itself):
            self._accept(found, self._pool.member(name))
            self._queue.add(name)
        return True

    async def aclose(self) -> None:
        """Stops asking."""
        await self._queue.aclose()

    # -- asking ----------------------------------------------------------------------------

    async def _check(self, name: str) -> bool:
        """Asks one server. Returns True if it agrees with gossip, which will then report any change."""
        hint = self._pool.member(name)
        known = self._servers.get(name)
        if known is not None and not self._admits(known.meta.datacenter):
            self._forget(known)
            return True
        claim = server_of(hint) if hint is not None and hint.status not in _GONE else None
        to = claim.destination if claim is not None and self._admits(claim.datacenter) else None
        found = (
            await self._query_claimant(to, hint) if to is not None and hint is not None else None
        )
        is_doubtful = found is None or not found.describes_itself
        if is_doubtful and known is not None and known.meta.destination != to:
            found = await self._query_known(known) or found
        if self._servers.get(name) is not known:
            return False  # `responds` has a later result
        if found is not None and found.is_alive:
            return self._accept(found, hint)
        if found is not None:
            self._refuted_until.pop(name, None)
        if to is not None:
            return False
        return known is None or self._accept_absence(known, hint)

    async def _query_claimant(self, to: Destination, hint: Member) -> VerifiedServer | None:
        """Returns the server of that name if it responds where gossip says."""
        try:
            found = await self._verifier.verify(to, hint)
        except ProconsulError as error:
            problem = str(error)
        else:
            if found.member.name != hint.name:
                problem = f"{found.member.name} responds at its address"
            elif not found.describes_itself and (owner := self._other_owner(found)):
                problem = f"it claims the ID or name of {owner}"
            elif self._is_foreign(found.member):
                problem = "it belongs to another cluster"
            elif incumbent := await self._incumbent(found):
                problem = f"it is a copy of the server at {host_port(incumbent.meta.address)}"
            else:
                return found
        is_due = self._queue.failures(hint.name) == WARN_AFTER_FAILURES
        if is_due and self._throttle.take(asyncio.get_running_loop().time()) is not None:
            log.warning(
                "Ignoring what gossip says about the server %r until it confirms it: %s. Check its "
                "certificate and the route to its server port. If you do not know it, rotate the gossip key",
                hint.name, problem,
            )  # fmt: skip
        return None

    async def _query_known(self, known: VerifiedServer) -> VerifiedServer | None:
        """Returns the same server if it still responds where it last did."""
        if known.is_alive and known.describes_itself:
            with suppress(ProconsulError):
                found = await self._verifier.verify(known.meta.destination, None)
                if (found.meta.name, found.meta.id) == (known.meta.name, known.meta.id):
                    return found
        return None

    def _is_foreign(self, member: Member) -> bool:
        ours = self._pool.local().tags.get(SERVER_TAG)
        return bool(ours) and cluster_of(member) not in ("", ours)

    async def _incumbent(self, claimant: VerifiedServer) -> VerifiedServer | None:
        """Returns the server that still responds with the claimant's ID at another address."""
        meta = claimant.meta
        with suppress(TimeoutError):
            async with asyncio.timeout(INCUMBENT_S):
                for known in self.servers():
                    is_same = (known.meta.id, known.meta.datacenter) == (meta.id, meta.datacenter)
                    if is_same and known.meta.address != meta.address:
                        found = await self._query_known(known)
                        if found and found.is_alive and found.meta.address != meta.address:
                            return found
        return None

    def _other_owner(self, claimant: VerifiedServer) -> str:
        keys = _keys(claimant.member) & self._reserved
        owners = (name for name, row in self._servers.items() if keys & _keys(row.member))
        return next((name for name in owners if name != claimant.member.name), "")

    # -- results ---------------------------------------------------------------------------

    def _accept(self, found: VerifiedServer, hint: Member | None) -> bool:
        """Records a live server. Returns True if gossip watches that server, and not something else."""
        self._put(found)
        name = found.member.name
        address = found.member.address
        if hint is None or hint.status in _GONE or server_of(hint) is None:
            self._refuted_until[name] = asyncio.get_running_loop().time() + REFUTED_S
            return False
        self._refuted_until.pop(name, None)
        return hint.address == address

    def _accept_absence(self, known: VerifiedServer, hint: Member | None) -> bool:
        """Records that a silent server is gone. Returns False if the hint does not count yet."""
        if asyncio.get_running_loop().time() < self._refuted_until.get(known.member.name, 0):
            self._put(known.with_status(MemberStatus.FAILED))
            return False
        if hint is not None and hint.status in _GONE:
            self._put(known.with_status(hint.status))
        else:
            self._forget(known)
            if hint is not None and (client := self._as_client(hint)) is not None:
                self._on_event(MemberEvent(MemberEventKind.JOIN, (client,)))
        return True

    def _put(self, server: VerifiedServer) -> None:
        before = self._servers.get(server.member.name)
        if server != before:
            self._servers[server.member.name] = server
            kind = MemberEventKind.UPDATE if before and before.is_alive else MemberEventKind.JOIN
            self._changed(_GONE.get(server.member.status, kind), server)

    def _forget(self, server: VerifiedServer) -> None:
        del self._servers[server.member.name]
        self._refuted_until.pop(server.member.name, None)
        self._changed(MemberEventKind.REAP, server.with_status(MemberStatus.LEFT))

    def _changed(self, kind: MemberEventKind, server: VerifiedServer) -> None:
        owners = (row for row in self._servers.values() if row.is_alive and row.describes_itself)
        self._reserved = {key for row in owners for key in _keys(row.member)}
        self._on_event(MemberEvent(kind, (server.member,)))


def _keys(member: Member) -> set[str]:
    """Returns the name and the ID as the catalog compares them."""
    return {go_lower(member.name), go_lower(member.tags.get("id") or member.name)}
