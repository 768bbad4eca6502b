"""Keeps the spellings that Consul's sidecars misread away from them (docs/design/calls.md, CVE-2024-10005).

They compare paths and the names of headers as written. The gateway does not evaluate their intentions. It
only asks whether those depend on a spelling.

For an allowance of a path, the gateway responds with 403 to a dot segment or a backslash. For a denial or a
JWT of a path, or if it cannot read the intentions, it also refuses `//`, `%2F`, `%5C` and needless escapes.
For a condition on a header, it removes that name's spellings with underscores.

This applies while an instance's node has another `consul-version` than our agents report. That includes nodes
without an agent, and datacenters whose catalog the gateway cannot read.

Evaluating those intentions at the gateway would miss rewrites.
"""

from collections.abc import Iterator, Sequence
from http import HTTPStatus
from typing import NamedTuple, Self

from envoy.config.route.v3.route_components_pb2 import Route

from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.domain.mesh.intentions.types import ALLOW
from proconsul.domain.mesh.spellings import UNNORMALIZED_PATH, UNRESOLVED_PATH
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.forged_headers import bounded_twins
from proconsul.mesh.envoy.routes import header_matcher, string_matcher

_REASON = "The intentions of this service need a normalised path\n"


class LiteralRules(NamedTuple):
    """What the gateway must not send to one service."""

    paths: str = ""
    """The pattern for the paths that it refuses, if any."""
    headers: frozenset[str] = frozenset()
    """It removes the twins of these names."""

    @classmethod
    def of(cls, access: ServiceAccess | None, gateway: str) -> Self:
        """`access` is None if the gateway cannot read the intentions."""
        if access is None:
            return cls(UNNORMALIZED_PATH)
        grant = access.sources.get(gateway, access.others)
        if isinstance(grant, bool):
            return cls()
        rules = [(row.action, row.http) for row in grant if row.http]
        actions = {action for action, http in rules if http.named_path}
        paths = UNNORMALIZED_PATH if actions - {ALLOW} else UNRESOLVED_PATH if actions else ""
        return cls(paths, frozenset(row.name for _, http in rules for row in http.header or ()))


def with_refusals(route: Route, targets: Sequence[LiteralRules]) -> Iterator[Route]:
    """Yields routes that refuse a part of the route's requests, and then the route, which it changes.

    Raises ValueError if the intentions name too many headers.
    """
    for pattern in sorted({rules.paths for rules in targets} - {""}):
        refusal = Route(match=route.match)
        refusal.direct_response.status = HTTPStatus.FORBIDDEN
        refusal.direct_response.body.inline_string = _REASON
        refusal.match.headers.append(header_matcher(":path", string_matcher(regex=pattern)))
        yield refusal
    names = {name for rules in targets for name in rules.headers if HEADER_NAME.fullmatch(name)}
    route.request_headers_to_remove.extend(bounded_twins(names))
    yield route
