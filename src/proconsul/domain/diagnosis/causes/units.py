"""The units and the firewall of other machines.

An agent that runs under systemd announces these in gossip when they change. `status` on its machine
has the details.
"""

from proconsul.domain.diagnosis.causes import health, services
from proconsul.domain.diagnosis.findings import DATACENTER, NODE, Component, PlainCause, Severity
from proconsul.domain.federation.remedies import Action, Step

_LOOK_THERE = (Step(Action.RUN, DATACENTER, (NODE,), ("proconsul", "status")),)

PROXY_STOPPED = PlainCause(
    "machine-proxy-stopped",
    Component.PROXY,
    Severity.CRITICAL,
    "The unit of a gateway, a sidecar or the devices is stopped although it is needed, or keeps restarting.",
    _LOOK_THERE,
    follows_from=(health.MACHINE_GATEWAY, *health.MACHINE_GATEWAY.follows_from, services.DOWN),
    same_node=True,
    is_upkeep=True,
    branch_may_report=True,
)
STOPPED = PlainCause(
    "machine-unit-stopped",
    Component.MACHINE,
    Severity.CRITICAL,
    "The enabled unit of the edge, the SSH entrance, the host's DNS or the firewall is stopped, or keeps"
    " restarting.",
    _LOOK_THERE,
    is_upkeep=True,
    branch_may_report=True,
)
FIREWALL_MISSING = PlainCause(
    "machine-firewall-missing",
    Component.MACHINE,
    Severity.CRITICAL,
    "A machine could not install its rules in nftables.",
    _LOOK_THERE,
    is_upkeep=True,
    branch_may_report=True,
)
