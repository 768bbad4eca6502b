"""Turns the intentions for one service into rules for Envoy's RBAC filters.

For each source, the intention with the highest precedence decides. If it has permissions, the first one that
matches a request decides, and otherwise the default policy. This is the meaning that intentions have in
Consul since 1.9. `inbound` decides where the rules are placed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from envoy.config.rbac.v3.rbac_pb2 import RBAC, Permission, Policy, Principal
from envoy.type.matcher.v3.string_pb2 import StringMatcher
from msgspec import Struct

from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, SpiffeServiceId
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.kinds import JWTProviderConfigEntry
from proconsul.domain.mesh.intentions.types import ALLOW, WILDCARD, Intention
from proconsul.domain.mesh.rules import REQUIRE_JWT, Grant, grant_of
from proconsul.mesh.envoy.jwt import token_condition
from proconsul.mesh.envoy.paths import path_conditions
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX, ResourceTooLargeError, within_limit
from proconsul.mesh.envoy.routes import header_matcher, method_matcher, string_matcher

DENIED_NAME_MAX = 256
"""Only the filter denies longer names, since the patterns for a name grow with the square of its length."""
PATTERNS_PER_MATCHER = 32
_PATTERN_CHARS = len("(?:[^/?#][^/?#]*)?|")
"""What a pattern adds to the prefix of a name."""
_END = " "
"""Marks the end of a name. A SPIFFE ID has no spaces."""


class ServiceAccess(Struct, frozen=True):
    """Who may call a service."""

    sources: Mapping[str, Grant]
    """The services whose grant differs from `others`."""
    others: Grant
    removed_datacenters: tuple[str, ...] = ()
    """No service of these datacenters may call."""
    providers: tuple[JWTProviderConfigEntry, ...] = ()
    """The issuers of the tokens that the grants require."""

    def without_permissions(self) -> ServiceAccess:
        """Returns the access for connections whose requests are not seen. Permissions then deny."""
        others = self.others is True
        exceptions = (name for name, grant in self.sources.items() if (grant is True) != others)
        return ServiceAccess(
            dict.fromkeys(exceptions, not others), others, self.removed_datacenters
        )


def access_of(
    intentions: Iterable[Intention],
    *,
    default_allows: bool,
    providers: Iterable[JWTProviderConfigEntry] = (),
) -> ServiceAccess:
    """Returns what the intentions for a service amount to. They must be in the order of precedence."""
    grants: dict[str, Grant] = {}
    usable = {entry.name: entry for entry in providers if entry.json_web_key_set}
    for intention in intentions:
        if intention.is_foreign or intention.source_namespace not in {DEFAULT_NAMESPACE, WILDCARD}:
            continue
        grant = grant_of(intention, default_allows=default_allows, providers=usable)
        grants.setdefault(intention.source_name, grant)
        if intention.source_name == WILDCARD:
            break
    others = grants.pop(WILDCARD, default_allows)
    sources = {name: grant for name, grant in grants.items() if grant != others}
    return ServiceAccess(sources, others, providers=tuple(usable.values()))


def rules(access: ServiceAccess) -> RBAC:
    """Returns RBAC rules that allow exactly this access. Raises `ResourceTooLargeError`."""
    allowed = RBAC(action=RBAC.ALLOW)
    for entry in within_limit(_policies(access)):
        allowed.policies[entry.key].CopyFrom(entry.value)
    return allowed


def _policies(access: ServiceAccess) -> Iterator[RBAC.PoliciesEntry]:
    """Yields a named policy for each source that may call, and one for all others."""
    # Agents have certificates from the same authority, and must not pass for services.
    is_service = _principal(regex=f"{_before_name(access)}[^/?#]+")
    for name, grant in access.sources.items():
        suffix = _suffix(name)
        yield from _allow(suffix, [_principal(suffix=suffix), is_service], grant)
    if access.others:
        unnamed = (
            Principal(not_id=_principal(suffix=_suffix(name))) for name in sorted(access.sources)
        )
        yield from _allow("others", [is_service, *unnamed], access.others)


def allowed_identities(access: ServiceAccess) -> list[StringMatcher]:
    """Returns at least one matcher of text. The SPIFFE ID of each service that may connect fits one."""
    access = access.without_permissions()
    names = [_in_uri(name) for name in sorted(access.sources)]
    if access.others:
        patterns = _all_except([name for name in names if len(name) <= DENIED_NAME_MAX])
    elif names and access.removed_datacenters:
        patterns = [re.escape(name) for name in names]
    else:
        suffixes = [StringMatcher(suffix=f"/svc/{name}") for name in names]
        return suffixes or [StringMatcher(exact="nobody")]
    matchers, before_name = [], _before_name(access)
    for first in range(0, len(patterns), PATTERNS_PER_MATCHER):
        choice = "|".join(patterns[first : first + PATTERNS_PER_MATCHER])
        matchers.append(StringMatcher(safe_regex={"regex": f"{before_name}(?:{choice})"}))
    return matchers


def _before_name(access: ServiceAccess) -> str:
    """Returns a regular expression for the SPIFFE IDs of the remaining datacenters, up to the name."""
    removed = list(access.removed_datacenters)
    datacenter = f"(?:{'|'.join(_all_except(removed))})" if removed else "[^/]+"
    return f"spiffe://[^/]+/ns/default/dc/{datacenter}/svc/"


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
    followers, chars = {"": _END}, 0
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


def _principal(*, suffix: str = "", regex: str = "") -> Principal:
    return Principal(authenticated={"principal_name": string_matcher(suffix=suffix, regex=regex)})


def _allow(name: str, conditions: list[Principal], grant: Grant) -> Iterator[RBAC.PoliciesEntry]:
    if permissions := list(within_limit(_permissions(grant))):
        policy = Policy(permissions=permissions, principals=[{"and_ids": {"ids": conditions}}])
        yield RBAC.PoliciesEntry(key=name, value=policy)


def _permissions(grant: Grant) -> Iterator[Permission]:
    if grant is True:
        yield Permission(any=True)
        return
    permissions, not_denied = grant or (), list[Permission]()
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
