"""Holds back the calls of other datacenters until a server that has started has a current record (ADR 61).

Its file may be lost, or lack a confinement, removal or revocation. It finds its leader before it has applied
the log, and the leader takes forwarded calls for those of a full member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container

from proconsul.cluster.peer_admission import PeerAdmission, datacenters_of
from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.table import BRANCH_SEPARATOR, Routing
from proconsul.server.context import ServerContext

POLL_S = 0.02


class StartupGate:
    """The record is current once the log, a server of this datacenter, or the primary has supplied it."""

    def __init__(
        self, context: ServerContext, has_caught_up: Callable[[], bool], exchanged: Container[str]
    ) -> None:
        """`exchanged` grows by each datacenter with which this server exchanges the record."""
        self._context = context
        self._has_caught_up = has_caught_up
        self._exchanged = exchanged
        self._was_current = not context.config.agent_ca.enabled

    def hold(self, name: str, peer: PeerInfo) -> Awaitable[None] | None:
        """Returns what a call has to await first, if anything. `name` is "" for a snapshot or gRPC.

        That raises `NoLeaderError` after `rpc_hold_timeout`, or `PermissionDeniedError`.
        """
        if self._was_current:
            return None
        context = self._context
        is_local = datacenters_of(peer, context.config.identity.domain) == {context.datacenter}
        if is_local and self._is_current():
            context.membership.refresh()
            self._was_current = True
        # A server without state refuses the call with a better error.
        if is_local or not peer.key_id or context.is_empty or _works_without_leader(name):
            return None
        return self._wait(name, peer)

    async def _wait(self, name: str, peer: PeerInfo) -> None:
        context = self._context
        clock = asyncio.get_running_loop().time
        deadline = clock() + context.config.performance.rpc_hold_timeout_s
        while not self._is_current():
            if clock() >= deadline:
                raise NoLeaderError
            await context.membership.changed.wait(POLL_S)
        admission = PeerAdmission(context.membership.refresh(), context.config.identity)
        if refusal := admission.refusal(peer):
            raise PermissionDeniedError(f"the call comes from {refusal}")
        if not name and admission.branch_of(peer):
            raise PermissionDeniedError("a branch may not use this protocol")
        self._was_current = True

    def _is_current(self) -> bool:
        identity = self._context.config.identity
        sources = identity.datacenter, identity.primary_datacenter
        return self._has_caught_up() or any(name in self._exchanged for name in sources)


def _works_without_leader(name: str) -> bool:
    """Returns True for the calls that diagnose or recover a datacenter without a leader."""
    if (method := methods.METHODS.get(name.partition(BRANCH_SEPARATOR)[0])) is None:
        return bool(name)
    is_local_read = method.is_read and method.route in (Routing.HERE, Routing.DATACENTER)
    return is_local_read or method is methods.ENROLMENT_GOSSIP_KEYS
