"""Services without a healthy instance, and devices that fail.

A server finds these by comparing the instances and the calls that the sites report. A service counts as
called if an upstream or a gateway leads to it, or if an intention allows a call to its name.
"""

from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import DATACENTER, SERVICE, Cause, Component, Severity
from proconsul.domain.federation.remedies import investigate, run

_REPAIR = investigate("start or repair {service} on {node} in {datacenter}")

DOWN = Cause(
    "service-down",
    Component.SERVICES,
    Severity.CRITICAL,
    "A called service has no healthy instance, so its calls fail.",
    _REPAIR,
    follows_from=(health.MACHINE_SILENT,),
    same_node=True,
)
MISSING = Cause(
    "service-missing",
    Component.SERVICES,
    Severity.CRITICAL,
    "The calls of a declared upstream find no instance, because none is registered or none can take them.",
    run(DATACENTER, "mesh", "why", "{source}", SERVICE),
)
FAILED_OVER = Cause(
    "service-failed-over",
    Component.SERVICES,
    Severity.WARNING,
    "A called service has no healthy instance in one datacenter, and its calls fail over.",
    _REPAIR,
    follows_from=DOWN.follows_from,
    same_node=True,
)
UNHEALTHY = Cause(
    "service-unhealthy",
    Component.SERVICES,
    Severity.WARNING,
    "A service has no healthy instance. No caller is known, but callers that use DNS cannot be seen.",
    _REPAIR,
    follows_from=DOWN.follows_from,
    same_node=True,
)
DEVICE_FAILS = Cause(
    "device-fails",
    Component.SERVICES,
    Severity.WARNING,
    "A device fails its check, but its service has another healthy instance.",
    _REPAIR,
    follows_from=DOWN.follows_from,
    same_node=True,
)
