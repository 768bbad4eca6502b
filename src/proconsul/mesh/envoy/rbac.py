"""Turns the intentions for one service into rules for Envoy's RBAC filters.

For each source, the intention with the highest precedence decides. If it has permissions, the first one that
matches a request decides, and otherwise the default policy. This is the meaning that intentions have in
Consul since 1.9. `inbound` decides where the rules are placed.

Our own cluster and each peer have separate intentions, and `*` stands for the services of one of them. The
rules for a peer name its trust domain. For our own services, `tls.callers_secret` checks the domain.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from envoy.config.rbac.v3.rbac_pb2 import RBAC, Permission, Policy, Principal
from envoy.type.matcher.v3.string_pb2 import StringMatcher
from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, SpiffeServiceId
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.kinds import JWTProviderConfigEntry
from proconsul.domain.mesh.intentions.datacenters import CallerSite
from proconsul.domain.mesh.intentions.types import ALLOW, WILDCARD, BySource, Intention, folded
from proconsul.domain.mesh.rules import REQUIRE_JWT, Grant, allows_something, by_cluster, grant_of
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.mesh.envoy import forwarding
from proconsul.mesh.envoy.jwt import token_condition
from proconsul.mesh.envoy.paths import path_conditions
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX, ResourceTooLargeError, within_limit
from proconsul.mesh.envoy.routes import header_matcher, method_matcher, string_matcher
from proconsul.mesh.envoy.tls import PeerTrust

DENIED_NAME_MAX = 256
"""Only the filter denies longer names, since the patterns for a name grow with the square of its length."""
PATTERNS_PER_MATCHER = 32
_PATTERN_CHARS = len("(?:[^/?#][^/?#]*)?|")
"""What a pattern adds to the prefix of a name."""
_END = " "
"""Marks the end of a name. A SPIFFE ID has no spaces."""
_NOBODY = r"[^\s\S]"
"""Matches no name. A peer's CA could sign any fixed one."""


class ServiceAccess(Struct, frozen=True):
    """Who may call a service."""

    sources: Mapping[str, Grant]
    """The exceptions from `others`. A grant other than True also denies all unlisted spellings."""
    others: Grant
    removed_datacenters: tuple[str, ...] = ()
    """No service of these datacenters may call."""
    providers: tuple[JWTProviderConfigEntry, ...] = ()
    """The issuers of the tokens that the grants require."""
    peers: Mapping[str, ServiceAccess] = {}
    """The access for the services of cluster peers, by the peer's name in lower case."""
    other_peers: bool = False
    """The grant for a peer that no intention names, if the service is exported to it."""
    may_have_peers: bool = True
    """False if the servers have said that there is no peering, which saves the query for trust bundles."""
    origin: str = ""
    """If the sources belong to a peer: how their SPIFFE IDs begin."""
    gateway_datacenter: str = ""
    """If it is set, the mesh gateways of this datacenter may forward the requests of `peers`."""
    datacenters: Mapping[str, ServiceAccess] = {}
    """For the datacenters with intentions of their own, this replaces `sources` and `others`."""
    branches: Mapping[str, ServiceAccess] = {}
    """The access for each branch except ours. Only `branch_callers` reads it."""
    datacenter: str = ""
    """If it is set, only the services of this datacenter are meant."""

    @property
    def admits_anybody(self) -> bool:
        """True if the rules allow some request."""
        forwarded = self.peers.values() if self.gateway_datacenter else ()
        parts = (*forwarded, *self.datacenters.values())
        grants = (self.others, *self.sources.values())
        return any(map(allows_something, grants)) or any(part.admits_anybody for part in parts)

    def admits(self, service: str) -> bool:
        """Returns True if `sources` and `others` allow some request of a service."""
        if service in self.sources:
            return allows_something(self.sources[service])
        restricted = (folded(name) for name, grant in self.sources.items() if grant is not True)
        return allows_something(self.others) and folded(service) not in restricted

    def only(self, services: Sequence[str]) -> ServiceAccess:
        """Returns the access that lets only these services connect, wherever they may send some request."""
        return replace(
            self,
            sources=dict.fromkeys(filter(self.admits, services), True),
            others=False,
            datacenters={
                name: own.only(services)
                for name, own in self.datacenters.items()
                if any(own.admits(service) != self.admits(service) for service in services)
            },
        )

    def of_peer(self, peer: PeerTrust) -> ServiceAccess:
        """Returns the access for the services of a peer."""
        access = self.peers.get(peer.name) or ServiceAccess({}, self.other_peers)
        return replace(access, origin=peer.origin)

    def without_permissions(self) -> ServiceAccess:
        """Returns the access for connections whose requests are not seen. Permissions then deny."""
        others = self.others is True
        grants = {name: grant is True for name, grant in self.sources.items()}
        return ServiceAccess(
            _exceptions(grants, others),
            others,
            self.removed_datacenters,
            origin=self.origin,
            datacenters={name: own.without_permissions() for name, own in self.datacenters.items()},
            datacenter=self.datacenter,
        )


