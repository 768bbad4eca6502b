"""`Entrance.Check` and `Entrance.Reach`: what the intentions allow a person at an SSH entrance.

Neither grants anything, because the called proxy enforces the intentions. The check exists because a proxy
refuses only by closing a connection that the entrance has already accepted. The list combines the decisions
of `domain/mesh/call` with the catalogs of the called datacenters, which it reads with the entrance's token.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import replace
from functools import cached_property
from itertools import zip_longest

from proconsul.domain.catalog.types import SIDECAR_SUFFIX, CheckServiceNode, NodeService, mesh_name
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    allowed_destinations,
    at_further_port,
    decide,
)
from proconsul.domain.mesh.call.arrival import arrive
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.reach import (
    REACHED_MAX,
    Presence,
    ReachedService,
    ReachList,
    ReachRequest,
    ReachVerdict,
    SiteService,
)
from proconsul.domain.options import DCSpecificRequest, ServiceSpecificRequest
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint, Method
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.runtime.scope import run_concurrently
from proconsul.server.acl.other_sites import RESPONSE_S, OtherSites
from proconsul.server.acl.visitors import require_visitor
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

LOOKUPS_MAX = 2 * REACHED_MAX
"""The most services that one list looks up. Some turn out not to be in the mesh."""
IN_FLIGHT_MAX = 32
LIST_S = 7.0
"""What is not known after this time is reported as unknown. An entrance waits for 10 s."""
_BEST_FIRST = (CallAccess.ALLOWED, CallAccess.DEPENDS, CallAccess.DENIED)


class _Permissions:
    """The decisions for the calls of one identity from one datacenter."""

    def __init__(self, caller: Caller, policy: Policy) -> None:
        self._caller = caller
        self._policy = policy
        self._spellings: dict[str, set[str]] = {}
        """The spellings of each destination that her intentions name, by its name in lower case."""
        for row in policy.intentions:
            if (name := row.destination_name) != ixn.WILDCARD:
                self._spellings.setdefault(go_lower(name), set()).add(name)

    @cached_property
    def likely_names(self) -> list[str]:
        """The destinations in her intentions that some datacenter may allow, in lower case."""
        rows = self._policy.intentions
        everywhere = replace(self._policy, intentions=[row for row in rows if not row.is_scoped])
        names = allowed_destinations(self._caller, (), everywhere)
        names += (row.destination_name for row in rows if row.is_scoped)
        return sorted(set(map(go_lower, names)) - {ixn.WILDCARD})

    def with_default(self, *, allows: bool) -> _Permissions:
        return _Permissions(self._caller, replace(self._policy, default_allows=allows))

    def of_spelling(self, service: str, datacenter: str) -> Decision:
        """Assumes a proxy that sees requests, which denies the least."""
        callee = CalledSide(service, datacenter, Enforcer.ENVOY_HTTP)
        return decide(self._caller, callee, self._policy)

    def of_name(self, service: str, datacenter: str) -> Decision:
        """Returns the best decision of all spellings, because any of them may be the registered one."""
        spellings = (service, *self._spellings.get(go_lower(service), ()))
        decisions = (self.of_spelling(name, datacenter) for name in spellings)
        return min(decisions, key=lambda decision: _BEST_FIRST.index(decision.access))

    def denies(self, target: SiteService) -> bool:
        return self.of_name(target.service, target.datacenter).access is CallAccess.DENIED


class _SiteQueries:
    """The queries to the datacenters for one request. They share a deadline."""

    def __init__(self, context: ServerContext, sites: OtherSites, timeout_s: float) -> None:
        self._context = context
        self._sites = sites
        self._deadline = asyncio.get_running_loop().time() + timeout_s
        self._slots = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._silent: set[str] = set()

    async def send[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT | None:
        """Returns None if the datacenter fails, has failed before, or is known to be away."""
        site = method.datacenter_of(request)
        with suppress(ProconsulError, TimeoutError):
            async with asyncio.timeout_at(self._deadline), self._slots:
                if site not in self._silent and not self._sites.absence(site):
                    async with asyncio.timeout(RESPONSE_S):
                        return await self._context.call(method, request)
        self._silent.add(site)
        return None


class _Listing:
    """Computes one list."""

    def __init__(
        self, context: ServerContext, sites: OtherSites, permissions: _Permissions, token: str
    ) -> None:
        self._sites = sites
        self._datacenters = sorted({context.datacenter, *sites.names()})
        self._permissions = permissions
        self._token = token
        self._queries = _SiteQueries(context, sites, LIST_S)

    async def compute(self, targets: Sequence[SiteService]) -> ReachList:
        """Lists those of the targets that are allowed and may exist, or all such services."""
        if targets:
            candidates = list(filter(self._may_be_reached, targets))
        else:
            by_site = await run_concurrently("names", map(self._allowed_in, self._datacenters))
            # The datacenters take turns, so that one with many names displaces no other.
            candidates = [row for rows in zip_longest(*by_site) for row in rows if row]
        looked_up = await run_concurrently("services", map(self._look_up, candidates[:LOOKUPS_MAX]))
        found = list(filter(None, looked_up))
        shown = sorted(found[:REACHED_MAX], key=lambda row: (row.datacenter, row.service))
        return ReachList(tuple(shown), len(candidates) > LOOKUPS_MAX or len(found) > REACHED_MAX)

    def _may_be_reached(self, target: SiteService) -> bool:
        return target.datacenter in self._datacenters and not self._permissions.denies(target)

    async def _allowed_in(self, site: str) -> list[SiteService]:
        """Returns the allowed names that a datacenter may have, beginning with those in her intentions."""
        permissions = self._permissions
        named = await self._allowed_among(permissions.likely_names, site)
        allows_others = not permissions.denies(SiteService(ixn.WILDCARD, site))
        if not (named or allows_others):
            return []
        request = DCSpecificRequest(datacenter=site, token=self._token, allow_stale=True)
        response = await self._queries.send(methods.CATALOG_LIST_SERVICES, request)
        present = _without_sidecars(response.services or ()) if response else self._remembered(site)
        if present is None:
            names = [*named, ixn.WILDCARD] if allows_others else named
        else:
            names = [name for name in named if name in present]
            if allows_others:
                names += await self._allowed_among(sorted(present.difference(named)), site)
        return [SiteService(name, site) for name in names]

    async def _allowed_among(self, names: Iterable[str], site: str) -> list[str]:
        """Stops once there are more than a list can look up."""
        allowed = []
        for name in names:
            await checkpoint()
            if not self._permissions.denies(SiteService(name, site)):
                allowed.append(name)
            if len(allowed) > LOOKUPS_MAX:
                break
        return allowed

    def _remembered(self, site: str) -> set[str] | None:
        """Returns the names that a datacenter has last reported, or None if they are not known."""
        listed = self._sites.service_lists().get(site)
        is_whole = listed and not listed.is_public
        return _without_sidecars(listed.lines.splitlines()) if listed and is_whole else None

    async def _look_up(self, target: SiteService) -> ReachedService | None:
        """Returns None for a service that is not in the mesh, or is denied under its registered spelling."""
        site = target.datacenter
        name = go_lower(target.service)
        decision = self._permissions.of_name(name, site)
        found = ReachedService(name, site, Presence.UNKNOWN)
        proxies = None if found.is_placeholder else await self._proxies_of(name, site)
        if proxies is not None:
            if not proxies:
                return None
            healthy = arrive(proxies, only_passing=False).healthy
            proxy = (healthy or proxies)[0].service
            if spelled := mesh_name(proxy):  # A terminating gateway has none.
                decision = self._permissions.of_spelling(spelled, site)
            found = replace(found, presence=Presence.UP if healthy else Presence.DOWN)
            found = _with_ports(found, proxy, decision)
        if decision.access is CallAccess.DENIED:
            return None
        return replace(found, only_some_requests=decision.access is CallAccess.DEPENDS)

    async def _proxies_of(self, name: str, site: str) -> Sequence[CheckServiceNode] | None:
        """Returns None if the datacenter does not respond."""
        request = ServiceSpecificRequest(
            datacenter=site,
            token=self._token,
            allow_stale=True,
            service_name=name,
            connect=True,
            merge_central_config=True,
        )
        response = await self._queries.send(methods.HEALTH_SERVICE_NODES, request)
        return None if response is None else response.nodes or ()


def _without_sidecars(names: Iterable[str]) -> set[str]:
    """Returns the names in lower case. That of a sidecar becomes that of its service."""
    return {go_lower(name).removesuffix(SIDECAR_SUFFIX) for name in names}


def _with_ports(found: ReachedService, proxy: NodeService, decision: Decision) -> ReachedService:
    """Adds the ports behind a proxy that she may use. A terminating gateway tells none."""
    port = proxy.port if proxy.connect.native else proxy.proxy.local_service_port
    if not 0 < port < 1 << 16:
        return found
    device = ExternalTarget.from_config(proxy.proxy.config, port)
    if not (device and device.checks_port):
        return replace(found, ports=(port,))
    if device.is_udp_only:
        return replace(found, checks_port=True)
    has_authorizer = bool(inbound_guards(proxy.proxy.envoy_extensions))
    has_all = at_further_port(decision, has_authorizer=has_authorizer).is_allowed
    return replace(found, ports=device.ports.tcp if has_all else (port,), checks_port=True)


class _Reach:
    def __init__(self, context: ServerContext, sites: OtherSites) -> None:
        self._context = context
        self._sites = sites

    async def list_all(self, request: ReachRequest, _call: Call) -> ReachList:
        permissions = await self._permissions(request)
        listing = _Listing(self._context, self._sites, permissions, request.token)
        return await listing.compute(request.targets)

    async def check(self, request: ReachRequest, _call: Call) -> ReachVerdict:
        """Denies only if the primary's leader agrees, because our copy may lack a new intention.

        If the primary is silent, our copy decides, as it does for the keys of people.
        """
        context = self._context
        permissions = await self._permissions(request)
        queries = _SiteQueries(context, self._sites, RESPONSE_S)
        if not all(map(permissions.denies, request.targets)):
            return ReachVerdict(denied=False)
        permissive = permissions.with_default(allows=True)
        for target in request.targets:
            if not (
                permissive.denies(target) or await _denies_by_default(queries, request, target)
            ):
                return ReachVerdict(denied=False)
        identity = context.config.identity
        if request.is_final or (identity.is_primary and context.is_leader):
            return ReachVerdict(denied=True)
        final = replace(
            request, datacenter=identity.primary_datacenter, allow_stale=False, is_final=True
        )
        return await queries.send(methods.ENTRANCE_CHECK, final) or ReachVerdict(denied=True)

    async def _permissions(self, request: ReachRequest) -> _Permissions:
        """Raises `PermissionDeniedError` unless an entrance asks about a person who may enter."""
        context = self._context
        entrance, access = require_visitor(context, request.token, request.person)
        source = m.IntentionMatchEntry(ixn.DEFAULT_NAMESPACE, access.identity)
        matching = await run_steps(context.store.intentions.matching(ixn.MATCH_SOURCE, source))
        policy = Policy(
            intentions=context.groups.covered(matching.value),
            default_allows=context.config.acl.allows_calls_by_default,
            branches=context.membership.roles.branches,
            removed_datacenters=context.membership.roles.removed,
            personal_identities=context.store.metadata.personal_identities().value,
            jwt_providers=None,
        )
        return _Permissions(Caller(access.identity, entrance.datacenter, peer=""), policy)


async def _denies_by_default(
    queries: _SiteQueries, request: ReachRequest, target: SiteService
) -> bool:
    """Returns True if the called datacenter says that it denies callers that no intention names.

    Its default policy may differ from ours. That matters only if the identity is not a personal one.
    """
    namespace = ixn.DEFAULT_NAMESPACE
    check = m.IntentionQueryCheck(
        namespace, ixn.WILDCARD, namespace, target.service, ixn.SOURCE_CONSUL
    )
    query = m.IntentionQueryRequest(
        datacenter=target.datacenter, token=request.token, allow_stale=True, check=check
    )
    response = await queries.send(methods.INTENTION_CHECK, query)
    return response is not None and not response.allowed


def reach(context: ServerContext, sites: OtherSites) -> Subsystem:
    """The endpoints that tell an entrance what a person may reach."""
    endpoints = _Reach(context, sites)
    return Subsystem(
        [
            Endpoint(methods.ENTRANCE_CHECK, Cost.ROWS, endpoints.check),
            Endpoint(methods.ENTRANCE_REACH, Cost.ROWS, endpoints.list_all),
        ]
    )
