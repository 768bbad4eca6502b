"""Replication.

The leader of each secondary datacenter copies data from the primary.
"""

from proconsul.domain.diagnosis.causes import routes, storage
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    Component,
    PlainCause,
    Severity,
)
from proconsul.domain.federation.remedies import (
    Action,
    Step,
    investigate,
    provided,
    run,
)

FAILS = PlainCause(
    "replication",
    Component.REPLICATION,
    Severity.CRITICAL,
    "A secondary datacenter is not in sync with the primary.",
    investigate(
        "check that the primary is reachable and has a leader, and read the log of this leader"
    ),
    follows_from=(*routes.CUTS, routes.ACL, storage.STALLED),
    branch_may_report=True,
)
FOREIGN_PRIMARY = PlainCause(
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
UNSUPPORTED_ROWS = PlainCause(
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
TOKEN = PlainCause(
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
NOT_LEADER = PlainCause(
    "not-leader",
    Component.REPLICATION,
    Severity.UNKNOWN,
    "Only the leader replicates, and no leader has reported.",
    investigate("check that there is a leader that runs proconsul"),
    follows_from=(routes.NO_LEADER,),
)
GROUP_NAME_TAKEN = PlainCause(
    "group-name-taken",
    Component.REPLICATION,
    Severity.WARNING,
    "A datacenter has the name of a group of datacenters, so lookups of that name reach only the datacenter.",
    investigate(
        "write the group under another name, change the clients that use it, and run"
        " `proconsul config delete -kind datacenter-group -name {name}`"
    ),
)
GROUP_MEMBER_UNUSED = PlainCause(
    "group-member-unused",
    Component.REPLICATION,
    Severity.WARNING,
    "A group names a datacenter that contributes nothing: it is neither a member nor invited, or it is"
    " a branch, and the group has no `BranchServices` and is in no intention.",
    investigate(
        "correct `Datacenters` or set `BranchServices` in the entry, which"
        " `proconsul config read -kind datacenter-group -name {name}` shows"
    ),
)
KEYS_LAG = PlainCause(
    "keys-lag",
    Component.REPLICATION,
    Severity.WARNING,
    "A datacenter lacks changes to shared keys.",
    investigate(
        "it catches up by itself once it is connected. If it is connected, look at its other findings"
    ),
    follows_from=(*routes.CUTS, routes.OFFLINE),
)
KEYS_CONFLICT = PlainCause(
    "keys-conflict",
    Component.REPLICATION,
    Severity.CRITICAL,
    "A datacenter gets no shared keys under a prefix, because they would replace its own keys.",
    investigate(
        "save its keys with `proconsul kv export -datacenter {datacenter} {prefix}`, and then run"
        " `proconsul kv delete -recurse -datacenter {datacenter} {prefix}`. If a part of the prefix is"
        " copied, delete only the keys outside that part. OverwriteLocalKeys in the"
        " shared-keys entry would replace such keys in all datacenters"
    ),
    branch_may_report=True,
)
KEYS_DIVERGED = PlainCause(
    "keys-diverged",
    Component.REPLICATION,
    Severity.CRITICAL,
    "A copy of shared keys is kept as it is, because it may be newer than that of a promoted primary.",
    investigate(
        "save it with `proconsul kv export -datacenter {datacenter} {prefix}`. Write the changes that you"
        " recognise in the primary, but import nothing unread from a branch. To discard the others,"
        " delete the shared-keys entry, and write it again with OverwriteLocalKeys. It must then"
        " include {datacenter}"
    ),
    branch_may_report=True,
)
KEYS_SUSPENDED = PlainCause(
    "keys-suspended",
    Component.REPLICATION,
    Severity.CRITICAL,
    "Shared keys are not copied, because the primary was promoted without a complete copy of them.",
    investigate(
        "promote a datacenter that has them. Or `kv export` them there, `kv import` them in the primary,"
        " run `proconsul config delete -kind shared-keys -name {name}`, and write that entry again"
    ),
)
KEYS_TOO_LARGE = PlainCause(
    "keys-too-large",
    Component.REPLICATION,
    Severity.CRITICAL,
    "Shared keys are not copied, because their prefix has too many keys or bytes.",
    investigate("delete keys under the prefix, or share its parts with an entry for each"),
)
