"""Limits the facts of a branch, so that it cannot use up the time for a report on all datacenters."""

from collections import Counter
from collections.abc import Sequence

from proconsul.domain.catalog import types as catalog
from proconsul.domain.errors import DomainError
from proconsul.domain.queries.types import PreparedQuery
from proconsul.util.gocase import go_lower

ROUTES_MAX = 2000
SERVICE_ROWS_MAX = 200
"""The limit for the instances and checks of one service, or of all gateways. Each route evaluates them."""
INSTANCES_MAX = 2000
_TEMPLATE_ROUTES = 500
"""A template is tried for the services of all datacenters."""


def require_small(
    instances: Sequence[catalog.CheckServiceNode], queries: Sequence[PreparedQuery]
) -> None:
    """Raises `DomainError` if a branch has more than a report includes."""
    rows = Counter[tuple[str, str]]()
    for row in instances:
        service = row.service
        name = "" if service.is_gateway else catalog.connect_target(service) or service.service
        rows[service.kind, go_lower(name)] += 1 + len(row.checks or ())
    proxies = [row.service.proxy for row in instances]
    routes = sum(len(proxy.upstreams or ()) for proxy in proxies)
    sources = {
        proxy.destination_service_name for proxy in proxies if proxy.mode == catalog.TRANSPARENT
    }
    routes += len(sources) * sum(kind == catalog.CONNECT_PROXY for kind, _ in rows)
    for query in queries:
        failover = query.service.failover
        targets = 1 + len(failover.datacenters or ()) + len(failover.targets or ())
        routes += targets * (_TEMPLATE_ROUTES if query.is_template else 1)
    if (
        len(instances) > INSTANCES_MAX
        or routes > ROUTES_MAX
        or max(rows.values(), default=0) > SERVICE_ROWS_MAX
    ):
        raise DomainError(
            "this branch is too large for a report on all datacenters: run it in the branch"
        )
