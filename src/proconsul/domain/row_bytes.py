"""Estimates how much there is to encode or to examine in rows of the catalog, without doing that.

Each check repeats the ID, the name and the tags of its service, so one instance may have megabytes.
"""

from __future__ import annotations

from itertools import chain

from msgspec.structs import astuple

from proconsul.domain.catalog import (
    CheckServiceNode,
    HealthCheck,
    HealthCheckDefinition,
    NodeService,
)

_ROW_BYTES, _TAG_BYTES = 256, 16
"""The bytes that a row and a tag count in addition to their texts."""
_NO_DEFINITION = HealthCheckDefinition()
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
    texts += len(row.node) + len(row.check_id)
    size = _ROW_BYTES + texts + len(row.name) + len(row.status) + len(row.type)
    return size + tags_bytes(row.service_tags) if row.service_tags else size


def encoded_check_bytes(row: HealthCheck) -> int:
    """Returns the estimated bytes of a check together with its definition."""
    if row.definition == _NO_DEFINITION:
        return check_bytes(row)
    return check_bytes(row) + definition_bytes(row.definition, _TAG_BYTES)


def definition_bytes(definition: HealthCheckDefinition, item_bytes: int) -> int:
    """Returns the estimated bytes of a definition. Each header and argument counts `item_bytes` more."""
    if definition == _NO_DEFINITION:
        return 0
    header = definition.header or {}
    values = chain.from_iterable(filter(None, header.values()))
    items = [*header, *values, *(definition.script_args or ())]
    size = sum(len(value) for value in astuple(definition) if isinstance(value, str))
    return size + sum(map(len, items)) + len(items) * item_bytes
