"""The quorum.

The console's screen Servers shows these as advice.
"""

from proconsul.domain.diagnosis.causes import routes, storage
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    NODE,
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import (
    GONE,
    investigate,
    provided,
    run,
)

NOT_BOOTSTRAPPED = Cause(
    "not-bootstrapped",
    Component.SERVERS,
    Severity.CRITICAL,
    "Raft has no members yet.",
    investigate("start and join as many servers as bootstrap_expect says"),
    follows_from=(storage.SERVER_AWAITED,),
)
SERVER_BEHIND = Cause(
    "server-behind",
    Component.SERVERS,
    Severity.WARNING,
    "Autopilot finds that a server does not keep up with the leader.",
    investigate(
        "wait if it has just started. Otherwise look at its load, its disk and its network"
    ),
)
APPLY_BEHIND = Cause(
    "apply-behind",
    Component.SERVERS,
    Severity.WARNING,
    "A server has not yet applied many committed entries.",
    investigate("give it more CPU, or limit writes with limits.request_limits"),
)
NO_TOLERANCE = Cause(
    "no-tolerance",
    Component.SERVERS,
    Severity.WARNING,
    "If one more server fails, the quorum is lost.",
    investigate("repair the unhealthy servers before you restart any other"),
    follows_from=(routes.SERVER_UNREACHABLE, SERVER_BEHIND),
)
STILL_IN_RAFT = Cause(
    "still-in-raft",
    Component.SERVERS,
    Severity.NOTE,
    "A server that does not respond is still a member of Raft.",
    provided(GONE, run(DATACENTER, "force-leave", NODE)),
    follows_from=(routes.SERVER_UNREACHABLE,),
)
FEW_SERVERS = Cause(
    "few-servers",
    Component.SERVERS,
    Severity.NOTE,
    "With fewer than three voters, the loss of one server stops the datacenter.",
    investigate("in production, run three servers"),
)
EVEN_VOTERS = Cause(
    "even-voters",
    Component.SERVERS,
    Severity.NOTE,
    "An even number of voters tolerates no more failures than one voter fewer.",
    investigate("add or remove one server"),
)
NOT_VOTER = Cause(
    "not-voter",
    Component.SERVERS,
    Severity.NOTE,
    "A server has no vote.",
    investigate("unless that is intended, wait until autopilot has seen it stable and promotes it"),
)
REPLICA_VOTES = Cause(
    "replica-votes",
    Component.SERVERS,
    Severity.WARNING,
    "A read replica keeps its earlier vote, because the quorum needs it or the leader runs Consul.",
    investigate("start, add or upgrade the other servers, or turn read_replica off on this one"),
)
VERSIONS_DIFFER = Cause(
    "versions-differ",
    Component.SERVERS,
    Severity.NOTE,
    "The servers run different versions.",
    investigate("finish the upgrade one server at a time, and the leader last"),
)
