"""Applies the rule of `domain.queries.gateways` to results of the HTTP API, for the built-in proxy."""

from collections.abc import Awaitable, Callable, Sequence

from proconsul.client import ApiCall, calls
from proconsul.client.models import ServiceEntry
from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.queries.gateways import UNSELECTED, gateway_choices, labels_of, reaches_only
from proconsul.util.command_errors import CommandError


async def check_selection(
    execute: Callable[[ApiCall[list[ServiceEntry]]], Awaitable[list[ServiceEntry]]],
    selected: Sequence[ServiceEntry],
    service: str,
    datacenter: str,
) -> None:
    """Raises `CommandError` unless mesh gateways lead only to the instances that a query has selected."""
    proxies = _rows(await execute(calls.health.connect(service, dc=datacenter, stale=True)))
    behind = []
    if any(map(is_terminating, proxies)):
        behind = _rows(await execute(calls.health.service(service, dc=datacenter, stale=True)))
    if not reaches_only(labels_of(_rows(selected)), gateway_choices(proxies, behind)):
        raise CommandError(f"{UNSELECTED}: see `proconsul mesh why`")


def _rows(entries: Sequence[ServiceEntry]) -> list[catalog.CheckServiceNode]:
    """Keeps only the labels and the checks' states."""
    return [
        catalog.CheckServiceNode(
            catalog.Node(meta=entry.node.meta),
            catalog.NodeService(
                kind=entry.service.kind, tags=entry.service.tags, meta=entry.service.meta
            ),
            [catalog.HealthCheck(status=check.status) for check in entry.checks],
        )
        for entry in entries
    ]
