"""Plans `services publish` and `services unpublish`. A refusal comes before the first write.

Each prefix of a plan is safe, and a repeated command plans what remains.

An entry belongs to the command while it has the command's mark, and the command could have generated it. So
an operator's edit protects it. A plan is checked with the gateway's own rules. It needs `-force` if it makes
a route fail, opens a path that has a JWT, or lists a further service behind a backend.

An interrupted `unpublish` needs `-host` when it is repeated. All edges serve all web sites.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field

from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.edge.binding import backends_of, gateways_of
from proconsul.domain.mesh.edge.open_paths import JWT, RATE_LIMIT
from proconsul.publishing import certificates, listeners, routes
from proconsul.publishing.backends import (
    SiteBackend,
    advise_absent,
    choose_backend,
    plan_alias_removal,
    plan_backends,
    with_services_behind,
)
from proconsul.publishing.certificates import AcmeOptions, SiteCertificate
from proconsul.publishing.changes import (
    ALL_PATHS,
    DefaultDenial,
    IntentionChange,
    PlannedWrite,
    StoredEntries,
    delete,
    foreign_entry,
    put,
)
from proconsul.publishing.inheritance import narrower_routes, with_protection
from proconsul.publishing.intentions import (
    lacks_default,
    may_rely_on_default,
    plan_intentions,
    plan_narrowing,
)
from proconsul.publishing.placement import Placement
from proconsul.publishing.routes import RouteOptions, SiteRoute
from proconsul.util.command_errors import CommandError


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishRequest:
    service: str
    hosts: Sequence[str]
    path: str = "/"
    datacenter: str | None = None
    """None keeps the choice of an existing route, and "" chooses again."""
    protocol: str = ""
    may_replace: bool = False
    options: RouteOptions = field(default_factory=RouteOptions)
    files: SiteCertificate | None = field(default=None, repr=False)
    acme: AcmeOptions = field(default_factory=AcmeOptions)


@dataclass(slots=True, repr=False)
class PublishPlan:
    """The writes in three stages. Each needs the one before it to have taken effect."""

    backend: list[PlannedWrite] = field(default_factory=list)
    gateway: list[PlannedWrite] = field(default_factory=list)
    orders: list[PlannedWrite] = field(default_factory=list)
    routes: list[SiteRoute] = field(default_factory=list)
    certificates: list[SiteCertificate] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """Effects that the operator has not named."""

    @property
    def writes(self) -> list[PlannedWrite]:
        return [*self.backend, *self.gateway, *self.orders]


def plan_publication(
    request: PublishRequest,
    placement: Placement,
    stored: StoredEntries,
    ask_consent: Callable[[str], None],
) -> PublishPlan:
    """Returns the plan. Raises `CommandError`, also through `ask_consent`, which takes a CA's directory."""
    plan = PublishPlan()
    backends = set()
    routes.edge_routes(stored)  # The copies from `after` then share this read.
    for host in request.hosts:
        route = SiteRoute(host, request.path)
        entry = stored.get(kinds.HTTPRouteConfigEntry, route.name)
        present = SiteRoute.of(entry) if entry else route
        if present is None or present.path != route.path:
            assert entry is not None
            backend = _backend_of_edited(entry, request, stored)
            plan.gateway += routes.plan_policy(route.name, request.options, stored)
        else:
            if request.options.timeout_ms is not None:
                present = present._replace(timeout_ms=request.options.timeout_ms)
            backend = _backend(present, request, placement, stored)
            route = present._replace(backend=backend.name)
            route = with_services_behind(route, stored, backend.service)
            route, options = with_protection(route, request.options, stored.after(plan.gateway))
            _add_route(plan, route, options, stored)
            if others := sorted(route.listed - present.listed - {backend.name, backend.service}):
                plan.notes.append(
                    f"Visitors of {route.url} also reach {', '.join(others)}, by the routing of"
                    f" {backend.service}"
                )
        _protect_narrower(plan, route, stored)
        plan.routes.append(route)
        backends.add(backend)
    plan.backend += plan_backends(backends, request.protocol, placement.protocol, stored)
    intentions = list(plan_intentions(request.service, stored.after(plan.writes)))
    if placement.has_native_instances:
        _require_whole(request.service, intentions)
    plan.backend += intentions
    if lacks_default(stored) and not may_rely_on_default(stored):
        plan.backend.append(DefaultDenial())
    _add_certificates(plan, request, stored, ask_consent)
    return plan


def _require_whole(service: str, intentions: Iterable[IntentionChange]) -> None:
    """A native service authorizes connections, so an intention with paths would deny all of them."""
    if any(row.service == service and row.paths != (ALL_PATHS,) for row in intentions):
        raise CommandError(
            f"{service} has native instances, which cannot limit the edge to a -path: give them sidecars,"
            f" or admit all paths with `proconsul intention create -replace {EDGE_SERVICE} {service}`"
        )


def _add_route(
    plan: PublishPlan, route: SiteRoute, options: RouteOptions, stored: StoredEntries
) -> None:
    # The policy comes first, so that the route never runs without its limit.
    writes = [*routes.plan_policy(route.name, options, stored), *routes.plan_route(route, stored)]
    plan.gateway += writes
    for flag, origin in ((JWT, route.jwt_origin), (RATE_LIMIT, route.limit_origin)):
        if writes and origin == routes.INHERITED:
            plan.notes.append(
                f"{route.url} inherits -{flag} from a wider path. To remove it, publish this path"
                f" with -{flag} none"
            )


