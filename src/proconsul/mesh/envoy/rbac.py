"""Turns the intentions for one service into rules for Envoy's RBAC filters.

For each source, the intention with the highest precedence decides. If it has permissions, the first one that
matches a request decides, and otherwise the default policy. This is the meaning that intentions have in
Consul since 1.9. `inbound` decides where the rules are placed.

Our own cluster and each peer have separate intentions, and `*` stands for the services of one of them. The
rules for a peer name its trust domain. For our own services, `tls.callers_secret` checks the domain.
"""

import re
from collections.abc import Callable, Iterator

from envoy.config.rbac.v3.rbac_pb2 import RBAC, Permission, Policy, Principal
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, SpiffeServiceId
from proconsul.domain.mesh.call.access import REQUIRE_JWT, Grant
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import ALLOW
from proconsul.mesh.envoy import forwarding
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.conditions import any_of, request_conditions
from proconsul.mesh.envoy.jwt import token_condition
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX, ResourceTooLargeError, within_limit
from proconsul.mesh.envoy.routes import header_matcher, string_matcher

DENIED_NAME_MAX = 256
"""Only the filter denies longer names, since the patterns for a name grow with the square of its length."""
PATTERNS_PER_MATCHER = 32
_PATTERN_CHARS = len("(?:[^/?#][^/?#]*)?|")
"""What a pattern adds to the prefix of a name."""
_END = " "
"""Marks the end of a name. A SPIFFE ID has no spaces."""
_NOBODY = r"[^\s\S]"
"""Matches no name. A peer's CA could sign any fixed one."""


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
    """Returns a regular expression for the SPIFFE IDs of all services of one datacenter or peer.

    With an `origin`, it matches no separator of a list or of a header.
    """
    return _before_name(access, forwarding.SEGMENT) + forwarding.SEGMENT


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


def _before_name(access: ServiceAccess, any_datacenter: str = "[^/]+") -> str:
    """Returns a regular expression for the SPIFFE IDs of the remaining datacenters, up to the name."""
    excluded = [*access.removed_datacenters, *access.datacenters]
    remaining = f"(?:{'|'.join(_all_except(excluded))})" if excluded else any_datacenter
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
    actions = (permission.action for permission in permissions)
    matches = within_limit(map(_matches, permissions))
    yield from _allowances(list(zip(actions, matches, strict=True)))


def _allowances(ordered: list[tuple[str, Permission]]) -> Iterator[Permission]:
    """Yields alternative conditions under which the first matching action is `ALLOW`.

    An allowance has to repeat the denials before it. Halving the list repeats each only log2(n) times.
    """
    if len(ordered) <= 1:
        yield from (matches for action, matches in ordered if action == ALLOW)
        return
    middle = len(ordered) // 2
    yield from _allowances(ordered[:middle])
    later = list(_allowances(ordered[middle:]))
    denials = [matches for action, matches in ordered[:middle] if action != ALLOW]
    if later and denials:
        yield Permission(and_rules={"rules": [any_of(later), Permission(not_rule=any_of(denials))]})
    else:
        yield from later


def _matches(permission: IntentionPermission) -> Permission:
    http = permission.http or IntentionHTTPPermission()
    conditions = list(within_limit(request_conditions(http, allows=permission.action == ALLOW)))
    if permission.action == REQUIRE_JWT and permission.jwt:
        conditions.append(Permission(not_rule=token_condition(permission.jwt)))
    return Permission(and_rules={"rules": conditions or [Permission(any=True)]})
