"""Servers' disks and data.

Each server reports these itself, also without a leader.
"""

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
    Step,
    investigate,
    provided,
    restart_agent,
    run,
    wait,
)
from proconsul.domain.operator import incidents

DISK_LOW = PlainCause(
    "disk-low",
    Component.SERVERS,
    Severity.WARNING,
    "A server's data directory has little free space, which is critical once the reserve is"
    " used up.",
    (Step(Action.FREE_DISK, DATACENTER, (NODE,)),),
    is_upkeep=True,
    branch_may_report=True,
)
STALLED = PlainCause(
    "server-stalled",
    Component.SERVERS,
    Severity.CRITICAL,
    "A server's log or state has not advanced for some seconds, as with a full disk.",
    investigate("check the servers' disks, load and logs")
    + provided(NO_HELP, restart_agent(DATACENTER, [NODE])),
    follows_from=(DISK_LOW,),
    same_node=True,
    branch_may_report=True,
)
STATE_DIFFERS = PlainCause(
    "state-differs",
    Component.SERVERS,
    Severity.CRITICAL,
    "The states of two servers differ, or a server's data were damaged and nobody has"
    " acknowledged it.",
    investigate(f"follow {incidents.RUNBOOK}"),
    branch_may_report=True,
)
SERVER_AWAITED = PlainCause(
    "server-awaited",
    Component.SERVERS,
    Severity.CRITICAL,
    "A server has lost its state, and the latest writes may be only on one that does not respond.",
    investigate("start that server, or give it up (docs/how-to/runbooks/lost-quorum.md)"),
    branch_may_report=True,
)
NOT_JOINED = PlainCause(
    "server-not-joined",
    Component.SERVERS,
    Severity.CRITICAL,
    "This server has no Raft log yet, so it cannot tell whether its datacenter has a leader.",
    investigate(
        "check that the other servers of {datacenter} run, and that they and {node} reach each other"
        " at the ports 8300 to 8302"
    )
    + provided(NO_HELP, investigate("run `proconsul status` on one of them"))
    + provided(
        "{node} was enrolled in {datacenter} by mistake",
        run("", "machines", "revoke", "-keep-connections", f"{DATACENTER}/{NODE}")
        + investigate(
            "on {node}, stop the agent and any gateway, and move its configuration and data away"
            " (by default /etc/proconsul and /var/lib/proconsul)"
        ),
    ),
)
OTHER_CLUSTER = PlainCause(
    "other-cluster",
    Component.SERVERS,
    Severity.CRITICAL,
    "Two servers of a datacenter have unrelated logs.",
    investigate(
        "stop the server whose cluster is not this datacenter's, and correct its retry_join"
    ),
    branch_may_report=True,
)
OTHER_GENERATION = PlainCause(
    "other-generation",
    Component.SERVERS,
    Severity.CRITICAL,
    "A server has missed a recovery of its datacenter.",
    wait("the earlier generation sets its data aside once the later one has a leader"),
    branch_may_report=True,
)
DATA_SET_ASIDE = PlainCause(
    "data-set-aside",
    Component.SERVERS,
    Severity.NOTE,
    "A server keeps the data of another history, which may have writes that its datacenter lacks.",
    investigate("review and delete it, as docs/how-to/runbooks/damaged-data.md describes"),
    branch_may_report=True,
)
