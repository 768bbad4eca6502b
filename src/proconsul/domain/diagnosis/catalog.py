"""Lists all declared causes, and turns the rows of received reports back into findings."""

from functools import lru_cache
from types import ModuleType

from proconsul.domain.diagnosis.causes import (
    access,
    alerts,
    callers,
    calls,
    certificates,
    edge,
    enrolment,
    handshakes,
    health,
    intentions,
    losses,
    machine,
    maintenance,
    peering,
    replication,
    requests,
    routes,
    servers,
    services,
    snapshots,
    storage,
    traffic,
    units,
)
from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    Finding,
    FindingRow,
    Severity,
    declared_in,
)
from proconsul.domain.diagnosis.route_cause import RouteCause
from proconsul.domain.federation.remedies import Remedy, investigate, remedy_text

AREAS = (
    routes,
    handshakes,
    health,
    enrolment,
    services,
    storage,
    servers,
    replication,
    certificates,
    snapshots,
    maintenance,
    units,
    alerts,
    access,
    peering,
    machine,
    callers,
    calls,
    intentions,
    edge,
    traffic,
    requests,
    losses,
)
"""The sections of the reference. A module's docstring has its title and its introduction."""
CAUSES = tuple(cause for area in AREAS for cause in declared_in(vars(area)))


@lru_cache(maxsize=512)
def cause_named(code: str, area: ModuleType | None = None) -> Cause:
    """Returns the cause that a report calls `code`. If several have that code, the one in `area` wins.

    A cause of another release gets a critical stand-in, so that its finding is still shown.
    """
    preferred = declared_in(vars(area)) if area else ()
    matches = [cause for cause in (*preferred, *CAUSES) if cause.code == code]
    matches.sort(key=lambda cause: (cause not in preferred, cause.id != code))
    return matches[0] if matches else _stand_in(code)


def cause_in_site(code: str, kind: str) -> Cause:
    """Returns the cause of a site's finding about a subject of this `kind`. Peers have codes of their own."""
    return cause_named(code, peering if kind == "peer" else None)


def route_cause_named(code: str) -> RouteCause:
    """Returns the cause of a failed probe. Any other code gets a stand-in without facts about the route."""
    cause = cause_named(code)
    return cause if isinstance(cause, RouteCause) else _stand_in(code)


def received_remedy(text: str, steps: Remedy = ()) -> Remedy:
    """Returns the remedy of a received row. The text wins if this release words the steps differently."""
    return steps if remedy_text(steps) == text else investigate(text)


def received_finding(
    row: FindingRow, datacenter: str = "", area: ModuleType | None = None
) -> Finding:
    """Returns the finding of a row, in `datacenter` if that is given. `area` resolves an ambiguous code."""
    return cause_named(row.cause, area).found(
        row.reason,
        datacenter=datacenter or row.datacenter,
        node=row.node,
        remedy=received_remedy(row.remedy, row.steps),
        severity=row.severity,
    )


def _stand_in(code: str) -> RouteCause:
    description = "Another release of proconsul has reported this cause."
    return RouteCause(
        code, Component.DATACENTER, Severity.CRITICAL, description, may_name_services=True
    )
