"""Plans the edge's intentions, which admit only the paths that were published (docs/design/calls.md).

The owner of a published service writes its discovery chain, and can lead it to any other service. So a
chain widens an intention only while its own service is being published.

The intention names no hosts. A branch gets no condition on a header's value, and a whole web site would need
permissions, which only Envoy enforces.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from proconsul.client.models import Intention
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.edge.binding import (
    RouteEntry,
    backends_of,
    gateways_of,
    with_served_weights,
)
from proconsul.domain.mesh.edge.paths import PathSet, normalize_path, path_sets
from proconsul.domain.mesh.edge.published import is_published
from proconsul.publishing.backends import SiteBackend, targets_of
from proconsul.publishing.changes import ALL_PATHS, IntentionChange, StoredEntries, admitted_paths
from proconsul.publishing.routes import edge_routes
from proconsul.util.command_errors import CommandError
from proconsul.util.gocase import go_lower


class _Demand(NamedTuple):
    """Paths that the routes of a published service send to some target of its chain."""

    service: str
    paths: PathSet


def plan_intentions(service: str, planned: StoredEntries) -> Iterator[IntentionChange]:
    """Plans the intentions for the routes of a service, which `planned` has. Raises `CommandError`."""
    demands = _demands(planned)
    for target in sorted(targets_of(service, planned)):
        if (present := _changeable_paths(target, planned)) is None:
            continue
        own = [row.paths for row in demands[target] if row.service == service]
        others = [row for row in demands[target] if row.service != service]
        wanted = _simplify([*own, *_still_needed(present, others)])
        is_wider = not all(_is_covered(paths, present) for paths in own)
        if wanted and wanted != present:
            is_borrowed = bool(present and others) and is_wider and target != service
            yield IntentionChange(target, wanted, present, service if is_borrowed else "")


def plan_narrowing(service: str, planned: StoredEntries) -> Iterator[IntentionChange]:
    """Plans to remove the paths that no route of `planned` needs from a service's unedited intentions."""
    demands = _demands(planned)
    targets = {service, *targets_of(service, planned)}
    for row in planned.intentions:
        target = row.destination_name
        if target in targets and (present := admitted_paths(row)):
            wanted = _simplify(_still_needed(present, demands[target]))
            if wanted != present:
                yield IntentionChange(target, wanted, present)


def lacks_default(stored: StoredEntries) -> bool:
    """Returns True if the edge may call unpublished services, and no intention says so by its name."""
    has_own = any(
        (row.source_name, row.destination_name) == (EDGE_SERVICE, kinds.WILDCARD)
        for row in stored.intentions
        if _is_ordinary(row)
    )
    return not has_own and stored.lets_edge_call_all()


def may_rely_on_default(stored: StoredEntries) -> bool:
    """Returns True if the edge has routes or extensions, which may call services without an intention."""
    defaults = (
        stored.get(kinds.ServiceConfigEntry, EDGE_SERVICE),
        *stored.all(kinds.ProxyConfigEntry),
    )
    return any(_sent_paths(stored)) or any(row and row.envoy_extensions for row in defaults)


def _is_ordinary(intention: Intention) -> bool:
    """The command plans only intentions that name no peer and no site. The others outrank those."""
    return not (intention.source_peer or intention.source_datacenter or scope_of(intention))


def _still_needed(present: Sequence[PathSet], demands: Iterable[_Demand]) -> list[PathSet]:
    """Returns the paths of the demands that are admitted as a whole. Nobody has agreed to the others."""
    return [row.paths for row in demands if _is_covered(row.paths, present)]


def _changeable_paths(service: str, stored: StoredEntries) -> tuple[PathSet, ...] | None:
    """Returns the paths that the command has admitted, or None if an operator's intention applies."""
    by_source = {
        row.source_name: row
        for row in stored.intentions
        if row.destination_name == service and _is_ordinary(row)
    }
    if exact := by_source.get(EDGE_SERVICE):
        if exact.action == "deny" and not exact.permissions:
            raise CommandError(
                f"An intention denies the edge's calls to {service}: run `proconsul intention delete"
                f" {EDGE_SERVICE} {service}` if the internet may reach it"
            )
        return admitted_paths(exact)
    # An intention for the edge would exempt the internet from the rules for all callers.
    has_rules = any(
        (row.source_name, row.destination_name) == (kinds.WILDCARD, service) and row.permissions
        for row in stored.intentions
        if not (row.source_peer or row.source_datacenter)
    )
    return None if has_rules else ()


def _demands(stored: StoredEntries) -> defaultdict[str, list[_Demand]]:
    """Returns the paths that may reach each service."""
    demands: defaultdict[str, list[_Demand]] = defaultdict(list)
    for route, backend, sent in _sent_paths(stored):
        service = SiteBackend.named(backend, stored).service
        arriving = [sent, *_rewritten(sent, stored.chain.router(backend))]
        listed = set(map(go_lower, backends_of(route)))
        for target in targets_of(backend, stored):
            if go_lower(target) in listed or not is_published(route):
                demands[target] += (_Demand(service, paths) for paths in arriving)
    return demands


def _sent_paths(stored: StoredEntries) -> Iterator[tuple[RouteEntry, str, PathSet]]:
    """Yields all routes of the edge, with each backend and the paths after the route's own rewrite."""
    for tcp_route in stored.all(kinds.TCPRouteConfigEntry):
        if EDGE_SERVICE in gateways_of(tcp_route):
            yield from ((tcp_route, name, ALL_PATHS) for name in backends_of(tcp_route))
    served = map(with_served_weights, edge_routes(stored))
    rules = ((entry, rule) for entry in served for rule in entry.rules or ())
    for entry, rule in rules:
        for backend in (row for row in rule.services or () if row.weight):
            rewrite = backend.filters.url_rewrite or rule.filters.url_rewrite
            for match in rule.matches or [HTTPMatch()]:
                for paths in path_sets(normalize_path(match.path), rewrite.path if rewrite else ""):
                    sent = PathSet(paths.kind, paths.rewrite or paths.value)
                    yield entry, backend.name, ALL_PATHS if paths.kind == "regex" else sent


def _rewritten(sent: PathSet, router: kinds.ServiceRouterConfigEntry | None) -> Iterator[PathSet]:
    """Yields what the `PrefixRewrite`s of a router can make of the paths."""
    for route in (router and router.routes) or ():
        http = route.match.http if route.match else None
        if http and route.destination and (rewrite := route.destination.prefix_rewrite):
            matched = PathSet(
                "exact" if http.path_exact else "prefix",
                http.path_exact or http.path_prefix,
                rewrite,
                ignores_case=bool(http.case_insensitive),
            )
            for paths in _intersect([sent], [matched]):
                yield PathSet(paths.kind, matched.apply(paths.value))


def _is_covered(paths: PathSet, others: Iterable[PathSet]) -> bool:
    return any(
        other.kind in ("prefix", paths.kind) and other.contains(paths.value) for other in others
    )


def _intersect(first: Sequence[PathSet], second: Sequence[PathSet]) -> list[PathSet]:
    return [
        *(paths for paths in first if _is_covered(paths, second)),
        *(paths for paths in second if _is_covered(paths, first)),
    ]


def _simplify(sets: Collection[PathSet]) -> tuple[PathSet, ...]:
    """Returns the sets that no other one covers, in a fixed order."""
    unique = set(sets)
    widest = (paths for paths in unique if not _is_covered(paths, unique - {paths}))
    return tuple(sorted(widest, key=lambda paths: paths.value))