def access_of(
    intentions: Iterable[Intention],
    *,
    default_allows: bool,
    providers: Iterable[JWTProviderConfigEntry] = (),
) -> ServiceAccess:
    """Returns what a service's sorted intentions amount to, except for those that name a datacenter."""
    usable = {entry.name: entry for entry in providers if entry.json_web_key_set}
    by_peer = by_cluster(row for row in intentions if not row.source_datacenter)
    peers = {peer: _of_cluster(rows, default_allows, usable) for peer, rows in by_peer.items()}
    local = peers.pop("")
    return replace(local, peers=peers, other_peers=default_allows)


def with_datacenters(
    access: ServiceAccess,
    intentions: Iterable[Intention],
    here: str,
    branches: Collection[str],
    *,
    default_allows: bool,
) -> ServiceAccess:
    """Adds the branches, and the datacenters that intentions name, to the result of `access_of`."""
    ours = by_cluster(intentions)[""]
    named = {row.source_datacenter for row in ours if row.source_datacenter}
    if not (named or branches):
        return access
    usable = {entry.name: entry for entry in access.providers}

    def access_from(datacenter: str) -> ServiceAccess:
        site = CallerSite.of(datacenter, here, branches)
        return _of_cluster(site.select(ours), site.allows_by_default(default_allows), usable)

    confined = set(branches) - {here}
    members = {*named, here} - {*confined, *access.removed_datacenters, ALL_BRANCHES}
    general = access_from("")
    group = access_from(ALL_BRANCHES)
    return replace(
        access,
        datacenters={
            name: replace(own, datacenter=name)
            for name in sorted(members)
            if (own := access_from(name)) != general
        },
        branches={name: access_from(name) if name in named else group for name in confined},
    )


def _of_cluster(
    intentions: Sequence[Intention],
    default_allows: bool,
    usable: Mapping[str, JWTProviderConfigEntry],
) -> ServiceAccess:
    grants = {
        name: grant_of(intention, default_allows=default_allows, providers=usable)
        for name, intention in BySource(intentions).named.items()
    }
    others = grants.pop(WILDCARD, default_allows)
    return ServiceAccess(_exceptions(grants, others), others, providers=tuple(usable.values()))


def _exceptions(grants: Mapping[str, Grant], others: Grant) -> dict[str, Grant]:
    """Returns the grants that make a difference, for their own name or for another spelling."""
    restricted = {folded(name) for name, grant in grants.items() if others and grant is not True}
    return {
        name: grant
        for name, grant in grants.items()
        if grant != others or folded(name) in restricted
    }


def rules(access: ServiceAccess) -> RBAC:
    """Returns RBAC rules that allow exactly this access. Raises `ResourceTooLargeError`."""
    allowed = RBAC(action=RBAC.ALLOW)
    for entry in within_limit(_policies(access)):
        allowed.policies[entry.key].CopyFrom(entry.value)
    return allowed


