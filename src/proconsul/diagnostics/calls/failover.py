"""Distinguishes intended failovers from those that a failure has caused. It does no I/O.

Calls reach a service that runs only in another datacenter by the same mechanism as after a failure. The list
of calls and `mesh why` both use this rule, and the console colours by their results.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum

from proconsul.diagnostics.calls.evaluator import CallFacts
from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.causes import maintenance
from proconsul.domain.diagnosis.maintenance import maintenance_cause
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.util.gocase import go_lower

_DRAINS = (maintenance.NODE_MAINTENANCE, maintenance.SERVICE_MAINTENANCE, maintenance.DRAINED)
"""The causes that an operator has asked for. A sidecar that has merely stopped is expected to run."""


class Vacancy(StrEnum):
    """Why a target takes no calls, although nothing has failed. The values are roles in the JSON output."""

    ABSENT = "absent"
    """The service is not registered there, or only as a caller without a port."""
    DRAINED = "drained"
    """All its instances there are in maintenance."""


def is_drained(parts: Iterable[catalog.CheckServiceNode]) -> bool:
    """Returns True if an instance is in maintenance. `parts` are its registration and its sidecar's."""
    check_ids = [check.check_id for part in parts for check in part.checks or ()]
    return maintenance_cause(check_ids, has_proxy=True) in _DRAINS


def vacancy_of(facts: CallFacts, target: DiscoveryTarget) -> Vacancy | None:
    """Returns whether a target is known to have no instances, or only drained ones."""
    if target.peer:
        return None
    plain = facts.instances(target.service, target.datacenter, connect=False)
    proxies = facts.instances(target.service, target.datacenter, connect=True)
    if plain.error or proxies.error:
        return None
    instances: dict[tuple[str, str], list[catalog.CheckServiceNode]] = {}
    for part in (*plain.rows, *proxies.rows):
        if not (is_terminating(part) or is_outbound_only(part.service.meta)):
            owner = part.service.proxy.destination_service_id or part.service.id
            instances.setdefault((part.node.node, owner), []).append(part)
    if not instances:
        return Vacancy.ABSENT
    return Vacancy.DRAINED if all(map(is_drained, instances.values())) else None


def intended_vacancies(
    targets: Sequence[DiscoveryTarget], observed: Sequence[Vacancy | None]
) -> list[Vacancy | None]:
    """Returns the intended vacancy of each target of a failover order, or None if it should take calls.

    An absence is intended only if another target may have the same service. Otherwise the service is gone.
    """
    names = [go_lower(target.service) for target in targets]
    pairs = list(zip(names, observed, strict=True))
    existing = {name for name, vacancy in pairs if vacancy is not Vacancy.ABSENT}
    return [vacancy if name in existing else None for name, vacancy in pairs]
