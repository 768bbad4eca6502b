"""Accepts calls for the proxy's service: mutual TLS, then intentions.

Consul's proxy asks its agent about every connection. This one follows the intentions, so it can cut
connections that are no longer allowed, and keeps working while the agent restarts. It does not see requests,
so an intention with permissions denies, and so does an Envoy extension that has to check the calls.
"""

import asyncio
import logging
import uuid
from collections.abc import Mapping
from copy import replace
from typing import Any

from msgspec import convert

from proconsul.client import calls, models
from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.ca.anchors import person_tag
from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, SpiffeServiceId
from proconsul.domain.mesh.call.access import (
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    Reason,
    decide,
)
from proconsul.domain.mesh.config_entries.disconnects import disconnects_of
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.intentions.types import (
    WILDCARD,
    Intention,
    folded,
)
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.certificates import Certificates, service_of
from proconsul.mesh.builtin_proxy.config import Public
from proconsul.mesh.builtin_proxy.dialer import NO_UNACKED_LIMIT
from proconsul.mesh.builtin_proxy.relay import TcpRelay
from proconsul.net import tcp
from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tls import server_handshake
from proconsul.net.tls_errors import TlsEofError
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.proxy.inbound")

_BINARY_FIELDS = frozenset({"CreatedAt", "UpdatedAt", "Hash"})
"""These fields have another form in JSON than in the struct, and decide nothing."""


