"""Authenticates the peers of the membership exchange, and filters the rows that go to or come from them.

A branch shares only its view, and only with full members. No decision is cached, since a connection may
outlast a revocation, a removal or a confinement.
"""

import asyncio
import logging
from collections.abc import Set
from copy import replace
from functools import partial

from proconsul.cluster.peer_admission import PeerAdmission, datacenters_of, node_of
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.unrelated_branches import omissible
from proconsul.federation.membership import authority
from proconsul.federation.membership.branch_border import BranchBorder
from proconsul.federation.membership.interests import Interests
from proconsul.federation.membership.protocol import (
    ExchangeSession,
    Hello,
)
from proconsul.federation.membership.summary import Summaries, Summary
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.federation.states.recorded import is_plausible
from proconsul.net.stream import PeerInfo
from proconsul.server.context import ServerContext
from proconsul.util.throttle import LogDeduplicator
from proconsul.wire.memberlist_crypto import Keyring
lazy from proconsul.pki.agent_listings import listed_by_branch

log = logging.getLogger("proconsul.federation")


class ExchangeGate:
    """Applies `authority` and `branch_border` to one server's copy. Refusals raise `DomainError`."""

    def __init__(
        self,
        context: ServerContext,
        roles: RoleExchange,
        keyring: Keyring | None,
        interests: Interests,
    ) -> None:
        self._context = context
        self._membership = context.membership
        self._roles = roles
        self._keyring = keyring
        self.interests = interests
        self._is_managed = context.config.agent_ca.enabled
        self._summaries = Summaries()
        self._border = BranchBorder(self._membership)
        self._refusals = LogDeduplicator()

    @property
    def record(self) -> Membership:
        return self._membership.current

    def summary(self, viewer: str, marked: Set[str] | None = None) -> Summary:
        """Returns the hash tree of the view of the branch `viewer`, or of the whole record for "".

        If the roles will not precede the rows, `marked` are the branches that the viewer knows as such.
        It would take any other for a full member.
        """
        record = self.record
        if not viewer:
            return self._summaries.of(record)
        omitted = self.interests.unrelated_to(record, viewer)
        if marked is not None:
            omitted |= omissible(record.roles).difference(marked, [viewer])
        return self._summaries.of(record, viewer, omitted)

    def note_interest(self, peer: PeerInfo, hello: Hello) -> None:
        """Keeps the interest of an authenticated peer, if that is a branch."""
        if branch := self._membership.branch_of(peer):
            self.interests.note(branch, hello.interest)

    def hello(self, peer: PeerInfo, summary: Summary, *, stays: bool) -> Hello:
        """Returns our hello for a peer."""
        identity = self._context.config.identity
        record = self._membership.current
        node = identity.node_name.lower()
        return Hello(
            datacenter=identity.datacenter,
            node=node,
            federation=replace(self._roles.describe(), roles=summary.record.roles),
            machines=tuple(record.members(identity.datacenter, node)),
            digest=summary.digest,
            endorsements=record.latest_endorsements(),
            gossip_keys=self._gossip_keys(self.viewer(peer)),
            stays=stays,
            interest=self.interests.own(),
        )

    def refreshed(self, own: Hello, viewer: str, summary: Summary) -> Hello:
        """Returns our hello with the present values of the fields that an `Update` carries."""
        return replace(
            own,
            federation=replace(self._roles.describe(), roles=summary.record.roles),
            gossip_keys=self._gossip_keys(viewer),
            interest=self.interests.own(),
        )

    def _gossip_keys(self, viewer: str) -> tuple[str, ...]:
        return self._keyring.fingerprints if self._keyring and not viewer else ()

    def count_bytes(self, peer: PeerInfo, size: int) -> None:
        """Raises if an authenticated peer is a branch that exceeds its rate."""
        if branch := self._membership.branch_of(peer):
            self._border.admit(branch, size)

    def viewer(self, peer: PeerInfo) -> str:
        """Returns the branch whose view is exchanged with a peer; "" for the whole record."""
        context = self._context
        self._membership.refresh()
        branch = self._membership.branch_of(peer)
        if not context.is_branch:
            return branch
        if branch:
            raise DomainError("branches do not exchange the membership record with each other")
        is_local = datacenters_of(peer, context.config.identity.domain) == {context.datacenter}
        return "" if is_local else context.datacenter

    async def greet(self, session: ExchangeSession, own: Hello, peer: PeerInfo) -> Hello:
        """Swaps hellos, and returns that of the authenticated peer.

        A replaced or revoked server is notified first, since it may reach no server of its own datacenter.
        """
        claimed = min(datacenters_of(peer, self._membership.policy.domain), default="")
        if revocation := self._membership.current.notice_for(peer.key_id, claimed, node_of(peer)):
            await session.greet(replace(own, gossip_keys=(), revocation=revocation), lambda _: None)
            raise DomainError(f"that server was {revocation.reason}")
        hello = await session.greet(own, partial(self.authenticate, peer))
        if hello.revocation:
            # From a branch, the notice counts only if an endorsement has it.
            endorsements = hello.proofs.endorsements.values()
            self.learn(peer, hello, Membership.of(hello.revocation, *endorsements))
        return hello

    def authenticate(self, peer: PeerInfo, hello: Hello) -> None:
        """Raises unless the peer is a member. It learns the roles, which decide whose rows count."""
        try:
            self._check_certificate(peer, hello)
        except DomainError as error:
            if self._refusals.should_log(str(error), asyncio.get_running_loop().time()):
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
        sender = hello.datacenter
        rows = listed_by_branch(self._membership.current, hello.proofs, sender)
        if sender == self._context.datacenter:
            self._membership.learn_from(sender, rows)
        elif rows.machines:
            self._border.learn(sender, rows)

    def learn(self, peer: PeerInfo, sender: Hello, rows: Membership) -> None:
        """Merges the rows that a peer may report."""
        self.authenticate(peer, sender)  # it may have been revoked since its hello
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