def _policies(access: ServiceAccess) -> Iterator[RBAC.PoliciesEntry]:
    # Agents have certificates from the same authority, and must not pass for services.
    for part in (access, *access.datacenters.values()):
        is_service = _principal(regex=f"{_before_name(part)}[^/?#]+")
        prefix = f"/dc/{part.datacenter}:" if part.datacenter else ""
        yield from _by_source(prefix, part, [is_service], _has_name)
    for peer, own in access.peers.items() if access.gateway_datacenter else ():
        yield from _forwarded(peer, own, access.gateway_datacenter)


def _forwarded(peer: str, access: ServiceAccess, datacenter: str) -> Iterator[RBAC.PoliciesEntry]:
    """Yields the policies for the requests that our gateways forward for a peer."""
    before_name = f"{re.escape(access.origin)}/ns/default/dc/{forwarding.SEGMENT}/svc/"

    def caller(name: str) -> Principal:
        return Principal(header=forwarding.describes(forwarding.RECEIVED_CERT, before_name + name))

    def has_name(name: str, any_case: bool) -> Principal:
        pattern = re.escape(_in_uri(name))
        return caller(f"(?i:{pattern})" if any_case else pattern)

    named = Principal(header=header_matcher(forwarding.PEER_NAME, string_matcher(exact=peer)))
    by_consul = Principal(not_id={"header": header_matcher(forwarding.PEER_NAME, None)})
    is_service = [
        _principal(regex=forwarding.gateway_pattern(datacenter)),
        Principal(or_ids={"ids": [named, by_consul]}),
        caller(forwarding.SEGMENT),
    ]
    return _by_source(f"{peer}:", access, is_service, has_name)


def _by_source(
    prefix: str,
    access: ServiceAccess,
    is_service: list[Principal],
    has_name: Callable[[str, bool], Principal],
) -> Iterator[RBAC.PoliciesEntry]:
    """Yields a named policy for each source that may call, and one for all others.

    `has_name` takes a name, and whether to ignore its case.
    """
    for name, grant in access.sources.items():
        yield from _allow(prefix + _suffix(name), [has_name(name, False), *is_service], grant)
    if access.others:
        unnamed = (
            Principal(not_id=has_name(name, grant is not True))
            for name, grant in sorted(access.sources.items())
        )
        yield from _allow(f"{prefix}others", [*is_service, *unnamed], access.others)


def allowed_identities(access: ServiceAccess) -> list[StringMatcher]:
    """Returns at least one matcher of text. The SPIFFE ID of each service that may connect fits one."""
    access = access.without_permissions()
    parts = (access, *access.datacenters.values())
    matchers = [matcher for part in parts for matcher in _identities(part)]
    return matchers or [StringMatcher(safe_regex={"regex": _NOBODY})]


def any_service(access: ServiceAccess) -> str:
    """Returns a regular expression for the SPIFFE IDs of all callers, which is also safe in a header."""
    return _before_name(access) + forwarding.SEGMENT


def _identities(access: ServiceAccess) -> list[StringMatcher]:
    names = [_in_uri(name) for name in sorted(access.sources) if access.sources[name]]
    if access.others:
        denied = {_in_uri(name).lower() for name, grant in access.sources.items() if not grant}
        patterns = _all_except(sorted(name for name in denied if len(name) <= DENIED_NAME_MAX))
        patterns += (f"(?-i:{re.escape(name)})" for name in names)
    elif access.removed_datacenters or access.origin or access.datacenters or access.datacenter:
        patterns = [re.escape(name) for name in names]
    else:
        return [StringMatcher(suffix=f"/svc/{name}") for name in names]
    matchers = []
    before_name = _before_name(access)
    flags = "i" if access.others and access.sources else ""
    for first in range(0, len(patterns), PATTERNS_PER_MATCHER):
        choice = "|".join(patterns[first : first + PATTERNS_PER_MATCHER])
        matchers.append(StringMatcher(safe_regex={"regex": f"{before_name}(?{flags}:{choice})"}))
    return matchers


