"""`Invitation.*`, `Enrolment.*` and two calls for `auto_config`, which Consul does not have."""

import asyncio
from copy import replace
from functools import partial

from proconsul.cluster.router import Router
from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment.auto_config import AutoConfigRequest, ClientSettings
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.enrolment.initial_config import InitialRequest, InitialResponse
from proconsul.domain.enrolment.machines import Site, SiteRequest
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.roles import Roles
from proconsul.domain.mesh.ca.types import CASignRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment import (
    failover,
    grants,
    invitations,
    issuer,
    tokens,
)
from proconsul.enrolment.admission import adds_branch, admitting_roles
from proconsul.enrolment.declarations.endpoint import DeclarationKeeper
from proconsul.enrolment.devices import assignment, naming, status, upkeep
from proconsul.enrolment.redemption import Redemption
from proconsul.enrolment.refusals import RefusedMachines
from proconsul.enrolment.sites import Sites
from proconsul.enrolment.token_recovery.claims import TokenClaims
from proconsul.net.tls_config import TlsContexts
from proconsul.pki.pins import pinned_roots, renewed_pin
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.server.acl.other_sites import OtherSites
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.sites.branch_obstacles import check_federation
from proconsul.server.sites.reachability_rules import check_reachability
from proconsul.server.subsystem import Subsystem
lazy from proconsul.enrolment.auto_config import AutoConfig


class _Endpoints:
    def __init__(
        self,
        context: ServerContext,
        gossip: ServerGossip,
        sites: Sites,
        tls: TlsContexts | None,
        lock: asyncio.Lock,
        others: OtherSites,
    ) -> None:
        self._others = others
        self.refused = RefusedMachines(context)
        self._context = context
        self._gossip = gossip
        self._sites = sites
        self._tls = tls
        self._lock = lock
        self._auto_config = None
        if rules := context.config.auto_config.rules:
            self._auto_config = AutoConfig(context, sites, rules)

    async def request_settings(self, request: AutoConfigRequest, _call: Call) -> ClientSettings:
        """Passes the request of a client without a certificate to the leader, never to another datacenter."""
        if request.datacenter != self._context.datacenter:
            raise DomainError(
                f"this server is in {self._context.datacenter}: correct the setting datacenter"
            )
        return await self._context.call(methods.AUTO_CONFIG_ENROL, request)

    async def initial_settings(self, request: InitialRequest, call: Call) -> InitialResponse:
        """Does the same for a client of Consul, which gets its certificate in the same response."""
        acl = self._context.config.acl
        if not acl.allows_calls_by_default and not (acl.enabled and acl.default_policy == "deny"):
            raise DomainError(
                "a client of Consul cannot receive default_intention_policy, and would allow all calls: "
                "run proconsul on it, or let ACLs deny by default"
            )
        datacenter = request.datacenter or self._context.datacenter
        signed = None
        ours = AutoConfigRequest(
            datacenter=datacenter,
            node=request.node,
            node_id="",
            jwt=request.jwt,
            earlier_token=request.earlier_token,
        )
        settings = await self.request_settings(ours, call)
        if request.csr:
            signing = CASignRequest(
                datacenter=datacenter, csr=request.csr, token=settings.agent_token
            )
            signed = await self._context.call(methods.AUTO_ENCRYPT_SIGN, signing)
        return InitialResponse(settings, signed)

    async def enrol_client(self, request: AutoConfigRequest, _call: Call) -> ClientSettings:
        if self._auto_config is None:
            raise DomainError(
                "Auto Config is disabled: set auto_config.authorization on all servers"
            )
        return await self._auto_config.enrol(request)

    async def roots(self, _request: Empty, _call: Call) -> str:
        """Returns this server's own trust bundle, which it has even before its datacenter has a leader.

        It adds the predecessors of renewed roots, because an invitation may pin only a predecessor.
        """
        if not (self._tls and self._context.config.agent_ca.enabled):
            return ""
        record = self._context.membership.current
        renewed = [renewed_pin(root.certificate) for root in record.trust.roots]
        retired = "".join(record.known_roots()) if any(renewed) else ""
        return "".join(
            (*self._tls.authority_pems, *pinned_roots(retired, [*filter(None, renewed)]))
        )

    async def site(self, request: SiteRequest, call: Call) -> Site:
        self._require_acl_write(call)
        return self._sites.local(request.node)

    async def create(self, request: inv.InviteRequest, call: Call) -> inv.InviteResponse:
        self._require_acl_write(call)
        call.authorizer.require("operator:write")
        request.validate()
        issuer.check_target(self._context, request.target)
        if adds_branch(self._context.membership.refresh().roles, request):
            found = await check_federation(
                self._context, self._gossip, request.target, request.token
            )
            if found.refusal:
                raise DomainError(found.refusal.reason)
        if request.services or request.replaces or request.device_networks:
            grants.check_servers(self._context)
        if request.device_networks:
            naming.check_branch(self._context, self._others, request.target)
        site = await self._sites.look_up(request.target)
        return await invitations.create(self._context, request, site, self._admitting(request))

    async def grant(self, request: GrantRequest, call: Call) -> list[str]:
        if request.networks:
            call.authorizer.require("acl:write")
            naming.check_branch(self._context, self._others, request.target)
        return await grants.change(self._context, request, call)

    def _admitting(self, request: inv.InviteRequest) -> Roles:
        """Returns the roles after an invitation. Raises `DomainError` if it cannot give them."""
        context = self._context
        now_s = context.unix_ns() // 10**9
        roles = admitting_roles(context.membership.refresh(), request, context.datacenter, now_s)
        if refusal := check_reachability(context, self._gossip, roles):
            raise DomainError(refusal.reason)
        return roles

    async def list_all(self, _request: DCSpecificRequest, call: Call) -> inv.InvitationList:
        """Never blocks, because a status also changes without a commit."""
        call.authorizer.require("acl:read")
        rows = self._context.store.metadata.all(invitations.INVITATIONS).value
        rows.sort(key=lambda row: row.expires_ns)
        summaries = (invitations.summarize(self._context, row) for row in rows)
        return inv.InvitationList(
            tuple(replace(row, refusal=self.refused.reason(row.id)) for row in summaries)
        )

    async def revoke(self, request: inv.RevokeInvitationRequest, call: Call) -> bool:
        call.authorizer.require("acl:write")
        async with self._lock:
            return await invitations.revoke(self._context, request.id)

    def _require_acl_write(self, call: Call) -> None:
        """Without ACLs, every client could invite a server."""
        if not self._context.config.acl.enabled:
            raise DomainError(
                "invitations need acl.enabled and agent_ca.enabled, which `proconsul setup` writes"
                " for a new federation"
            )
        call.authorizer.require("acl:write")


