"""Decides with whom and when a server exchanges the membership record.

A leader calls every other datacenter, and a follower calls its leader. A server without a leader calls
everybody, since it may lack the very rows that an election needs. Contact in one direction is enough.
A branch shares only its view, and only with full members.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial

from msgspec.structs import replace

from proconsul.cluster.peer_admission import PeerAdmission, datacenters_of
from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.federation.membership import authority
from proconsul.federation.membership.branch_border import TRANSFER_BYTES, BranchBorder
from proconsul.federation.membership.protocol import (
    ExchangeSession,
    Hello,
    Summary,
)
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.federation.states.recorded import is_plausible
from proconsul.federation.transport.names import ANY_NODE, PLACEHOLDER_ADDRESS
from proconsul.net.stream import PeerInfo, Stream
from proconsul.net.tls_errors import TlsOwnAuthorityError
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.throttle import LogDeduplicator
from proconsul.wire.memberlist_crypto import Keyring

log = logging.getLogger("proconsul.federation")

INTERVAL_S = 30.0
"""The interval between two exchanges with one partner, if nothing has changed."""
UNMANAGED_INTERVAL_S = 300.0
"""Without the managed CA there are no revocations, so a restored partner can wait longer."""
RETRY_S_MIN = 0.25
RETRY_S_MAX = 8.0
PARTNERS_S = 2.0
STARTING_S = 4.0
GREETING_S = 5.0
TRANSFER_S = 120.0


class ExchangeError(ProconsulError):
    """The partner could not be reached, or one side refused the other."""


class MembershipExchange:
    """Runs the exchanges. It is idle unless the servers manage the CA, or federate through gateways."""

    def __init__(
        self,
        context: ServerContext,
        router: Router,
        routes: ServerRoutes,
        dialer: Dialer,
        roles: RoleExchange,
        keyring: Keyring | None,
    ) -> None:
        self._context = context
        self._membership = context.membership
        self._router = router
        self._routes = routes
        self._roles = roles
        self.dialer = dialer
        self.on_unknown_root: Callable[[Destination], Awaitable[None]] | None = None
        """Is awaited when a partner does not know the root of our certificate."""
        self._is_managed = context.config.agent_ca.enabled
        self._is_enabled = self._is_managed or context.config.federates_through_gateways
        self._summary = Summary(Membership())
        self._border = BranchBorder(self._membership)
        self._refusals = LogDeduplicator()
        self.exchanged_at: dict[str, float] = {}
        """By datacenter: the loop's time of the last exchange in either direction."""
        self._keyring = keyring
        self._with_other_key: set[str] = set()

    def with_other_gossip_key(self) -> set[str]:
        """Returns the datacenters whose recent greeting shows that gossip with them cannot be decrypted."""
        since = asyncio.get_running_loop().time() - INTERVAL_S - GREETING_S
        return {name for name in self._with_other_key if self.exchanged_at[name] > since}

    async def run(self) -> None:
        """Keeps one task for each partner, until it is cancelled."""
        tasks: dict[Destination, asyncio.Task[None]] = {}
        async with TaskScope("membership") as scope:
            while self._is_enabled:
                partners = self._partners()
                for gone in [to for to, task in tasks.items() if to not in partners or task.done()]:
                    tasks.pop(gone).cancel()
                for new in partners - tasks.keys():
                    tasks[new] = scope.spawn(new.datacenter, self._keep_in_touch(new))
                await self._membership.changed.wait(PARTNERS_S)
            await asyncio.Future()

    async def spread(self) -> dict[str, Refusal | None]:
        """Calls all other datacenters now. Returns the failure of each, or None if it has our rows."""

        async def attempt(to: Destination) -> tuple[str, Refusal | None]:
            is_branch = self._membership.roles.is_branch(to.datacenter)
            try:
                async with asyncio.timeout(GREETING_S if is_branch else None):
                    await self.exchange_with(to)
            except (ExchangeError, TimeoutError) as error:
                return to.datacenter, Refusal(str(error) or "timeout")
            return to.datacenter, None

        partners = sorted(self._remote_partners(), key=lambda to: to.datacenter)
        return dict(await run_concurrently("spread", map(attempt, partners)))

    async def exchange_with(self, to: Destination) -> None:
        """Exchanges the record with a server. Raises `ExchangeError`."""
        deadline = asyncio.get_running_loop().time() + GREETING_S
        try:
            async with aclosing(await self.dialer.dial(to, Purpose.MEMBERSHIP, deadline)) as stream:
                await self._exchange(stream, is_caller=True)
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to exchange the membership record with %s: %s", to.datacenter, error)
            branches = self._membership.roles.branches - {self._context.datacenter}
            may_readmit = to.datacenter not in branches
            if self.on_unknown_root and may_readmit and isinstance(error, TlsOwnAuthorityError):
                await self.on_unknown_root(to)  # noqa: ASYNC120 - a cancelled call needs no error
            raise ExchangeError(str(error) or "timeout") from error

    async def serve(self, stream: Stream) -> None:
        """Answers the call of another server."""
        if self._is_managed and not (
            self._membership.current.machines or self._routes.heard_from_leader()
        ):
            # Its first start with this build. Until Raft has the state, the caller would seem to be refused.
            await self._membership.changed.wait(STARTING_S)
        try:
            if self._is_enabled:
                await self._exchange(stream, is_caller=False)
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to exchange the membership record with a caller: %s", error)

    # -- partners

    def _partners(self) -> set[Destination]:
        if self._context.is_leader:
            return self._remote_partners()
        identity = self._context.config.identity
        leader = self._routes.leader()
        local = {
            server.destination
            for server in self._router.candidates(identity.datacenter)
            if server.has(Capability.MEMBERSHIP) and server.node != identity.node_name
        }
        if leader in local:
            return {leader}
        return local | self._remote_partners() if self._is_managed else set()

    def _remote_partners(self) -> set[Destination]:
        context = self._context
        record = self._membership.current
        recorded = {*record.datacenters}
        if record.is_strict:  # the primary admits no other protocol until it has our row
            recorded.add(context.config.identity.primary_datacenter)
        names = recorded.union(self._router.datacenters()) - record.roles.removed
        if context.is_branch:
            names -= record.roles.branches
        partners = set()
        for name in names - {context.datacenter}:
            known = self._router.candidates(name)
            capable = [row.destination for row in known if row.has(Capability.MEMBERSHIP)]
            is_recorded = name in recorded and (self._is_managed or not known)
            if not context.config.federates_through_gateways:
                partners.update(capable[:1])
            elif capable or is_recorded:
                # The address is used only for a datacenter that is reached without gateways.
                address = min((to.address for to in capable), default=PLACEHOLDER_ADDRESS)
                partners.add(Destination(name, ANY_NODE, address))
        return partners

    async def _keep_in_touch(self, partner: Destination) -> None:
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        while True:
            sent = self._membership.refresh()
            try:
                await self.exchange_with(partner)
            except ExchangeError:
                pause_s = backoff.fail()
            else:
                backoff.reset()
                pause_s = INTERVAL_S if self._is_managed else UNMANAGED_INTERVAL_S
            await self._membership.next_change(sent, pause_s)

    # -- one exchange

    async def _exchange(self, stream: Stream, *, is_caller: bool) -> None:
        identity = self._context.config.identity
        record = self._membership.refresh()
        viewer = self._viewer(stream.peer)
        if self._summary.record is not record:
            self._summary = Summary(record)
        summary = self._summary
        session = ExchangeSession(stream, is_caller=is_caller)
        name = identity.datacenter, identity.node_name.lower()
        own = Hello(
            *name,
            self._roles.describe(),
            tuple(record.members(*name)),
            self._border.digest(record, viewer) if viewer else summary.digest,
            record.latest_endorsements(),
            self._keyring.fingerprints if self._keyring and not viewer else (),
        )
        async with asyncio.timeout(GREETING_S):
            hello = await self._greet(session, own, stream.peer)
        if hello.digest != own.digest:
            if branch := self._membership.branch_of(stream.peer):
                session.admit = partial(self._border.admit, branch)
                session.admit(0 if is_caller else TRANSFER_BYTES)
            if viewer := self._viewer(stream.peer):  # The greeting may have brought the mark.
                summary = Summary(view_for(self._membership.current, viewer))
            async with asyncio.timeout(TRANSFER_S):
                await session.reconcile(summary, partial(self._learn, stream.peer, hello))
        self.exchanged_at[hello.datacenter] = asyncio.get_running_loop().time()
        ours = own.gossip_keys
        theirs = hello.gossip_keys
        if ours and theirs and not (ours[0] in theirs and theirs[0] in ours):
            self._with_other_key.add(hello.datacenter)
        else:
            self._with_other_key.discard(hello.datacenter)

    def _viewer(self, peer: PeerInfo) -> str:
        """Returns the branch whose view is exchanged with a peer; "" for the whole record."""
        context = self._context
        branch = self._membership.branch_of(peer)
        if not context.is_branch:
            return branch
        if branch:
            raise DomainError("branches do not exchange the membership record with each other")
        is_local = datacenters_of(peer, context.config.identity.domain) == {context.datacenter}
        return "" if is_local else context.datacenter

    async def _greet(self, session: ExchangeSession, own: Hello, peer: PeerInfo) -> Hello:
        """Notifies a server that it was replaced or revoked. It may reach none of its own datacenter."""
        claimed = min(datacenters_of(peer, self._membership.policy.domain), default="")
        if revocation := self._membership.current.notice_for(peer.key_id, claimed):
            await session.greet(replace(own, gossip_keys=(), revocation=revocation), lambda _: None)
            raise DomainError(f"that server was {revocation.reason}")
        hello = await session.greet(own, partial(self._authenticate, peer))
        if hello.revocation:
            # From a branch, the notice counts only if an endorsement has it.
            endorsements = hello.proofs.endorsements.values()
            self._learn(peer, hello, Membership.of(hello.revocation, *endorsements))
        return hello

    def _authenticate(self, peer: PeerInfo, hello: Hello) -> None:
        """Learns the roles too, because they decide whose rows are accepted."""
        try:
            self._check_certificate(peer, hello)
        except DomainError as error:
            if self._refusals.should_log("", asyncio.get_running_loop().time()):
                log.warning("refusing to exchange the membership record: %s", error)
            raise
        if not self._roles.accept(hello.datacenter, hello.federation):
            raise DomainError(f"{hello.datacenter} was removed, or belongs to another federation")

    def _check_certificate(self, peer: PeerInfo, hello: Hello) -> None:
        """Raises `DomainError` unless the peer is a server of the datacenter that `hello` names.

        With the managed CA, its key must be listed. The rows in `hello` are learned if they prove that.
        """
        membership = self._membership
        authority.check_server_name(membership.policy, peer, hello.datacenter)
        if not self._is_managed:
            return
        record = membership.refresh()
        known = record.machine(hello.datacenter, hello.node, peer.key_id)
        if known is None or not known.is_server:  # it may have become a server since
            updates = authority.proven_updates(record, membership.policy, peer, hello)
            membership.learn_from(hello.datacenter, updates)
            self._learn_local_enrolment(hello)
        admission = PeerAdmission(membership.current, self._context.config.identity)
        if refusal := admission.refusal(peer):
            raise DomainError(f"it comes from {refusal}")

    def _learn_local_enrolment(self, hello: Hello) -> None:
        """Lists a server that its own branch has enrolled."""
        from proconsul.pki.agent_listings import listed_by_branch  # it loads the X.509 library

        sender = hello.datacenter
        rows = listed_by_branch(self._membership.current, hello.proofs, sender)
        if sender == self._context.datacenter:
            self._membership.learn_from(sender, rows)
        elif rows.machines:
            self._border.learn(sender, rows)

    def _learn(self, peer: PeerInfo, sender: Hello, rows: Membership) -> None:
        self._authenticate(peer, sender)  # it may have been revoked since its hello
        membership = self._membership
        now_ns = self._context.unix_ns()
        sound = {name: row for name, row in rows.datacenters.items() if is_plausible(row, now_ns)}
        updates = replace(rows, roles=Roles(), datacenters=sound)
        if branch := membership.branch_of(peer):
            self._border.learn(branch, updates)
            return
        authorized = authority.authorized_updates(
            membership.current, membership.policy, sender.datacenter, updates
        )
        membership.learn_from(sender.datacenter, authorized)
