"""Machines that cannot join.

The datacenter that has made an invitation finds these, when it refuses a machine that has that invitation.
"""

from proconsul.domain.diagnosis.findings import Component, PlainCause, Severity
from proconsul.domain.federation.remedies import investigate, provided, run

REFUSED = PlainCause(
    "machine-refused",
    Component.MACHINE,
    Severity.WARNING,
    "A machine has tried to join with a valid invitation, and was refused.",
    investigate(
        "on the new machine {node}, correct the options of `proconsul setup` as the reason says"
    )
    + provided("that machine is not yours", run("", "federation", "revoke", "{invitation}")),
)
