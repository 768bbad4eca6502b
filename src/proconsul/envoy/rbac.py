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
from proconsul.envoy.encoding import RESOURCE_BYTES_MAX, Pieces, TooLargeError, encoded, spliced
from proconsul.envoy.paths import path_conditions
from proconsul.envoy.routes import method_matcher, named_matcher, text_matcher
from proconsul.util.steps import Steps, emptied, mapped, ordered

DENIED_NAME_MAX = 256
"""Only the filter denies longer names, since the patterns for a name grow with the square of its length."""
PATTERNS_PER_MATCHER = 32
_PATTERN_CHARS = len("(?:[^/?#][^/?#]*)?|")
"""What a pattern adds to the prefix of a name."""
_END = " "
"""Marks the end of a name. A SPIFFE ID has no spaces."""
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
        if intention.is_foreign or intention.source_namespace not in {DEFAULT_NAMESPACE, WILDCARD}:
            continue
        grant = grant_of(intention, default_allows=default_allows)
        grants.setdefault(intention.source_name, grant)
        if intention.source_name == WILDCARD:
            break
    others = grants.pop(WILDCARD, default_allows)
    return Access({name: grant for name, grant in grants.items() if grant != others}, others)


def rules(access: Access) -> Steps[bytes]:
    """Returns encoded RBAC rules that allow exactly this access. Raises `TooLargeError`."""
    is_service = _principal(regex=_ANY_SERVICE)
    policies, others = Pieces(), Pieces()
    others.add(encoded(is_service))
    for suffix, name in (yield from _sources_by_suffix(access)):
        is_named = _principal(suffix=suffix)
        source = encoded(rbac_pb2.Principal(and_ids={"ids": [is_named, is_service]}))
        yield from _allow(policies, suffix, source, access.sources[name])
    if access.others:
        for name in (yield from ordered(list(access.sources))):
            others.add(encoded(rbac_pb2.Principal(not_id=_principal(suffix=_suffix(name)))))
            yield
        conditions = yield from spliced(rbac_pb2.Principal.Set(), ids=others.values)
        source = yield from spliced(rbac_pb2.Principal(), and_ids=[conditions])
        yield from _allow(policies, "others", source, access.others)
    return (yield from spliced(rbac_pb2.RBAC(action=rbac_pb2.RBAC.ALLOW), policies=policies.values))


def _sources_by_suffix(access: Access) -> Steps[list[tuple[str, str]]]:
    """Returns suffixes and names in protobuf's order of map keys, where a key comes before its prefixes."""
    sources = yield from mapped(access.sources, lambda name: (_suffix(name), name))
    return (yield from ordered(sources, key=lambda source: f"{source[0]}\xff"))


def allowed_identities(access: Access) -> Steps[list[Any]]:
    """Returns at least one matcher of text. The SPIFFE ID of each service that may connect fits one."""
    access = access.without_permissions()
    names = yield from mapped((yield from ordered(list(access.sources))), _in_uri)
    if not access.others:
        suffixes = yield from mapped(names, lambda name: {"suffix": f"/svc/{name}"})
        return suffixes or [{"exact": "nobody"}]
    patterns = yield from _all_except([name for name in names if len(name) <= DENIED_NAME_MAX])
    matchers = []
    for first in range(0, len(patterns), PATTERNS_PER_MATCHER):
        choice = "|".join(patterns[first : first + PATTERNS_PER_MATCHER])
        matchers.append(text_matcher(regex=f"{_BEFORE_NAME}(?:{choice})"))
        yield
    yield from emptied(patterns)
    return matchers


def _all_except(names: list[str]) -> Steps[list[str]]:
    """Returns regular expressions for all other names, since Envoy cannot negate one in a handshake.

    Another name shares a prefix with `names`, and then ends too early or goes on with another character.
    """
    patterns, followers = [], (yield from _followers(names))
    while followers:
        prefix, known = followers.popitem()
        rest = f"[^/?#{re.escape(''.join(sorted(known.replace(_END, ''))))}][^/?#]*"
        patterns.append(re.escape(prefix) + (rest if _END in known else f"(?:{rest})?"))
        yield
    patterns.reverse()
    return patterns


def _followers(names: list[str]) -> Steps[dict[str, str]]:
    """Returns the characters that follow each prefix, or `_END`. Raises `TooLargeError`."""
    followers, chars = {"": _END}, 0
    for name in names:
        for end, follower in enumerate(name + _END):
            known = followers.get(name[:end], "")
            if follower not in known:
                followers[name[:end]] = known + follower
                chars += 1 if known else end + _PATTERN_CHARS
        if chars > RESOURCE_BYTES_MAX:
            raise TooLargeError
        yield
    return followers


def _suffix(name: str) -> str:
    return f"/svc/{_in_uri(name)}"


def _in_uri(name: str) -> str:
    """Returns a service's name as its SPIFFE ID spells it."""
    return ServiceId("", DEFAULT_NAMESPACE, "", name).uri.partition("/svc/")[2]


def _principal(**pattern: str) -> Any:
    return rbac_pb2.Principal(authenticated={"principal_name": text_matcher(**pattern)})


def _allow(policies: Pieces, name: str, principal: bytes, grant: Grant) -> Steps[None]:
    if permissions := (yield from _permissions(grant)):
        policy = yield from spliced(
            rbac_pb2.Policy(), permissions=permissions, principals=[principal]
        )
        policies.add((yield from spliced(rbac_pb2.RBAC.PoliciesEntry(key=name), value=[policy])))
    yield


def _permissions(grant: Grant) -> Steps[list[bytes]]:
    if grant is True:
        return [encoded(rbac_pb2.Permission(any=True))]
    allowed, not_denied = Pieces(), Pieces()
    for permission in grant or ():
        matches = yield from _matches(permission)
        if permission.action == ALLOW:
            allowed.add((yield from _all_of([matches, *not_denied.values])))
        else:
            not_denied.add((yield from spliced(rbac_pb2.Permission(), not_rule=[matches])))
        yield
    return allowed.values


def _all_of(conditions: list[bytes]) -> Steps[bytes]:
    joined = yield from spliced(rbac_pb2.Permission.Set(), rules=conditions)
    return (yield from spliced(rbac_pb2.Permission(), and_rules=[joined]))


def _matches(permission: IntentionPermission) -> Steps[bytes]:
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
        yield
    if http.methods:
        conditions.append({"header": method_matcher(http.methods)})
    rows = yield from mapped(
        conditions or [{"any": True}], lambda row: encoded(rbac_pb2.Permission(**row))
    )
    return (yield from _all_of(rows))
