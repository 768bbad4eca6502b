"""Decides whether a caller may call a service, and says why.

Of the intentions that the called datacenter enforces (`called_sites`) and that apply to the caller's cluster
and datacenter (`caller_sites`), the first for the caller's name or for `*` decides. Its permissions may make
the result depend on the request. If no intention or permission matches, the default policy decides. This is
the meaning that intentions have in Consul since 1.9.

A *personal identity* is one that was created for people. Only an intention that names it admits it. An
allowance from `*` and the default policy do not, while the restrictions from `*` still bind it.

Permissions, JWTs and authorizers see only the first port of a device. A caller whom they restrict gets no
*further port*, where it could do what they forbid.

`decide` answers for one caller. `grants` answers for all callers of a service, for a proxy to enforce.
"""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from copy import replace
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property

from msgspec import Struct

from proconsul.domain.mesh.call._decision import Decision, Reason
from proconsul.domain.mesh.call._grants import REQUIRE_JWT, Grant, grant_of
from proconsul.domain.mesh.call._sources import BySource, by_cluster
from proconsul.domain.mesh.call.call_access import CallAccess
from proconsul.domain.mesh.called_sites import enforced_in
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.intentions.types import (
    ALLOW,
    DEFAULT_NAMESPACE,
    WILDCARD,
    IndexedIntentionMatches,
    Intention,
    folded,
)
from proconsul.util.gocase import go_lower

__all__ = [
    "REQUIRE_JWT", "CallAccess", "CalledSide", "Caller", "Decision", "Enforcer", "Grant", "Grants", "Policy",
    "Reason", "admits_branch", "allowed_destinations", "allows_further_ports", "allows_something",
    "at_further_port", "decide", "grants",
]  # fmt: skip


class Enforcer(Enum):
    """What enforces the intentions in front of a service."""

    ENVOY_HTTP = auto()
    ENVOY_TCP = auto()
    OTHER = auto()
    """The built-in proxy, or an application that asks its agent. Neither sees requests."""


class Caller(Struct, frozen=True):
    """The source of a call. The service `*` stands for one that no intention names."""

    service: str
    datacenter: str
    """`ALL_BRANCHES` is a branch, and "" a full member, that no intention names. A peer's is ignored."""
    peer: str
    """The cluster peer that runs it, or "" for our own cluster."""


class CalledSide(Struct, frozen=True):
    """The destination of a call. The service `*` stands for one that no intention names."""

    service: str
    datacenter: str
    enforcer: Enforcer


@dataclass(frozen=True, kw_only=True)
class Policy:
    """All that access depends on. It indexes its intentions, so keep it for many decisions."""

    intentions: Sequence[Intention]
    """In the order of precedence. Those with a scope have their `covered_datacenters`."""
    default_allows: bool
    branches: Collection[str]
    removed_datacenters: Collection[str]
    personal_identities: Collection[str]
    jwt_providers: Container[str] | None
    """The names of the `jwt-provider` entries, or None to assume that all exist."""

    @classmethod
    def of_match(cls, found: IndexedIntentionMatches, *, default_allows: bool) -> Policy:
        """Reads the response of `Intention.Match` for one name. Ask with `with_datacenters`."""
        return cls(
            intentions=(found.matches or [None])[0] or (),
            default_allows=default_allows,
            branches=frozenset(found.branches or ()),
            removed_datacenters=found.removed_datacenters or (),
            personal_identities=found.personal_identities or (),
            jwt_providers={provider.name for provider in found.jwt_providers or ()},
        )

    @classmethod
    def for_branch(cls, branch: str, intentions: Sequence[Intention]) -> Policy:
        """Returns the policy for the calls that leave a branch, as far as intentions decide them."""
        return cls(
            intentions=intentions,
            default_allows=False,
            branches=(branch,),
            removed_datacenters=(),
            personal_identities=(),
            jwt_providers=None,
        )

    def for_service(self, service: str) -> Policy:
        """Returns the policy in which all its intentions apply to a service, for which servers chose them.

        Consul's servers also choose those for the service's name with other capitals.
        """
        rows = [
            row
            if row.destination_name in (service, WILDCARD)
            else replace(row, destination_name=service)
            for row in self.intentions
        ]
        return replace(self, intentions=rows)

    @cached_property
    def by_peer(self) -> Mapping[str, Sequence[Intention]]:
        """The intentions by the peer of their source, in lower case. Our own cluster is ""."""
        return by_cluster(self.intentions)

    def between(self, caller: Caller, service: str) -> list[Intention]:
        """Returns the intentions whose names match a call. A denial matches all spellings of a service."""
        peer = go_lower(caller.peer)
        found = (
            placed
            for source in {folded(caller.service), WILDCARD}
            for destination in {go_lower(service), WILDCARD}
            for placed in self._by_names.get((peer, source, destination), ())
        )
        return [
            row
            for _, row in sorted(found)
            if row.destination_name in (service, WILDCARD) or row.denies_everything
        ]

    @cached_property
    def _by_names(self) -> Mapping[tuple[str, str, str], list[tuple[int, Intention]]]:
        index: dict[tuple[str, str, str], list[tuple[int, Intention]]] = {}
        for peer, rows in self.by_peer.items():
            for place, row in enumerate(rows):
                if row.destination_namespace in ("", DEFAULT_NAMESPACE, WILDCARD):
                    key = peer, folded(row.source_name), go_lower(row.destination_name)
                    index.setdefault(key, []).append((place, row))
        return index


