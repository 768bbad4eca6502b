"""Spreads the roles of the datacenters by RPC, and stores the membership record in Raft.

Clients and federations without mutual TLS cannot use `federation.membership`. They pull the
roles when a tag hints at news. No request carries them, so no client can announce an epoch.
"""

import asyncio
import hashlib
import logging
from contextlib import suppress
from copy import replace

from proconsul.cluster.client_view import SERVERS_TAG, client_view, digest_of
from proconsul.cluster.role_hints import FETCH_S, ROLES_TAG, RoleHints
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.errors import DomainError, NoLeaderError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import RECONCILED, RolesRequest, RolesResponse
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.federation.unrelated_branches import omissible, roles_without
from proconsul.federation.primary.authority import authorized_roles
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import complete_by
from proconsul.rpc.table import Call, Method
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.replication.fingerprint import federation_fingerprint
from proconsul.server.routes import ServerRoutes
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

RECHECK_S = 60.0


class RoleExchange:
    """One server's part. Give the member events of both pools to `hints`."""

    def __init__(
        self, context: ServerContext, network: ServerNetwork, routes: ServerRoutes
    ) -> None:
        self._context = context
        self._network = network
        self._routes = routes
        self._identity = context.config.identity
        self._membership = context.membership
        self.hints = RoleHints(self.fetch)

    async def call[RequestT, ResponseT](
        self, to: Destination, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """Calls one particular server. Raises `ProconsulError`, or `TimeoutError` after `FETCH_S`."""
        if (to.datacenter, to.node) == (self._identity.datacenter, self._identity.node_name):
            return await self._context.call(method, request)
        deadline = asyncio.get_running_loop().time() + FETCH_S
        body = await complete_by(
            deadline, self._routes.send(to, method.name, encode(request), deadline)
        )
        return await decode_response(method, body)

    async def respond(self, request: RolesRequest, call: Call) -> RolesResponse:
        """`Federation.Roles`. Like the list of datacenters, it needs no token."""
        for server in self._routes.servers(request.source_datacenter):
            if server.node == request.source_node and not call.branch:
                await self.fetch(server)
        response = self.describe()
        if not call.branch:
            return response
        # The membership exchange brings it the other branches that it needs.
        others = omissible(response.roles) - {call.branch}
        return replace(response, roles=roles_without(response.roles, others))

    def describe(self) -> RolesResponse:
        """Returns this server's roles, and what identifies its federation."""
        roles = self._membership.refresh().roles
        own = federation_fingerprint(self._context.store)
        return RolesResponse(
            self._identity.primary_datacenter, roles, own.cluster_id, own.acls_created_ns
        )

    async def fetch(self, server: Destination, digest: str = "") -> None:
        """Merges a server's roles, unless `digest` is that of ours. Raises as `call` does."""
        if digest != self._digest():
            theirs = await self.call(server, methods.FEDERATION_ROLES, RolesRequest())
            self.accept(server.datacenter, theirs)

    def accept(self, datacenter: str, theirs: RolesResponse) -> bool:
        """Merges the roles of an authenticated server. Returns False if its datacenter does not count.

        Raises `NoLeaderError` while this server cannot know which datacenters were removed.
        """
        record = self._membership.refresh()
        is_remote = datacenter != self._identity.datacenter
        if is_remote and not (record.machines or self._routes.heard_from_leader()):
            raise NoLeaderError
        fingerprint = federation_fingerprint(self._context.store)
        roles = authorized_roles(
            record, self._membership.policy, datacenter, theirs, fingerprint=fingerprint
        )
        if roles is None:
            return False
        # Each message of the membership exchange gets here, so known roles skip the merge.
        if roles not in (record.roles, Roles()):
            self._membership.learn_from(datacenter, Membership(roles))
        return True

    def _digest(self) -> str:
        text = f"{self._identity.primary_datacenter} {ROLES.encode(self._membership.roles)}"
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    async def advertise(self) -> None:
        """Keeps this server's tags current, until it is cancelled."""
        advertised = Roles()
        gossip = self._network.gossip
        while True:
            record = self._membership.current
            if self._context.config.agent_ca.enabled:
                digest = digest_of(client_view(record, self._identity.datacenter))
                if gossip.lan.local().tags.get(SERVERS_TAG) != digest:
                    await gossip.lan.update_tags({SERVERS_TAG: digest})
            if advertised == self._membership.roles:
                await self._membership.next_change(record)
                continue
            is_promotion = advertised.latest != self._membership.roles.latest
            advertised = self._membership.roles
            # Each new tag makes all servers verify this one, and the record reaches spokes anyway.
            wan = None if self._context.distant else gossip.wan
            for pool in filter(None, (gossip.lan, wan)):
                await pool.update_tags({ROLES_TAG: self._digest()})
            is_party = (
                self._identity.is_primary or self._identity.datacenter == advertised.latest.previous
            )
            if is_party and self._context.is_leader:
                # The membership exchange brings all other changes to branches.
                skipped = frozenset() if is_promotion else advertised.branches
                _ = self._context.spawn("roles-notification", self._notify_all(skipped))

    async def _notify_all(self, skipped: frozenset[str]) -> None:
        """Asks the servers outside `skipped` to fetch our roles. Gossip does the same, but takes seconds."""
        router = self._network.router
        request = RolesRequest(self._identity.datacenter, self._identity.node_name)

        async def notify(server: Destination) -> None:
            with suppress(ProconsulError, TimeoutError):
                await self.call(server, methods.FEDERATION_ROLES, request)

        names = (name for name in router.datacenters() if name not in skipped)
        servers = (server for name in names for server in router.servers(name))
        await run_concurrently(
            "notify", (notify(s.destination) for s in servers if s.has(Capability.ROLE_EXCHANGE))
        )

    async def store(self) -> None:
        """Commits what this leader has learned. Beside Consul, the roles stay in memory only."""
        context = self._context
        roles = self._membership.refresh().roles
        is_promoted = self._identity.is_primary and roles.history
        try:
            await context.membership.commit()
            if is_promoted:
                await context.update_record(RECONCILED, lambda _: roles.latest)
        except DomainError as error:
            log.error("failed to store the membership record: %s", error)

    async def store_forever(self) -> None:
        """Calls `store` after each change."""
        while True:
            before = self._membership.current
            await self.store()
            await self._membership.next_change(before, RECHECK_S)
