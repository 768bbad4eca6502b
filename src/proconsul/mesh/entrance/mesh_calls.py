"""Calls into the mesh with a person's certificate, by the dialer of `connect dial`."""

import asyncio
import logging
from functools import partial

from proconsul.client import ApiError, calls
from proconsul.client.models import CARootList, IssuedCert, TrustAnchorBundle
from proconsul.mesh.builtin_proxy.agent_api import REQUEST_S, AgentApi, is_refusal
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.dialer import CONNECT_TIMEOUT_S, MeshDialer
from proconsul.mesh.builtin_proxy.open_calls import OpenCalls
from proconsul.mesh.builtin_proxy.routes import CalledService, DialRoute
from proconsul.mesh.entrance.visit import Visitor
from proconsul.net.stream import PushStream
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.command_errors import CommandError
from proconsul.util.lru import store_newest

log = logging.getLogger("proconsul.entrance")

CALLERS_MAX = 256
DIALERS_MAX = 64
"""For each caller. A dialer keeps the last route, which serves while the agent restarts."""


class _Caller:
    """One person with one identity."""

    def __init__(self) -> None:
        self.certificates = Certificates()
        self.loaded: tuple[IssuedCert, CARootList, TrustAnchorBundle] | None = None
        """The sources of `certificates`."""
        self.dialers: dict[CalledService, MeshDialer] = {}


class MeshCalls:
    """The calls of all people. They share the roots, but never a certificate."""

    def __init__(self, agent: AgentApi) -> None:
        self.open_calls = OpenCalls()
        self._agent = agent
        self._roots: CARootList | None = None
        self._anchors: TrustAnchorBundle | None = None
        self._is_ready = asyncio.Event()
        self._callers: dict[tuple[str, str], _Caller] = {}

    def start(self, scope: TaskScope) -> None:
        """Follows the roots of the mesh and the cutoffs."""
        follow = self._agent.follow
        _ = scope.supervise("roots", partial(follow, calls.agent.ca_roots(), self._take_roots))
        _ = scope.supervise(
            "anchors", partial(follow, calls.agent.ca_anchors(), self._take_anchors)
        )

    async def connect(
        self, visitor: Visitor, callee: CalledService
    ) -> tuple[PushStream, DialRoute]:
        """Returns a connection whose handshake has ended. Raises `CommandError`."""
        key = visitor.person, visitor.identity
        caller = store_newest(self._callers, key, self._callers.get(key) or _Caller(), CALLERS_MAX)
        await self._load_certificates(caller, visitor)
        dialer = caller.dialers.get(callee) or MeshDialer(
            callee, CONNECT_TIMEOUT_S, self._agent, caller.certificates, visitor.person
        )
        return await store_newest(caller.dialers, callee, dialer, DIALERS_MAX).connect()

    async def _load_certificates(self, caller: _Caller, visitor: Visitor) -> None:
        """Asks the agent each time, because it replaces a leaf that the called proxies no longer accept."""
        call = calls.agent.leaf_certificate(visitor.identity, person=visitor.person)
        try:
            leaf = await self._agent.execute(call)
        except ApiError as error:
            if is_refusal(error):
                caller.loaded = None
            if caller.loaded is None:
                raise
            log.warning("cannot get a certificate, using the last one: %s", error)
            leaf = caller.loaded[0]
        roots, anchors = await self._trust()
        if caller.loaded != (leaf, roots, anchors):
            caller.certificates.take_anchors(anchors.certificates, anchors.branches)
            await caller.certificates.take_roots(roots)
            await caller.certificates.take_leaf(leaf)
            caller.loaded = leaf, roots, anchors

    async def _trust(self) -> tuple[CARootList, TrustAnchorBundle]:
        await wait_for_event(self._is_ready, REQUEST_S)
        if self._roots is None or self._anchors is None:
            raise CommandError("the agent has not delivered the roots of the mesh")
        return self._roots, self._anchors

    async def _take_roots(self, roots: CARootList) -> None:
        self._roots = roots
        if self._anchors is not None:
            self._is_ready.set()

    async def _take_anchors(self, anchors: TrustAnchorBundle) -> None:
        self._anchors = anchors
        self.open_calls.take_cutoffs(anchors)
        if self._roots is not None:
            self._is_ready.set()