class Grants(Struct, frozen=True):
    """What the callers of one peer or datacenter may do at one service."""

    sources: Mapping[str, Grant]
    """By exact name. A grant other than True also denies the spellings that are not listed."""
    others: Grant

    @property
    def admit_anybody(self) -> bool:
        """True if some caller may make some request."""
        return any(map(allows_something, (self.others, *self.sources.values())))


def allows_something(grant: Grant) -> bool:
    """Returns False if a grant has no rule that allows."""
    return grant is True or any(permission.action == ALLOW for permission in grant or ())


def decide(caller: Caller, callee: CalledSide, policy: Policy) -> Decision:
    """Decides one call. The policy must have the intentions that match it, and may have any others."""
    if not caller.peer and caller.datacenter in policy.removed_datacenters:
        return Decision(Reason.REMOVED_DATACENTER, None, False)
    intentions = policy.between(caller, callee.service)
    callers = _Callers(caller.peer, caller.datacenter, callee.datacenter, intentions, policy)
    decision = callers.decide(caller.service)
    if decision.access is CallAccess.DENIED or callee.enforcer is Enforcer.ENVOY_HTTP:
        return decision
    if callee.enforcer is Enforcer.OTHER and callers.site.is_confined:
        return Decision(Reason.NEEDS_ENVOY, decision.intention, False)
    if decision.grant is not True:
        return Decision(Reason.NEEDS_HTTP, decision.intention, False)
    return decision


def allows_further_ports(grant: Grant, *, has_authorizer: bool) -> bool:
    """Returns True if a caller with this grant may connect to all ports of a device.

    `has_authorizer` is True if the device has one of the `inbound_guards`, which restrict every caller.
    """
    return grant is True and not has_authorizer


def at_further_port(first: Decision, *, has_authorizer: bool) -> Decision:
    """Decides a call to a further port, from the decision about the first one for `Enforcer.ENVOY_HTTP`."""
    is_allowed = allows_further_ports(first.grant, has_authorizer=has_authorizer)
    if is_allowed or first.access is CallAccess.DENIED:
        return first
    reason = Reason.PORT_AUTHORIZER if first.grant is True else Reason.PORT_PERMISSIONS
    return Decision(reason, first.intention, False)


def grants(policy: Policy, *, peer: str, origin: str, called: str) -> Grants:
    """Decides the calls from a peer or the datacenter `origin` to a service in the datacenter `called`.

    The policy must have only the intentions that match that service. The proxy has to refuse removed
    datacenters itself, and to deny all grants but True if it does not see requests.
    """
    callers = _Callers(peer, origin, called, policy.by_peer.get(go_lower(peer), ()), policy)
    names = (*callers.by_source.named, *callers.personal_identities)
    sources = {name: callers.decide(name).grant for name in names if name != WILDCARD}
    return Grants(sources, callers.decide(WILDCARD).grant)


def admits_branch(intentions: Sequence[Intention], branch: str) -> bool:
    """Returns True if some service of a branch may make some request to a destination in another datacenter.

    `intentions` are those that the destination enforces, in the order of precedence. Nothing else can admit
    a branch.
    """
    policy = Policy.for_branch(branch, intentions)
    return grants(policy, peer="", origin=branch, called="").admit_anybody