def _before_name(access: ServiceAccess) -> str:
    """Returns a regular expression for the SPIFFE IDs of the remaining datacenters, up to the name."""
    excluded = [*access.removed_datacenters, *access.datacenters]
    remaining = f"(?:{'|'.join(_all_except(excluded))})" if excluded else "[^/]+"
    datacenter = re.escape(access.datacenter) or remaining
    return f"{re.escape(access.origin) or 'spiffe://[^/]+'}/ns/default/dc/{datacenter}/svc/"


def _all_except(names: list[str]) -> list[str]:
    """Returns regular expressions for all other names, since Envoy cannot negate one in a handshake.

    Another name shares a prefix with `names`, and then ends too early or goes on with another character.
    """
    patterns = []
    for prefix, known in _followers(names).items():
        rest = f"[^/?#{re.escape(''.join(sorted(known.replace(_END, ''))))}][^/?#]*"
        patterns.append(re.escape(prefix) + (rest if _END in known else f"(?:{rest})?"))
    return patterns


def _followers(names: list[str]) -> dict[str, str]:
    """Returns the characters that follow each prefix, or `_END`. Raises `ResourceTooLargeError`."""
    followers = {"": _END}
    chars = 0
    for name in names:
        for end, follower in enumerate(name + _END):
            known = followers.get(name[:end], "")
            if follower not in known:
                followers[name[:end]] = known + follower
                chars += 1 if known else end + _PATTERN_CHARS
        if chars > RESOURCE_BYTES_MAX:
            raise ResourceTooLargeError
    return followers


def _suffix(name: str) -> str:
    return f"/svc/{_in_uri(name)}"


def _in_uri(name: str) -> str:
    """Returns a service's name as its SPIFFE ID spells it."""
    return SpiffeServiceId("", DEFAULT_NAMESPACE, "", name).uri.partition("/svc/")[2]


def _has_name(name: str, any_case: bool) -> Principal:
    matcher = StringMatcher(suffix=_suffix(name), ignore_case=any_case)
    return Principal(authenticated={"principal_name": matcher})


def _principal(*, regex: str) -> Principal:
    return Principal(authenticated={"principal_name": string_matcher(regex=regex)})


def _allow(name: str, conditions: list[Principal], grant: Grant) -> Iterator[RBAC.PoliciesEntry]:
    if permissions := list(within_limit(_permissions(grant))):
        policy = Policy(permissions=permissions, principals=[{"and_ids": {"ids": conditions}}])
        yield RBAC.PoliciesEntry(key=name, value=policy)


def _permissions(grant: Grant) -> Iterator[Permission]:
    if grant is True:
        yield Permission(any=True)
        return
    permissions = grant or ()
    not_denied: list[Permission] = []
    for permission, matches in zip(
        permissions, within_limit(map(_matches, permissions)), strict=True
    ):
        if permission.action == ALLOW:
            yield Permission(and_rules={"rules": [matches, *not_denied]})
        else:
            not_denied.append(Permission(not_rule=matches))


def _matches(permission: IntentionPermission) -> Permission:
    http = permission.http or IntentionHTTPPermission()
    conditions = path_conditions(http, allows=permission.action == ALLOW)
    for header in http.header or ():
        text = string_matcher(
            exact=header.exact,
            prefix=header.prefix,
            suffix=header.suffix,
            contains=header.contains,
            regex=header.regex,
        )
        if text is not None:
            text.ignore_case = header.ignore_case
        condition = Permission(header=header_matcher(header.name, text))
        # Envoy's own inversion would let a caller pass a denial by leaving the header out.
        conditions.append(Permission(not_rule=condition) if header.invert else condition)
    if permission.action == REQUIRE_JWT and permission.jwt:
        conditions.append(Permission(not_rule=token_condition(permission.jwt)))
    if http.methods:
        conditions.append(Permission(header=method_matcher(http.methods)))
    return Permission(and_rules={"rules": conditions or [Permission(any=True)]})
