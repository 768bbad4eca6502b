"""Instances that an operator has taken out of use."""

from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    NODE,
    Component,
    PlainCause,
    Severity,
)
from proconsul.domain.federation.remedies import (
    NO_HELP,
    Action,
    Remedy,
    Step,
    investigate,
    provided,
    wait,
)


def _end_with(*arguments: str) -> Remedy:
    step = Step(Action.RUN, DATACENTER, (NODE,), ("proconsul", *arguments))
    return provided("it should take calls again", (step,))


NODE_MAINTENANCE = PlainCause(
    "node-maintenance",
    Component.MACHINE,
    Severity.WARNING,
    "A node is in maintenance, so none of its instances gets calls.",
    remedy=_end_with("maint", "-disable"),
    is_planned=True,
    branch_may_report=True,
)
SERVICE_MAINTENANCE = PlainCause(
    "service-maintenance",
    Component.SERVICES,
    Severity.WARNING,
    "An instance without a proxy is in maintenance.",
    remedy=_end_with("maint", "-disable", "-service", "{instance}"),
    is_planned=True,
    branch_may_report=True,
)
DRAINED = PlainCause(
    "drained",
    Component.SERVICES,
    Severity.WARNING,
    "An instance with a sidecar, or a gateway, is drained or in maintenance.",
    remedy=_end_with("services", "undrain", "{instance}"),
    is_planned=True,
    branch_may_report=True,
)
STOPPING = PlainCause(
    "stopping",
    Component.PROXY,
    Severity.WARNING,
    "A service manager has drained a proxy in order to stop or restart it.",
    remedy=wait("such a drain expires")
    + provided(NO_HELP, investigate("start the proxy of {instance} on {node}")),
    is_planned=True,
    branch_may_report=True,
)