def enrolment(
    context: ServerContext,
    gossip: ServerGossip,
    router: Router,
    tls: TlsContexts | None,
    others: OtherSites,
) -> Subsystem:
    """Returns the subsystem."""
    lock = asyncio.Lock()
    sites = Sites(context, gossip, router)
    handlers = _Endpoints(context, gossip, sites, tls=tls, lock=lock, others=others)
    to_issuer = partial(issuer.to_issuer, context)
    to_named_issuer = partial(issuer.to_named_issuer, context)
    claims = TokenClaims(context, lock)
    routines = {
        "invitation-reaping": partial(invitations.reap_forever, context),
        "local-namesakes": partial(failover.keep_local_namesakes, context),
        "machine-tokens": partial(tokens.reconcile_forever, context),
    }
    of_primary = {
        "service-failover": partial(failover.keep_entries, context, lock),
        "device-removals": partial(upkeep.keep_rows, context),
    }
    return Subsystem(
        [
            Endpoint(
                methods.AUTO_CONFIG_ENROL, Cost.SIGNING, handlers.enrol_client, needs_token=False
            ),
            Endpoint(
                methods.AUTO_CONFIG_REQUEST,
                Cost.SIGNING,
                handlers.request_settings,
                needs_token=False,
            ),
            Endpoint(
                methods.AUTO_CONFIG_INITIAL,
                Cost.SIGNING,
                handlers.initial_settings,
                needs_token=False,
            ),
            Endpoint(methods.ENROLMENT_ROOTS, Cost.POINT, handlers.roots, needs_token=False),
            Endpoint(methods.ENROLMENT_SITE, Cost.ROWS, handlers.site),
            Endpoint(methods.INVITATION_CREATE, Cost.WRITE, handlers.create, to_issuer),
            Endpoint(methods.INVITATION_LIST, Cost.ROWS, handlers.list_all, to_named_issuer),
            Endpoint(
                methods.INVITATION_REDEEM,
                Cost.WRITE,
                Redemption(context, sites, lock, handlers.refused).redeem,
                partial(issuer.to_inviter, context),
                needs_token=False,
            ),
            Endpoint(methods.INVITATION_REVOKE, Cost.WRITE, handlers.revoke, to_named_issuer),
            Endpoint(
                methods.MACHINES_MISSING_TOKENS,
                Cost.POINT,
                claims.missing,
                claims.to_tokens,
                needs_token=False,
            ),
            Endpoint(
                methods.MACHINES_CLAIM_TOKENS,
                Cost.SIGNING,
                claims.claim,
                to_issuer,
                needs_token=False,
            ),
            Endpoint(methods.MACHINES_GRANT, Cost.WRITE, handlers.grant, to_issuer),
            Endpoint(
                methods.MACHINES_DECLARE,
                Cost.SIGNING,
                DeclarationKeeper(context).declare,
                needs_token=False,
            ),
            Endpoint(methods.MACHINES_DEVICES, Cost.ROWS, partial(assignment.follow, context)),
            Endpoint(
                methods.MACHINES_DEVICE_REPORT, Cost.EVERYBODY, partial(status.report, context)
            ),
            Endpoint(methods.MACHINES_RETURN_TOKENS, Cost.WRITE, claims.restore),
        ],
        prepare=partial(tokens.create_initial_tokens, context),
        leader_routines=routines if context.config.agent_ca.enabled else {},
        primary_routines=of_primary if context.config.agent_ca.enabled else {},
        findings=lambda: [*handlers.refused.findings(), *status.findings(context)],
    )