class InboundListener:
    """The calls to one service. All are denied until `ready` is set."""

    def __init__(
        self, service: str, agent: AgentApi, certificates: Certificates, metrics: Metrics
    ) -> None:
        self._service = service
        self._agent = agent
        self._certificates = certificates
        self._relay = TcpRelay(metrics, "inbound", (("dst", service),))
        self._policy = Policy(
            intentions=(),
            default_allows=False,
            branches=(),
            removed_datacenters=(),  # The anchors exclude their certificates.
            personal_identities=(),
            jwt_providers=None,
        )
        self._personal_tags: frozenset[str] | None = frozenset()
        """None while the anchors cannot be read."""
        self._sources: dict[asyncio.Task[Any], SpiffeServiceId] = {}
        self._disconnect_generation = 0
        self._cutoffs = 0
        self._is_guarded: dict[str, bool] = {}
        self._has_intentions = False
        self.defaults = {"proxy-defaults": "global", "service-defaults": service}
        """The names of the config entries that `take_defaults` needs, by kind."""
        self.ready = asyncio.Event()

    async def take_intentions(self, matches: Mapping[str, list[models.Intention]]) -> None:
        """Enforces the intentions that match the service, which are in the order of precedence."""
        rows = list(map(as_stored, matches.get(self._service, ())))
        policy = replace(self._policy, intentions=rows).for_service(self._service)
        stranger = self._decide(Caller(WILDCARD, "", peer=""), policy)
        is_open = stranger.reason is Reason.DEFAULT and await self._default_allows()
        # New anchors may have arrived meanwhile.
        self._policy = replace(self._policy, intentions=policy.intentions, default_allows=is_open)
        self._has_intentions = True
        self._enforce()

    def deny_all(self) -> None:
        """Admits nobody until the next `take_intentions`, because a denial could not reach us."""
        self._policy = replace(self._policy, intentions=(), default_allows=False)
        self._enforce()

    async def take_defaults(self, kind: str, entry: dict[str, Any] | None) -> None:
        """Denies all calls while this entry has a guard. A registration's copy may be absent or stale."""
        extensions = map(models.EnvoyExtension.from_raw, (entry or {}).get("EnvoyExtensions") or ())
        self._is_guarded[kind] = bool(inbound_guards(extensions))
        self._enforce()

    def _enforce(self) -> None:
        if self._has_intentions and self._is_guarded.keys() == self.defaults.keys():
            self.ready.set()
        for task, source in self._sources.items():
            if any(self._is_guarded.values()) or not self._allows(source):
                log.info(
                    "closing a connection that is no longer allowed: source=%s", source.service
                )
                task.cancel()

    async def take_mesh(self, entries: list[dict[str, Any]]) -> None:
        """Closes the connections that new requests of `intention disconnect` in the entry `mesh` name.

        Only the list of that kind has the requests.
        """
        requests = disconnects_of(next(iter(entries), {}).get("Meta"), self._service)
        new = [row for row in requests if row.generation > self._disconnect_generation]
        self._disconnect_generation = max((row.generation for row in requests), default=0)
        for task, source in self._sources.items():
            if any(row.closes(source.datacenter, source.service) for row in new):
                log.info("closing a connection on request: source=%s", source.service)
                task.cancel()

    def expect_anchors(self) -> None:
        """Admits only named callers until `take_anchors`, because any other could be a person."""
        self._personal_tags = None

    async def take_anchors(self, anchors: models.TrustAnchorBundle) -> None:
        """Trusts these anchors. After a removal or a revocation, all callers have to connect again."""
        self._certificates.take_anchors(anchors.certificates, anchors.branches)
        if anchors.cutoffs > self._cutoffs:
            for task in self._sources:
                task.cancel()
        self._cutoffs = anchors.cutoffs
        here = [self._certificates.datacenter] if anchors.in_branch else []
        self._policy = replace(self._policy, branches=(*here, *anchors.branches))
        self._personal_tags = frozenset(anchors.personal_identities)
        if self._has_intentions:
            self._enforce()

    async def serve(self, config: Public, stream: PushStream) -> None:
        """Serves one connection until it ends."""
        deadline = asyncio.get_running_loop().time() + config.handshake_timeout_s
        cutoffs = self._cutoffs
        try:
            caller = await server_handshake(stream, self._certificates.accepting, deadline=deadline)
            if self._cutoffs > cutoffs:
                raise StreamError("its handshake began before a revocation")
            source = service_of(caller.peer)
            if source.host.lower() not in self._certificates.trust_domains:
                raise StreamError(f"its certificate is of another trust domain: {source.uri}")
            await self._forward(config, caller, source)
        except TlsEofError:
            return  # TCP checks only connect
        except StreamError as error:
            log.warning("connection from %s failed: %s", stream.peer.address[0], error)

    async def _forward(self, config: Public, caller: PushStream, source: SpiffeServiceId) -> None:
        if any(self._is_guarded.values()):
            raise StreamError("an Envoy extension has to check it: use `connect envoy` instead")
        if not self._allows(source):
            sides = " ".join(map(command_word, (source.service, self._service)))
            raise StreamError(f"it is denied; see `intention check {sides}`")
        task = asyncio.current_task()
        assert task is not None
        self._sources[task] = source
        try:
            deadline = asyncio.get_running_loop().time() + config.connect_timeout_s
            callee = await tcp.connect(config.application, deadline, None, NO_UNACKED_LIMIT)
            await self._relay.run(caller, callee)
        finally:
            del self._sources[task]

    def _allows(self, source: SpiffeServiceId) -> bool:
        policy = self._policy
        name = folded(source.service)
        # The anchors are public, so they have only hashes of these names.
        if self._personal_tags is None or person_tag(name) in self._personal_tags:
            policy = replace(policy, personal_identities=(name,))
        return self._decide(Caller(source.service, source.datacenter, peer=""), policy).is_allowed

    def _decide(self, caller: Caller, policy: Policy) -> Decision:
        callee = CalledSide(self._service, self._certificates.datacenter, Enforcer.OTHER)
        return decide(caller, callee, policy)

    async def _default_allows(self) -> bool:
        """The token may not read the agent's default policy, so this asks about a made-up caller."""
        await self._certificates.ready.wait()
        caller = SpiffeServiceId(
            self._certificates.trust_domain, DEFAULT_NAMESPACE, "any", str(uuid.uuid4())
        )
        call = calls.agent.authorize(target=self._service, client_cert_uri=caller.uri)
        response = await self._agent.execute(call)
        if response.reason.startswith("Matched"):
            raise ProconsulError("an intention for all sources has just changed")
        return response.authorized


def as_stored(intention: models.Intention) -> Intention:
    """Returns an intention of the client as the servers represent it."""
    fields = intention.raw
    return convert({key: fields[key] for key in fields.keys() - _BINARY_FIELDS}, Intention)
