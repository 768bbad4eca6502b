"""Groups calls into flows, and compares a partly changed flow with its old and its new state.

Few entries decide each flow. One that only a single change concerns is always in one of these two states, so
most flows need no check.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Set
from functools import partial
from typing import Any, TypeAlias

from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.exported_services import EXPORTS_NAME
from proconsul.domain.mesh.config_entries.gateway_policy import GATEWAY_POLICY
from proconsul.domain.mesh.edge.binding import backends_of, gateways_of
from proconsul.domain.mesh.edge.hostnames import ANY_HOST, hostname_covers
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.gitops.access import AccessRules, MeshCaller
from proconsul.gitops.calls import SymbolicCall, SymbolicRequest, TooManyCallsError, find_call
from proconsul.gitops.gateways import EdgeSite, IngressEntrance
from proconsul.mesh.config_entries.admission import OF_CHAINS
from proconsul.mesh.config_entries.transition import EntriesByKey, EntryKey
from proconsul.state.tables import entry_key
from proconsul.util.gocase import go_lower

_OTHER = "any other service"
_EXPORTS = (kinds.EXPORTED_SERVICES, EXPORTS_NAME)
_ALL_INTENTIONS = (kinds.SERVICE_INTENTIONS, kinds.WILDCARD)
_GLOBAL = {(kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL), (kinds.MESH, kinds.MESH)}

_Outcome: TypeAlias = Callable[[SymbolicCall], Set[str]]
"""Returns descriptions of the deliveries of a call, such as "from web to db". A denied call has none."""


class MeshTransition:
    """The entries before and after all changes. `default_policies` has True if the default may allow."""

    def __init__(
        self, old: EntriesByKey, new: EntriesByKey, default_policies: tuple[bool, ...]
    ) -> None:
        self.old = old
        self.new = new
        self.default_policies = default_policies
        self.changed = {key for key in old | new if old.get(key) is not new.get(key)}
        self._by_kind: dict[str, list[Any]] = defaultdict(list)
        for key in sorted(old | new):
            self._by_kind[key[0]] += self._versions(key)

    def flows(self) -> list[CallFlow]:
        """Returns the flows that several changes concern."""
        found = (*self._direct(), *self._edge(), *self._ingress())
        return [flow for flow in found if len(flow.changed) > 1]

    def _versions(self, key: EntryKey) -> list[Any]:
        versions = (self.old.get(key), self.new.get(key) if key in self.changed else None)
        return list(filter(None, versions))

    def _services(self) -> list[str]:
        """Returns every spelling of each destination that entries treat differently from others."""
        named = (kinds.SERVICE_INTENTIONS, kinds.SERVICE_DEFAULTS, *OF_CHAINS)
        listing = (*self._by_kind[kinds.TERMINATING_GATEWAY], *self._versions(_EXPORTS))
        names = {entry.name for kind in named for entry in self._by_kind[kind]}
        names |= {row.name for entry in listing for row in entry.services or ()}
        return [*sorted(names - {kinds.WILDCARD}), _OTHER]

    def _keys_of(self, service: str) -> set[EntryKey]:
        """Returns the entries that decide whether a service admits a call, except for JWT providers."""
        own = (kinds.SERVICE_INTENTIONS, kinds.SERVICE_DEFAULTS)
        keys = {*_GLOBAL, _ALL_INTENTIONS, *(entry_key(kind, service) for kind in own)}
        names = (go_lower(service), kinds.WILDCARD)
        return keys | {
            entry_key(entry.KIND, entry.name)
            for entry in self._by_kind[kinds.TERMINATING_GATEWAY]
            if any(go_lower(row.name) in names for row in entry.services or ())
        }

    def _keys_behind(self, backends: Iterable[str]) -> set[EntryKey]:
        keys: set[EntryKey] = set()
        pending = set(backends)
        seen = set(pending)
        while pending:
            service = pending.pop()
            chain = {entry_key(kind, service) for kind in OF_CHAINS}
            keys |= chain | self._keys_of(service)
            for entry in (entry for key in chain for entry in self._versions(key)):
                pending |= entry.related_services() - seen
                seen |= pending
        return keys

    def _flow(self, keys: set[EntryKey], bind: Callable[[AccessRules], _Outcome]) -> CallFlow:
        entries = (entry for key in keys for entry in self._versions(key))
        providers = {name for entry in entries for name in entry.jwt_providers()}
        keys = keys | {entry_key(kinds.JWT_PROVIDER, name) for name in providers}
        return CallFlow(self, frozenset(key for key in keys if self._versions(key)), bind)

    def _direct(self) -> Iterator[CallFlow]:
        for service in self._services():
            keys = self._keys_of(service) | {_EXPORTS}
            yield self._flow(keys, partial(self._bind_direct, service))

    def _bind_direct(self, service: str, rules: AccessRules) -> _Outcome:
        callers = [None, *self._callers(service)]

        def outcome(call: SymbolicCall) -> Set[str]:
            if (caller := call.choose("caller", callers)) is None:
                is_admitted = rules.admits_outsider(service, call)
            else:
                is_admitted = rules.admits(service, caller, SymbolicRequest(call))
            return {f"from {_describe(caller)} to {service}"} if is_admitted else set()

        return outcome

    def _callers(self, service: str) -> Iterator[MeshCaller]:
        """Yields one caller of each class. Any datacenter may become a branch, so it counts as both."""
        own = self._versions(entry_key(kinds.SERVICE_INTENTIONS, service))
        names: dict[tuple[str, str], set[str]] = defaultdict(set, {("", ""): set()})
        for entry in (*own, *self._versions(_ALL_INTENTIONS)):
            for source in entry.sources or ():
                names[go_lower(source.peer), source.datacenter or ""].add(source.name)
        for row in (row for entry in self._versions(_EXPORTS) for row in entry.services or ()):
            for consumer in row.consumers or ():
                names[go_lower(consumer.peer), ""] |= set()
        general = names["", ""] | names["", ALL_BRANCHES]
        for (peer, datacenter), named in sorted(names.items()):
            sites = [CallerSite(datacenter)] if datacenter != ALL_BRANCHES else []
            sites += (
                [CallerSite(datacenter, is_branch=True, is_confined=True)] if datacenter else []
            )
            known = sorted((named if peer else named | general) - {kinds.WILDCARD})
            for name in (*known, _OTHER, *map(str.swapcase, known)):
                yield from (MeshCaller(name, site, peer) for site in sites)

    def _edge(self) -> Iterator[CallFlow]:
        routes = (*self._by_kind[kinds.HTTP_ROUTE], *self._by_kind[kinds.TCP_ROUTE])
        for name in sorted({entry.name for entry in self._by_kind[kinds.API_GATEWAY]}):
            gateways = self._versions(entry_key(kinds.API_GATEWAY, name))
            listeners = [row for entry in gateways for row in entry.listeners or ()]
            references = (each for row in listeners for each in row.tls.certificates or ())
            common = {entry_key(row.kind, row.name) for row in references}
            common |= _GLOBAL | _keys_of_gateway(kinds.API_GATEWAY, name)
            own = [route for route in routes if name in gateways_of(route)]
            hosts = {host for route in own for host in _hosts_of(route)}
            hosts |= {row.hostname.lower() or ANY_HOST for row in listeners}
            concerns_all = any(entry.jwt_providers() or entry.ext_authz for entry in gateways)
            concerns_all |= any(map(_has_ext_authz, own))
            protecting = [route for route in own if concerns_all or route.jwt_providers()]
            for host in sorted(hosts):
                keys = common | self._keys_of_site(host, own, protecting)
                yield self._flow(keys, partial(_bind_gateway, EdgeSite, name, host))

    def _keys_of_site(self, host: str, routes: list[Any], protecting: list[Any]) -> set[EntryKey]:
        serving = [
            route for route in routes if any(hostname_covers(row, host) for row in _hosts_of(route))
        ]
        keys = self._keys_behind(name for route in serving for name in backends_of(route))
        # A protected rule at another host closes the routes to its service through other services' chains.
        has_chains = any(
            entry.KIND in OF_CHAINS or (entry.KIND == kinds.SERVICE_DEFAULTS and entry.external_sni)
            for key in keys
            for entry in self._versions(key)
        )
        deciding = serving + protecting if has_chains else serving
        return keys | {entry_key(route.KIND, route.name) for route in deciding}

    def _ingress(self) -> Iterator[CallFlow]:
        for name in sorted({entry.name for entry in self._by_kind[kinds.INGRESS_GATEWAY]}):
            named = {
                row.name
                for entry in self._versions(entry_key(kinds.INGRESS_GATEWAY, name))
                for listener in entry.listeners or ()
                for row in listener.services or ()
            }
            if kinds.WILDCARD in named:
                named = (named - {kinds.WILDCARD}).union(self._services())
            for service in sorted(named):
                keys = _keys_of_gateway(kinds.INGRESS_GATEWAY, name) | self._keys_behind([service])
                yield self._flow(keys, partial(_bind_gateway, IngressEntrance, name, service))


def _keys_of_gateway(kind: str, name: str) -> set[EntryKey]:
    return {entry_key(each, name) for each in (kind, GATEWAY_POLICY, kinds.SERVICE_DEFAULTS)}


def _hosts_of(route: kinds.ConfigEntry) -> list[str]:
    hostnames = route.hostnames if isinstance(route, kinds.HTTPRouteConfigEntry) else None
    return [host.lower() for host in hostnames or [ANY_HOST]]


def _bind_gateway(
    type_: type[EdgeSite | IngressEntrance], gateway: str, entrance: str, rules: AccessRules
) -> _Outcome:
    reached = type_(rules, gateway, entrance).reached
    return lambda call: {f"through the gateway {gateway} to {name}" for name in reached(call)}


def _describe(caller: MeshCaller | None) -> str:
    if caller is None:
        return "outside the mesh"
    datacenter = "a branch" if caller.site.datacenter == ALL_BRANCHES else caller.site.datacenter
    place = f"the peer {caller.peer}" if caller.peer else datacenter
    return f"{caller.name} in {place}" if place else caller.name


class CallFlow:
    """The calls to one service, or to one entrance of a gateway."""

    def __init__(
        self,
        transition: MeshTransition,
        keys: frozenset[EntryKey],
        bind: Callable[[AccessRules], _Outcome],
    ) -> None:
        self.keys = keys
        """The entries that decide these calls, in either state."""
        self.changed = keys & transition.changed
        self._transition = transition
        self._bind = bind
        self._outcomes: dict[frozenset[EntryKey], _Outcome] = {}
        self._verdicts: dict[tuple[object, ...], str | None] = {}

    def leak(self, done: Set[EntryKey], last: EntryKey) -> str | None:
        """Describes calls that the `last` of the changes `done` lets pass, and that are denied in the end.

        That is stricter than a comparison with the old state, so that the rest of a plan is a plan, too.
        """
        own = self.changed.intersection(done)
        try:
            return self._find(_leaked, own - {last}, own)
        except TooManyCallsError:
            return "that are too varied to compare"

    def outage(self, done: Set[EntryKey]) -> str | None:
        """Describes calls that fail after the changes `done`, but neither before nor after all changes."""
        try:
            return self._find(_lost, frozenset(), self.changed.intersection(done))
        except TooManyCallsError:
            return None

    def _find(
        self,
        compare: Callable[..., Set[str]],
        before: frozenset[EntryKey],
        now: frozenset[EntryKey],
    ) -> str | None:
        if now in (before, self.changed):
            return None
        query = (compare, before, now)
        if query not in self._verdicts:
            states = [self._outcome(each) for each in (now, before, self.changed)]
            self._verdicts[query] = find_call(
                lambda call: min(compare(call, *states), default=None)
            )
        return self._verdicts[query]

    def _outcome(self, done: frozenset[EntryKey]) -> _Outcome:
        if done not in self._outcomes:
            transition = self._transition
            entries = {
                key: (transition.new if key in done else transition.old).get(key)
                for key in sorted(self.keys)
            }
            self._outcomes[done] = self._bind(AccessRules(entries, transition.default_policies))
        return self._outcomes[done]


def _leaked(call: SymbolicCall, between: _Outcome, old: _Outcome, new: _Outcome) -> Set[str]:
    extra = between(call)
    for end in (old, new):
        extra = extra and extra - end(call)
    return extra


def _lost(call: SymbolicCall, between: _Outcome, old: _Outcome, new: _Outcome) -> Set[str]:
    kept = old(call)
    kept = kept and kept & new(call)
    return kept and kept - between(call)


def _has_ext_authz(route: Any) -> bool:
    rules = route.rules if route.KIND == kinds.HTTP_ROUTE else None
    return any(rule.filters.ext_authz for rule in rules or ())
