"""Summarises the services and calls of one datacenter for its report. There is no I/O here.

Whether a call fails may depend on other datacenters, so `outages` draws the conclusions.

The summary has a part for each service, and one for each upstream. A part remembers the lookups that it has
made in the facts, and is evaluated again only if the result of one may have changed:

    the change                      outdates
    a sidecar of `web` is added     `web`, the sidecar's own name, and the upstreams that lead to `web`
    `db` gets a resolver            `db`, and the upstreams whose chains reach `db`
    an intention for `db` changes   `db` while it is down, and the transparent sidecars of the source

The facts need only the rows for these lookups. If a part makes a further one, as after a new redirect, it
stays outdated, and the caller comes back with more facts.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Set
from copy import replace
from typing import NamedTuple

from proconsul.diagnostics.calls.failover import is_drained
from proconsul.diagnostics.calls.routes import CallRoute, Routes, Wanted, source_of
from proconsul.diagnostics.calls.site_facts import (
    DatacenterFacts,
    FactTopic,
    InstanceList,
    Inventory,
    Lookup,
)
from proconsul.diagnostics.calls.situation import Loss, Situation
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.site_report import CallPath, DownService, FailedPart, SiteReport
from proconsul.domain.enrolment.devices import refusal_id
from proconsul.domain.mesh.call.arrival import arrive
from proconsul.domain.mesh.config_entries.kinds import WILDCARD
from proconsul.mesh.envoy.external_target import device_of
from proconsul.util.gocase import go_lower

_ENTRANCES = catalog.API_GATEWAY, catalog.INGRESS_GATEWAY
"""Their callers are outside the mesh."""
_NOT_APPLICATIONS = catalog.CONNECT_PROXY, catalog.MESH_GATEWAY
_ANY_CALLERS = [catalog.CheckServiceNode()]
"""Where the calls of proxies go does not depend on which proxies make them."""

EVERYTHING_READ: Lookup = FactTopic.ALL_SERVICES, ""
"""A part with this lookup needs the whole facts, and any change outdates it."""

type _Part = str | Wanted
"""A service's name in lower case, or an upstream."""


class _Call(NamedTuple):
    """The calls of one service to an upstream. Of the callers in one `group`, the report names one."""

    wanted: Wanted
    group: tuple[str, ...]
    caller: str = ""


class SummaryBuilder:
    """Builds a report about services and calls. Call `evaluate` until nothing is `needed`."""

    def __init__(self, *, default_allows: bool) -> None:
        """`default_allows` is the default of intentions."""
        self._default_allows = default_allows
        self._is_new = True
        self._outdated: dict[_Part, set[Lookup]] = {}
        """The parts to evaluate, with the lookups that they will probably make."""
        self._lookups: dict[_Part, tuple[Lookup, ...]] = {}
        """The dependencies of each part, apart from a service's own name."""
        self._readers: dict[Lookup, set[_Part]] = {}
        """The inverse of `_lookups`, with all names in lower case."""
        self._down: dict[str, DownService] = {}
        self._weakened: dict[str, DownService] = {}
        self._serving: list[str] = []
        """It is sorted."""
        self._calls: dict[str, tuple[_Call, ...]] = {}
        self._callers: dict[Wanted, dict[str, list[_Call]]] = {}
        """The inverse of `_calls`."""
        self._paths: dict[Wanted, list[CallPath]] = {}
        """The paths that do not begin with a healthy local instance, without their callers."""
        self.report = SiteReport()
        self._is_assembled = False
        """True while no part has got another result since `report` was made."""

    def outdate(self, changed: Set[Lookup]) -> None:
        """Marks the parts that depend on these lookups, whose names are in lower case."""
        for lookup in (*changed, EVERYTHING_READ) if changed else ():
            for part in self._readers.get(lookup, ()):
                self._mark(part)
            if lookup[0] is FactTopic.SERVICE:
                self._mark(lookup[1])

    def _mark(self, part: _Part) -> None:
        if part not in self._outdated:
            name = part if isinstance(part, str) else go_lower(part.name)
            self._outdated[part] = {(FactTopic.SERVICE, name), *self._lookups.get(part, ())}

    def needed(self) -> set[Lookup]:
        """Returns the lookups for which the next facts need rows. It is empty if `report` is up to date."""
        return {EVERYTHING_READ} if self._is_new else set().union(*self._outdated.values())

    def evaluate(self, facts: DatacenterFacts, filled: Set[Lookup]) -> None:
        """Updates the outdated parts. `filled` are the lookups for which `facts` has all rows."""
        evaluation = _Evaluation(facts, filled, default_allows=self._default_allows)
        if self._is_new:
            self._is_new = False
            self.outdate({(FactTopic.SERVICE, name) for name in (*facts.services, *facts.proxies)})
        for name in [part for part in self._outdated if isinstance(part, str)]:
            service = evaluation.service(name)
            if self._accept(name, evaluation) and service != self._service(name):
                self._set_service(name, service)
                self._is_assembled = False
        for wanted in [part for part in self._outdated if isinstance(part, Wanted)]:
            paths = evaluation.paths(wanted)
            if self._accept(wanted, evaluation) and paths != self._paths.get(wanted, []):
                _put(self._paths, wanted, paths)
                self._is_assembled = False
        if not (self._outdated or self._is_assembled):
            self.report = self._assemble()
            self._is_assembled = True

    def _accept(self, part: _Part, evaluation: _Evaluation) -> bool:
        """Returns True if the facts had all rows for the part that was just evaluated."""
        if not evaluation.was_complete():
            self._outdated[part] |= evaluation.facts.lookups
            return False
        del self._outdated[part]
        self._set_lookups(part, tuple(evaluation.dependencies() - {(FactTopic.SERVICE, part)}))
        return True

    def _set_lookups(self, part: _Part, lookups: tuple[Lookup, ...]) -> None:
        for key in _in_lower_case(self._lookups.get(part, ())):
            self._readers[key].remove(part)
            _put(self._readers, key, self._readers[key])
        for key in _in_lower_case(lookups):
            self._readers.setdefault(key, set()).add(part)
        _put(self._lookups, part, lookups)

    def _service(self, name: str) -> _Service:
        """Returns the last result for a service."""
        place = bisect_left(self._serving, name)
        is_serving = self._serving[place : place + 1] == [name]
        calls = self._calls.get(name, ())
        return _Service(self._down.get(name), self._weakened.get(name), is_serving, calls)

    def _set_service(self, name: str, service: _Service) -> None:
        _put(self._down, name, service.down)
        _put(self._weakened, name, service.weakened)
        place = bisect_left(self._serving, name)
        was_serving = self._service(name).is_serving
        self._serving[place : place + was_serving] = [name] if service.is_serving else []
        earlier = {call.wanted for call in self._calls.get(name, ())}
        for wanted in earlier:
            del self._callers[wanted][name]
        for call in service.calls:
            if call.wanted not in self._callers:
                self._mark(call.wanted)
            self._callers.setdefault(call.wanted, {}).setdefault(name, []).append(call)
        _put(self._calls, name, service.calls)
        for wanted in earlier:
            if not self._callers[wanted]:
                for table in (self._callers, self._paths, self._outdated):
                    table.pop(wanted, None)
                self._set_lookups(wanted, ())

    def _assemble(self) -> SiteReport:
        paths = {
            replace(path, caller=caller)
            for wanted, rows in self._paths.items()
            for caller in _named_callers(self._callers[wanted].values())
            for path in rows
        }
        return SiteReport(
            down=tuple(self._down[name] for name in sorted(self._down)),
            weakened=tuple(sorted(self._weakened.values(), key=lambda row: row.name)),
            paths=tuple(
                sorted(paths, key=lambda p: (p.service, p.caller, p.targets, p.has_fallback))
            ),
            serving=tuple(self._serving),
        )


