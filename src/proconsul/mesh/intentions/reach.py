"""`Entrance.Check` and `Entrance.Reach`: what the intentions allow a person at an SSH entrance.

Neither grants anything, because the called proxy enforces the intentions. The check exists because a proxy
refuses only by closing a connection that the entrance has already accepted. The list combines the decisions
of `domain/mesh/call` with the catalogs of the called datacenters, which it reads with the entrance's token.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from copy import replace
from itertools import zip_longest

from proconsul.domain.catalog.types import SIDECAR_SUFFIX, CheckServiceNode, mesh_name
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Enforcer,
    Policy,
    decide,
)
from proconsul.domain.mesh.call.arrival import arrive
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
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint, Method
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.runtime.scope import run_concurrently
from proconsul.server.acl.visitors import require_visitor
from proconsul.server.acl.other_sites import RESPONSE_S, OtherSites
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

LOOKUPS_MAX = 2 * REACHED_MAX
"""The most services that one list looks up. Some turn out not to be in the mesh."""
IN_FLIGHT_MAX = 32
LIST_S = 7.0
"""What is not known after this time is reported as unknown. An entrance waits for 10 s."""


class _Permissions:
    """The decisions for the calls of one identity from one datacenter."""

    def __init__(self, caller: Caller, policy: Policy) -> None:
        self._caller = caller
        self._policy = policy
        self.named: dict[str, set[str]] = {}
        """The spellings of each destination that her intentions name, by its name in lower case."""
        for row in policy.intentions:
            if (name := row.destination_name) != ixn.WILDCARD:
                self.named.setdefault(go_lower(name), set()).add(name)

    def with_default(self, *, allows: bool) -> _Permissions:
        return _Permissions(self._caller, replace(self._policy, default_allows=allows))

    def of_spelling(self, service: str, datacenter: str) -> CallAccess:
        """Assumes a proxy that sees requests, which denies the least."""
        callee = CalledSide(service, datacenter, Enforcer.ENVOY_HTTP)
        return decide(self._caller, callee, self._policy).access

    def of_name(self, service: str, datacenter: str) -> CallAccess:
        """Returns the best result of all spellings, because any of them may be the registered one."""
        spellings = (service, *self.named.get(go_lower(service), ()))
        results = {self.of_spelling(name, datacenter) for name in spellings}
        best_first = (CallAccess.ALLOWED, CallAccess.DEPENDS, CallAccess.DENIED)
        return next(access for access in best_first if access in results)

    def denies(self, target: SiteService) -> bool:
        return self.of_name(target.service, target.datacenter) is CallAccess.DENIED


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
        await checkpoint()
        named = [
            name for name in permissions.named if not permissions.denies(SiteService(name, site))
        ]
        allows_others = not permissions.denies(SiteService(ixn.WILDCARD, site))
        if not (named or allows_others):
            return []
        request = DCSpecificRequest(datacenter=site, token=self._token, allow_stale=True)
        response = await self._queries.send(methods.CATALOG_LIST_SERVICES, request)
        present = _without_sidecars(response.services or ()) if response else self._remembered(site)
        if present is None:
            names = [*sorted(named), ixn.WILDCARD] if allows_others else sorted(named)
        else:
            names = sorted(present.intersection(named))
            names += sorted(present - permissions.named.keys()) if allows_others else ()
        return [SiteService(name, site) for name in names[: LOOKUPS_MAX + 1]]

    def _remembered(self, site: str) -> set[str] | None:
        """Returns the names that a datacenter has last reported, or None if they are not known."""
        listed = self._sites.service_lists().get(site)
        is_whole = listed and not listed.is_public
        return _without_sidecars(listed.lines.splitlines()) if listed and is_whole else None

    async def _look_up(self, target: SiteService) -> ReachedService | None:
        """Returns None for a service that is not in the mesh, or is denied under its registered spelling."""
        site = target.datacenter
        name = go_lower(target.service)
        request = ServiceSpecificRequest(
            datacenter=site, token=self._token, allow_stale=True, service_name=name, connect=True
        )
        response = None
        if name != ixn.WILDCARD:
            response = await self._queries.send(methods.HEALTH_SERVICE_NODES, request)
        if response is None:
            access = self._permissions.of_name(name, site)
            found = ReachedService(name, site, Presence.UNKNOWN)
        elif proxies := response.nodes:
            # A terminating gateway does not tell the spelling.
            spelled = mesh_name(proxies[0].service)
            decided = self._permissions.of_spelling if spelled else self._permissions.of_name
            access = decided(spelled or name, site)
            presence = Presence.UP if arrive(proxies, only_passing=False).healthy else Presence.DOWN
            found = ReachedService(name, site, presence, tuple(sorted({*_ports_of(proxies[0])})))
        else:
            return None
        if access is CallAccess.DENIED:
            return None
        return replace(found, only_some_requests=access is CallAccess.DEPENDS)


def _without_sidecars(names: Iterable[str]) -> set[str]:
    """Returns the names in lower case. That of a sidecar becomes that of its service."""
    return {go_lower(name).removesuffix(SIDECAR_SUFFIX) for name in names}


def _ports_of(proxy: CheckServiceNode) -> Iterator[int]:
    """Yields the ports of the service behind a proxy. A terminating gateway tells none."""
    service = proxy.service
    if port := service.port if service.connect.native else service.proxy.local_service_port:
        yield port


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