def allowed_destinations(caller: Caller, services: Iterable[str], policy: Policy) -> list[str]:
    """Returns the services to which a caller may send some request.

    The policy must have only the intentions that match the caller's name. Their scopes are ignored.
    If the caller may also call services that no intention names, those in `services` are added.
    """
    site = CallerSite.of(caller.datacenter, caller.datacenter, policy.branches)
    intentions = site.select(policy.intentions)
    default_allows = policy.default_allows
    if caller.service in policy.personal_identities:
        intentions = _without_open_wildcards(intentions)
        default_allows = False
    verdicts: dict[str, bool] = {}
    for row in intentions:
        if row.destination_namespace in (DEFAULT_NAMESPACE, WILDCARD):
            grant = grant_of(row, default_allows=default_allows, providers=policy.jwt_providers)
            verdicts.setdefault(row.destination_name, allows_something(grant))
    others = verdicts.pop(WILDCARD, default_allows)
    names: dict[str, str] = {}
    for name in (*verdicts, *services) if others else verdicts:
        if verdicts.get(name, others):
            names.setdefault(go_lower(name), name)
    return sorted(names.values())


class _Callers:
    """The callers of one service that share a peer or a datacenter."""

    def __init__(
        self, peer: str, origin: str, called: str, intentions: Iterable[Intention], policy: Policy
    ) -> None:
        """`intentions` are those of the callers' cluster for that service."""
        self.site = CallerSite() if peer else CallerSite.of(origin, called, policy.branches)
        self._intentions = list(filter(self.site.is_matched_by, enforced_in(intentions, called)))
        self.by_source = BySource(self._intentions)
        self.personal_identities = () if peer else policy.personal_identities
        self._default_allows = policy.default_allows and not self.site.is_confined
        self._providers = policy.jwt_providers

    def decide(self, name: str) -> Decision:
        """Decides for one of the callers, if its requests are seen."""
        row = self.by_source.deciding(name)
        if row and row.source_name not in (name, WILDCARD):
            return Decision(Reason.OTHER_SPELLING, row, False)
        if row and row.source_name != WILDCARD:
            return self._by(row, self._default_allows and name not in self.personal_identities)
        if row:
            ordinary = self._by(row, self._default_allows)
        elif self.site.is_confined:
            ordinary = Decision(Reason.UNNAMED_BRANCH, None, False)
        else:
            ordinary = Decision(Reason.DEFAULT, None, self._default_allows)
        if folded(name) in self.personal_identities and allows_something(ordinary.grant):
            return self._for_person(name, ordinary)
        return ordinary

    def _for_person(self, name: str, ordinary: Decision) -> Decision:
        """Keeps what `*` or the default policy allows only if an intention also allows the identity."""
        if name != folded(name):  # As with an intention, a restriction covers all spellings.
            is_open = self.decide(folded(name)).grant is True
            return (
                ordinary if is_open else Decision(Reason.UNNAMED_PERSON, ordinary.intention, False)
            )
        # Although `* => db` outranks `contractor => *`, the latter names the contractor, and admits her.
        own = self._named_only.deciding(name)
        if own is None or own.source_name == WILDCARD:
            return Decision(Reason.UNNAMED_PERSON, ordinary.intention, False)
        if ordinary.grant is True:
            return self._by(own, default_allows=False)
        if own.allows_everything:
            return ordinary
        return Decision(Reason.UNNAMED_PERSON, ordinary.intention, False)

    @cached_property
    def _named_only(self) -> BySource:
        return BySource(_without_open_wildcards(self._intentions))

    def _by(self, row: Intention, default_allows: bool) -> Decision:
        grant = grant_of(row, default_allows=default_allows, providers=self._providers)
        if not isinstance(grant, bool):
            return Decision(Reason.PERMISSIONS, row, grant)
        if row.unsupported_condition:
            return Decision(Reason.UNSUPPORTED_CONDITION, row, grant)
        if not grant and (row.permissions or row.action == ALLOW):
            return Decision(Reason.MISSING_JWT_PROVIDER, row, grant)
        return Decision(Reason.INTENTION, row, grant)


def _without_open_wildcards(intentions: Iterable[Intention]) -> list[Intention]:
    return [row for row in intentions if row.source_name != WILDCARD or row.denies_everything]