def _put[K, V](table: dict[K, V], key: K, value: V | None) -> None:
    """Stores a value, or removes the key if the value is None or empty."""
    if value:
        table[key] = value
    else:
        table.pop(key, None)


def _in_lower_case(lookups: Iterable[Lookup]) -> set[Lookup]:
    return {(topic, go_lower(name)) for topic, name in lookups}


def _named_callers(of_services: Iterable[list[_Call]]) -> Iterable[str]:
    """Returns the first caller of each group by name, or "" for a group that has none."""
    first: dict[tuple[str, ...], str] = {}
    for calls in of_services:
        for _, group, caller in calls:
            first[group] = min(filter(None, (caller, first.get(group))), default="")
    return first.values()


class _Service(NamedTuple):
    down: DownService | None
    weakened: DownService | None
    is_serving: bool
    calls: tuple[_Call, ...]


class _Evaluation:
    """Evaluates parts in one set of facts, and knows the lookups of the last part."""

    def __init__(
        self, facts: DatacenterFacts, filled: Set[Lookup], *, default_allows: bool
    ) -> None:
        inventory = Inventory({facts.name: facts}, facts.name, EVERYTHING, default_allows, [])
        self.facts = facts
        self._filled = filled
        self._routes = Routes(inventory)
        self._now = Situation(inventory, Loss())
        self._allowed = {
            go_lower(row.destination_name) for row in facts.intentions if not row.denies_everything
        }
        self._proxy_names: dict[str, set[str]] = {}
        """For each service, the names under which its proxies are registered, and so change."""
        imported = ((key[1], rows) for key, rows in facts.imported.items())
        for name, rows in (*facts.proxies.items(), *imported):
            names = self._proxy_names.setdefault(name, set())
            names.update(go_lower(row.service.service) for row in rows)

    def was_complete(self) -> bool:
        """Returns True if the facts had the rows for all lookups of the last part."""
        return EVERYTHING_READ in self._filled or self.facts.lookups <= self._filled

    def dependencies(self) -> set[Lookup]:
        """Returns the lookups whose changes outdate the last part."""
        lookups = self.facts.lookups
        if EVERYTHING_READ in lookups:
            return {EVERYTHING_READ}
        services = (name for topic, name in lookups if topic is FactTopic.SERVICE)
        proxies = (proxy for name in services for proxy in self._proxy_names.get(name, ()))
        return lookups | {(FactTopic.SERVICE, name) for name in proxies}

    def service(self, name: str) -> _Service:
        """Evaluates the health of a service, and the calls that its instances make as proxies."""
        facts = self.facts
        facts.lookups.clear()
        rows = facts.instances(name, connect=False)
        in_mesh = facts.instances(name, connect=True)
        down, weakened = _failure(name, rows, in_mesh)
        calls = list(self._calls(name, rows))
        if down and down.part != FailedPart.MAINTENANCE:
            facts.note(FactTopic.INTENTIONS_TO, name)
            if name in self._allowed or rows[0].service.kind in _ENTRANCES:
                calls.append(_Call(Wanted(down.name, facts.name), ("down",)))
        takes_calls = bool(arrive(in_mesh, only_passing=False).healthy)
        is_serving = takes_calls and not down and name != WILDCARD
        return _Service(down, weakened, is_serving, tuple(calls))

    def _calls(self, name: str, rows: InstanceList) -> Iterator[_Call]:
        facts = self.facts
        published = []
        if any(row.service.kind == catalog.API_GATEWAY for row in rows):
            facts.note(FactTopic.PUBLISHED)
            published = [pair for pair in facts.published if go_lower(pair[0]) == name]
        sidecars = (row for row in rows if row.service.kind == catalog.CONNECT_PROXY)
        for wanted, callers in self._routes.callers(facts, sidecars, published).items():
            yield _Call(wanted, (), _caller(callers, wanted, facts.name))
        gateways = (row for row in rows if row.service.kind == catalog.INGRESS_GATEWAY)
        for route in self._routes.of_ingress(facts, gateways):
            caller = _caller(route.callers, route.wanted, facts.name)
            yield _Call(route.wanted, ("ingress", name), caller)

    def paths(self, wanted: Wanted) -> list[CallPath]:
        """Returns the paths of an upstream that belong in the report, without a caller."""
        self.facts.lookups.clear()
        return list(_paths(self._now, self._routes.follow(self.facts, wanted, _ANY_CALLERS)))


