"""Estimates how much there is to encode or to examine in rows of the catalog, without doing that.

Each check repeats the ID, the name and the tags of its service, so one instance may have megabytes.
"""

from __future__ import annotations

from proconsul.domain.catalog import CheckServiceNode, HealthCheck, NodeService

_ROW_BYTES, _TAG_BYTES = 256, 16
"""The bytes that a row and a tag count in addition to their texts."""
_CHECK_UNITS = 8


def checks_cost(instance: CheckServiceNode) -> int:
    """Returns the cost of judging an instance by its checks, in the units of `Effort`."""
    return _CHECK_UNITS * len(instance.checks or ())


def tags_bytes(tags: list[str] | None) -> int:
    """Returns the estimated bytes of a list of tags."""
    return sum(map(len, tags), len(tags) * _TAG_BYTES) if tags else 0


def repeated_bytes(service: NodeService) -> int:
    """Returns the estimated bytes of each check of a service, without the check's own texts."""
    return _ROW_BYTES + len(service.id) + len(service.service) + tags_bytes(service.tags)


def check_bytes(row: HealthCheck) -> int:
    """Returns the estimated bytes of a check."""
    texts = len(row.output) + len(row.notes) + len(row.service_id) + len(row.service_name)
    return _ROW_BYTES + texts + tags_bytes(row.service_tags)
