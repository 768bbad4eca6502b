"""Extends a route's rate limit to the requests that reach its service through another backend.

The owner of any backend can redirect it to a limited service, whose intentions allow the gateway.

Only the path and the method are compared. If a path is rewritten, it is enough that it may contain the
limited path's last segment. A rule that names the limited service itself is not counted.

See docs/design/calls.md.
"""

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from proconsul.domain.mesh import spellings
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch, HTTPValueMatch
from proconsul.domain.mesh.edge.binding import ListenerBinding
from proconsul.domain.mesh.edge.paths import path_start
from proconsul.domain.mesh.edge.precedence import SharedLimit, candidates_of
from proconsul.domain.mesh.edge.published import chosen_services
from proconsul.util.gocase import go_lower


class LimitedPaths(NamedTuple):
    """Requests for which a route has a rate limit, as the service gets them."""

    route: str
    path: str
    is_prefix: bool
    method: str

    def shared_limit(self, rewrite: str) -> SharedLimit:
        """Returns what another route has to count. Unless `rewrite` is empty, it replaces a prefix."""
        if rewrite:
            pattern = spellings.spellings_before_rewrite(self.path, rewrite)
        else:
            pattern = spellings.path_spellings(self.path, is_prefix=self.is_prefix)
        headers = [HTTPValueMatch("regex", ":path", pattern)]
        if self.method:
            pattern = spellings.method_spellings([self.method])
            headers.append(HTTPValueMatch("regex", ":method", pattern))
        return SharedLimit(self.route, HTTPMatch(headers))


type LimitedServices = Mapping[str, set[LimitedPaths]]
"""By a backend's name in lower case."""


def limited_services(
    listeners: Iterable[ListenerBinding], limited: Container[str]
) -> LimitedServices:
    """Returns the services that the routes with these names have chosen."""
    candidates = (
        candidate
        for bound in listeners
        for attachment in bound.attachments
        if attachment.route.entry.name in limited
        for candidate in candidates_of(bound.listener, attachment.route)
    )
    services: dict[str, set[LimitedPaths]] = {}
    for candidate in candidates:
        match = candidate.match
        chosen = chosen_services(candidate)
        for backend in (
            row for row in candidate.rule.services or () if go_lower(row.name) in chosen
        ):
            rewrite = backend.filters.url_rewrite or candidate.rule.filters.url_rewrite
            paths = LimitedPaths(
                route=candidate.route.entry.name,
                path=rewrite.path if rewrite and rewrite.path else path_start(match.path),
                is_prefix=match.path.match != "exact",
                method=match.method,
            )
            services.setdefault(go_lower(backend.name), set()).add(paths)
    return services