def _protect_narrower(plan: PublishPlan, wider: SiteRoute, stored: StoredEntries) -> None:
    for present in narrower_routes(wider, stored):
        route, options = with_protection(present, RouteOptions(), stored.after(plan.gateway))
        if route != present or options.rate_limit:
            _add_route(plan, route, options, stored)


def _backend(
    present: SiteRoute, request: PublishRequest, placement: Placement, stored: StoredEntries
) -> SiteBackend:
    if present.backend:
        former = SiteBackend.named(present.backend, stored)
        has_datacenter = request.datacenter in (None, former.datacenter or None)
        if former.service == request.service and has_datacenter:
            return former
        if former.service != request.service and not request.may_replace:
            raise CommandError(
                f"{present.url} leads to {former.service}: give {request.service} its own -path, or add"
                " -replace"
            )
    if request.datacenter:
        if not placement.homes and request.datacenter not in placement.silent:
            raise CommandError(
                f"{request.datacenter} has no {request.service} in the mesh: {advise_absent(request.service)}"
            )
        return SiteBackend(request.service, request.datacenter)
    return choose_backend(request.service, placement, stored)


def _backend_of_edited(
    entry: kinds.HTTPRouteConfigEntry, request: PublishRequest, stored: StoredEntries
) -> SiteBackend:
    """An operator's route stays. The command may still renew its certificate."""
    keeps_route = request.options.jwt_providers is None and request.options.timeout_ms is None
    if keeps_route and routes.has_path(entry, request.path):
        for backend in _backends(entry, stored):
            has_datacenter = request.datacenter in (None, backend.datacenter)
            if backend.service == request.service and has_datacenter:
                return backend
    raise foreign_entry(entry, "change it with `proconsul config write`, or delete it")


def _backends(entry: kinds.HTTPRouteConfigEntry, stored: StoredEntries) -> list[SiteBackend]:
    route = SiteRoute.of(entry)
    names = [route.backend] if route else sorted(backends_of(entry))
    return [SiteBackend.named(name, stored) for name in names]


def _add_certificates(
    plan: PublishPlan,
    request: PublishRequest,
    stored: StoredEntries,
    ask_consent: Callable[[str], None],
) -> None:
    gateway = listeners.edge_gateway(stored)
    listeners.check_listener(gateway, request.hosts)
    chosen = {}
    for host in request.hosts:
        found = request.files or certificates.choose_certificate(
            host, request.acme, stored, ask_consent
        )
        chosen[found.reference] = found
    plan.certificates += chosen.values()
    stage = plan.backend if request.files else plan.orders
    for certificate in plan.certificates:
        stage += certificates.plan_certificate(certificate, stored)
    references = list(dict.fromkeys([*listeners.references_of(gateway), *chosen]))
    plan.gateway[:0] = put(stored, listeners.with_certificates(gateway, references))


def plan_succession(plan: PublishPlan, stored: StoredEntries) -> list[PlannedWrite]:
    """Plans to delete the certificates that those of a plan replace, once these are issued."""
    hosts = [route.host for route in plan.routes]
    needed = {*hosts, *_hostnames(routes.edge_routes(stored))}
    return [
        *certificates.plan_retirement(hosts, stored, needed=needed, successors=plan.certificates)
    ]


def _hostnames(entries: Iterable[kinds.HTTPRouteConfigEntry]) -> set[str]:
    return {name.lower() for entry in entries for name in entry.hostnames or ["*"]}


def plan_withdrawal(
    service: str, hosts: Collection[str], path: str, stored: StoredEntries
) -> tuple[list[PlannedWrite], list[str]]:
    """Returns the writes of `unpublish`, and the names of the operators' routes that keep it public.

    No `hosts`, or no `path`, select all of the service's.
    """
    writes: list[PlannedWrite] = []
    foreign = []
    ended = {}
    # A route with a JWT goes last, or an open one would take its requests meanwhile.
    for entry in sorted(routes.edge_routes(stored), key=lambda row: bool(row.jwt_providers())):
        has_service = any(backend.service == service for backend in _backends(entry, stored))
        has_host = not hosts or _hostnames([entry]).intersection(("*", *hosts))
        if not (has_service and has_host and (not path or routes.has_path(entry, path))):
            continue
        if route := SiteRoute.of(entry):
            ended[entry.name] = route.host
            writes += [delete(entry), *routes.plan_policy_removal(entry.name, stored)]
        else:
            foreign.append(entry.name)
    left = [entry for entry in stored.all(kinds.HTTPRouteConfigEntry) if entry.name not in ended]
    remaining: list[kinds.HTTPRouteConfigEntry | kinds.TCPRouteConfigEntry] = [
        *left,
        *stored.all(kinds.TCPRouteConfigEntry),
    ]
    writes += plan_narrowing(service, stored.after(writes))
    in_routes = {name for entry in remaining for name in backends_of(entry)}
    writes += plan_alias_removal(service, stored, in_routes=in_routes)
    needed = _hostnames(entry for entry in left if EDGE_SERVICE in gateways_of(entry))
    writes += certificates.plan_retirement({*hosts, *ended.values()}, stored, needed=needed)
    return writes, foreign