def _failure(
    name: str, rows: InstanceList, in_mesh: InstanceList
) -> tuple[DownService | None, DownService | None]:
    """Returns a service's row in `down` and in `weakened`. An instance fails if it or its sidecar does."""
    rows = [row for row in rows if row.service.id != refusal_id(name)]  # It has its own finding.
    if not rows or name == catalog.CONSUL_SERVICE or rows[0].service.kind in _NOT_APPLICATIONS:
        return None, None
    sidecars = {
        (row.node.node, row.service.proxy.destination_service_id): row
        for row in in_mesh
        if row.service.kind == catalog.CONNECT_PROXY
    }
    instances = ([row, sidecars.get((row.node.node, row.service.id), row)] for row in rows)
    failures = sorted(
        (_failed_part(parts), parts[0].node.node, device_of(parts[1].service))
        for parts in instances
        if any(part.is_critical for part in parts)
    )
    if len(failures) == len(rows):
        part, node, address = min(failures, key=lambda row: row[0] == FailedPart.MAINTENANCE)
        return DownService(rows[0].service.service, node, part, len(rows), address), None
    if devices := [row for row in failures if row[0] == FailedPart.APPLICATION and row[2]]:
        part, node, address = devices[0]
        return None, DownService(rows[0].service.service, node, part, len(devices), address)
    return None, None


def _failed_part(parts: InstanceList) -> FailedPart:
    application = parts[0]
    failing = [check for check in application.checks or () if check.status == catalog.CRITICAL]
    if is_drained(parts):
        return FailedPart.MAINTENANCE
    if any(not check.service_id for check in failing):
        return FailedPart.NODE
    return FailedPart.APPLICATION if failing else FailedPart.SIDECAR


def _caller(proxies: InstanceList, wanted: Wanted, origin: str) -> str:
    return min((source_of(row) for row in proxies if _names(row, wanted, origin)), default="")


def _names(proxy: catalog.CheckServiceNode, wanted: Wanted, origin: str) -> bool:
    """Returns False if `wanted` is only an implicit upstream of this proxy.

    An intention permits a call, and does not show that anybody makes it. It also applies in all
    datacenters, so its destination is not missing where it does not run.
    """
    config = proxy.service.proxy
    return config.mode != catalog.TRANSPARENT or any(
        upstream.destination_name == wanted.name
        and (upstream.destination_peer or "") == wanted.peer
        and (upstream.datacenter or origin) == wanted.datacenter
        for upstream in config.upstreams or ()
    )


def _paths(now: Situation, route: CallRoute) -> Iterator[CallPath]:
    """Targets are sorted, so that a new ranking of datacenters does not change the report."""
    for path in route.paths:
        tried = set()
        has_fallback = False
        for target in path:
            is_known = target.peer or target.datacenter == route.origin
            if has_fallback := bool(is_known and now.place(route, target).healthy != 0):
                break
            if not target.peer:
                tried.add((target.datacenter, go_lower(target.service)))
        if tried or not has_fallback:
            yield CallPath(route.wanted.label, "", tuple(sorted(tried)), has_fallback)
