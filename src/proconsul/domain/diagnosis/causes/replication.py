"""Replication.

The leader of each secondary datacenter copies data from the primary.
"""

from __future__ import annotations

from proconsul.domain.diagnosis.causes import routes, storage
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import (
    Action,
    Step,
    investigate,
    provided,
    run,
)

FAILS = Cause(
    "replication",
    Component.REPLICATION,
    Severity.CRITICAL,
    "A secondary datacenter is not in sync with the primary.",
    investigate(
        "check that the primary is reachable and has a leader, and read the log of this leader"
    ),
    follows_from=(*routes.CUTS, routes.ACL, storage.STALLED),
)
FOREIGN_PRIMARY = Cause(
    "foreign-primary",
    Component.REPLICATION,
    Severity.CRITICAL,
    "The primary is not the cluster from which this datacenter has its data.",
    (
        Step(Action.RESTORE),
        *provided(
            "the new primary's data are to replace ours",
            run(DATACENTER, "federation", "follow-primary"),
        ),
    ),
    reported_as="replication",
)
UNSUPPORTED_ROWS = Cause(
    "unsupported-rows",
    Component.REPLICATION,
    Severity.CRITICAL,
    "The primary has rows that this datacenter cannot store or apply.",
    investigate(
        "correct these rows in the primary, or run the primary's version of Consul in this"
        " datacenter if they need it"
    ),
    reported_as="replication",
)
TOKEN = Cause(
    "replication-token",
    Component.REPLICATION,
    Severity.CRITICAL,
    "The replication token is missing, is unknown, or lacks a permission.",
    investigate(
        "set acl.tokens.replication on this datacenter's servers to a token with"
        f" {routes.TOKEN_RULES}, and without a rule that denies a service"
    ),
    reported_as="replication",
)
NOT_LEADER = Cause(
    "not-leader",
    Component.REPLICATION,
    Severity.UNKNOWN,
    "Only the leader replicates, and no leader has reported.",
    investigate("check that there is a leader that runs proconsul"),
    follows_from=(routes.NO_LEADER,),
)
