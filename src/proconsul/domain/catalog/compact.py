"""Makes decoded catalog rows share their most common values (the flyweight pattern).

Decoding gives each row its own copy of every empty struct. Use these functions for rows that stay in
memory. Each returns an equal row with the same encoding.
"""

from msgspec.structs import replace

from proconsul.domain.catalog.types import (
    DEFAULT_WEIGHTS,
    HEALTH_STATES,
    CheckServiceNode,
    HealthCheck,
    NodeService,
)

_PROXY = NodeService().proxy
_CONNECT = NodeService().connect
_DEFINITION = HealthCheck().definition
_STATES = {state: state for state in HEALTH_STATES}


def compact_service(row: NodeService) -> NodeService:
    """Returns an equal service that needs less memory."""
    return replace(
        row,
        weights=DEFAULT_WEIGHTS if row.weights == DEFAULT_WEIGHTS else row.weights,
        proxy=_PROXY if row.proxy == _PROXY else row.proxy,
        connect=_CONNECT if row.connect == _CONNECT else row.connect,
    )


def compact_check(row: HealthCheck, service: NodeService | None) -> HealthCheck:
    """Returns an equal check that needs less memory. It shares what it repeats of `service`."""
    repeated = row.service_id, row.service_name, row.service_tags
    if service is not None and repeated == (shared := (service.id, service.service, service.tags)):
        repeated = shared
    return replace(
        row,
        status=_STATES.get(row.status, row.status),
        definition=_DEFINITION if row.definition == _DEFINITION else row.definition,
        service_id=repeated[0],
        service_name=repeated[1],
        service_tags=repeated[2],
    )


def compact_instance(row: CheckServiceNode) -> CheckServiceNode:
    """Returns an equal instance that needs less memory."""
    checks = row.checks and [compact_check(check, row.service) for check in row.checks]
    return replace(row, service=compact_service(row.service), checks=checks)
