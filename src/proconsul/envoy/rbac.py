"""Turns the intentions for one service into rules for Envoy's RBAC filters.

For each source, the intention with the highest precedence decides. If it has permissions, the first one that
matches a request decides, and otherwise the default policy. This is the meaning that intentions have in
Consul since 1.9. `inbound` decides where the rules are placed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from envoy.config.rbac.v3 import rbac_pb2
from msgspec import Struct

from proconsul.domain.intention import ALLOW, WILDCARD, Intention
from proconsul.domain.intention_permissions import IntentionHTTPPermission, IntentionPermission
from proconsul.domain.mesh_rules import Grant, grant_of
from proconsul.domain.spiffe import DEFAULT_NAMESPACE, ServiceId
from proconsul.envoy.paths import path_conditions
from proconsul.envoy.routes import method_matcher, named_matcher, text_matcher
from proconsul.util.steps import Steps, mapped

DENIED_NAME_MAX = 256
"""Only the filter denies longer names, since the patterns for a name grow with the square of its length."""
PATTERNS_PER_MATCHER = 32
_BEFORE_NAME = "spiffe://[^/]+/ns/default/dc/[^/]+/svc/"
_ANY_SERVICE = f"{_BEFORE_NAME}[^/?#]+"
"""Agents have certificates from the same authority, and must not pass for services."""


class Access(Struct, frozen=True):
    """Who may call a service."""

    sources: Mapping[str, Grant]
    """The services whose grant differs from `others`."""
    others: Grant

    def without_permissions(self) -> Access:
        """Returns the access for connections whose requests are not seen. Permissions then deny."""
        others = self.others is True
        exceptions = (name for name, grant in self.sources.items() if (grant is True) != others)
        return Access(dict.fromkeys(exceptions, not others), others)


def access_of(intentions: Iterable[Intention], *, default_allows: bool) -> Steps[Access]:
    """Returns what the intentions for a service amount to. They must be in the order of precedence."""
    grants: dict[str, Grant] = {}
    for intention in intentions:
        yield
        if intention.source_namespace not in {DEFAULT_NAMESPACE, WILDCARD}:
            continue
        grant = grant_of(intention, default_allows=default_allows)
        grants.setdefault(intention.source_name, grant)
        if intention.source_name == WILDCARD:
            break
    others = grants.pop(WILDCARD, default_allows)
    return Access({name: grant for name, grant in grants.items() if grant != others}, others)


def rules(access: Access) -> Steps[Any]:
    """Returns RBAC rules that allow exactly this access."""
    allowed = rbac_pb2.RBAC(action=rbac_pb2.RBAC.ALLOW)
    is_service = _principal(regex=_ANY_SERVICE)
    others = rbac_pb2.Principal(and_ids={"ids": [is_service]})
    for name, grant in sorted(access.sources.items()):
        suffix = f"/svc/{_in_uri(name)}"
        is_named = _principal(suffix=suffix)
        others.and_ids.ids.add(not_id=is_named)
        source = rbac_pb2.Principal(and_ids={"ids": [is_named, is_service]})
        yield from _allow(allowed, suffix, source, grant)
    yield from _allow(allowed, "others", others, access.others)
    return allowed


def allowed_identities(access: Access) -> Steps[list[Any]]:
    """Returns at least one matcher of text. The SPIFFE ID of each service that may connect fits one."""
    access = access.without_permissions()
    names = yield from mapped(sorted(access.sources), _in_uri)
    if not access.others:
        return [{"suffix": f"/svc/{name}"} for name in names] or [{"exact": "nobody"}]
    patterns = yield from _all_except([name for name in names if len(name) <= DENIED_NAME_MAX])
    matchers = []
    for first in range(0, len(patterns), PATTERNS_PER_MATCHER):
        choice = "|".join(patterns[first : first + PATTERNS_PER_MATCHER])
        matchers.append(text_matcher(regex=f"{_BEFORE_NAME}(?:{choice})"))
        yield
    return matchers


def _all_except(names: list[str]) -> Steps[list[str]]:
    """Returns regular expressions for all other names, since Envoy cannot negate one in a handshake.

    Another name shares a prefix with `names`, and then ends too early or goes on with another character.
    """
    followers: dict[str, set[str]] = {"": {""}}  # "" follows a prefix that is denied itself
    for name in names:
        for end in range(len(name) + 1):
            followers.setdefault(name[:end], set()).add(name[end : end + 1])
        yield
    patterns = []
    for prefix, known in followers.items():
        rest = f"[^/?#{re.escape(''.join(sorted(known)))}][^/?#]*"
        patterns.append(re.escape(prefix) + (rest if "" in known else f"(?:{rest})?"))
        yield
    return patterns


def _in_uri(name: str) -> str:
    """Returns a service's name as its SPIFFE ID spells it."""
    return ServiceId("", DEFAULT_NAMESPACE, "", name).uri.partition("/svc/")[2]


def _principal(**pattern: str) -> Any:
    return rbac_pb2.Principal(authenticated={"principal_name": text_matcher(**pattern)})


def _allow(allowed: Any, name: str, principal: Any, grant: Grant) -> Steps[None]:
    policy = rbac_pb2.Policy(principals=[principal])
    if grant is True:
        policy.permissions.add(any=True)
    elif grant:
        not_denied: list[Any] = []
        for permission in grant:
            matches = _matches(permission)
            if permission.action == ALLOW:
                policy.permissions.add(and_rules={"rules": [matches, *not_denied]})
            else:
                not_denied.append(rbac_pb2.Permission(not_rule=matches))
            yield
    if policy.permissions:
        allowed.policies[name].CopyFrom(policy)
    yield


def _matches(permission: IntentionPermission) -> Any:
    http = permission.http or IntentionHTTPPermission()
    conditions = path_conditions(http, allows=permission.action == ALLOW)
    for header in http.header or ():
        text = text_matcher(
            exact=header.exact,
            prefix=header.prefix,
            suffix=header.suffix,
            contains=header.contains,
            regex=header.regex,
        )
        text = text and text | {"ignore_case": header.ignore_case}
        condition = {"header": named_matcher(header.name, text)}
        # Envoy's own inversion would let a caller pass a denial by leaving the header out.
        conditions.append({"not_rule": condition} if header.invert else condition)
    if http.methods:
        conditions.append({"header": method_matcher(http.methods)})
    return rbac_pb2.Permission(and_rules={"rules": conditions or [{"any": True}]})
