"""Applies the model of a call to the instances that the HTTP API lists."""

from collections.abc import Iterable

from proconsul.client.models import ServiceEntry
from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.call.arrival import Arrival, arrive


def arrival_at(entries: Iterable[ServiceEntry], *, only_passing: bool) -> Arrival:
    """Returns which instances get calls. Its rows have only the fields that decide that."""
    rows = []
    for entry in entries:
        given = entry.service
        weights = None
        if given.weights is not None:
            weights = catalog.Weights(given.weights.passing, given.weights.warning)
        service = catalog.NodeService(given.kind, meta=given.meta, weights=weights)
        checks = [catalog.HealthCheck(status=check.status) for check in entry.checks]
        rows.append(catalog.CheckServiceNode(service=service, checks=checks))
    return arrive(rows, only_passing=only_passing)
