"""Predicted losses.

`federation what-if` predicts these, and prints their descriptions. Their remedies are precautions.
"""

from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import (
    investigate,
)

_SPREAD_SERVERS = investigate("keep the servers on machines that do not fail together")

SERVERS_LOST = Cause(
    "servers-lost",
    Component.SERVERS,
    Severity.CRITICAL,
    "No server remains. Reads, writes and DNS fail. Running proxies keep their last settings"
    " until their certificates expire.",
    _SPREAD_SERVERS,
)
QUORUM_LOST = Cause(
    "quorum-lost",
    Component.SERVERS,
    Severity.CRITICAL,
    "No leader can be elected. Writes, locks and new certificates fail, and the catalog no"
    " longer follows checks. DNS, proxies and reads with ?stale go on with old data.",
    _SPREAD_SERVERS,
)
ELECTION = Cause(
    "election",
    Component.SERVERS,
    Severity.WARNING,
    "The remaining servers elect a new leader. Requests wait meanwhile.",
    investigate("before planned work, run `proconsul operator raft transfer-leader`"),
)
TOLERANCE_LOST = Cause(
    "tolerance-lost",
    Component.SERVERS,
    Severity.WARNING,
    "The quorum holds, but it would not survive the loss of another server.",
    investigate("bring the server back before you stop the next one"),
    reported_as="no-tolerance",
)
GATEWAYS_LOST = Cause(
    "gateways-lost",
    Component.GATEWAY,
    Severity.CRITICAL,
    "No mesh gateway remains, or none that exposes the servers. Calls, lookups and writes"
    " from and to other datacenters or peers fail if they need such a gateway. That includes callers"
    " without a sidecar, such as connect dial, which cannot be listed.",
    investigate("keep the mesh gateways on machines that do not fail together"),
)
FEWER_GATEWAYS = Cause(
    "fewer-gateways",
    Component.GATEWAY,
    Severity.WARNING,
    "Connections through the lost gateway break. New ones use the remaining gateways.",
    investigate("make sure that these can carry all traffic"),
)
CUT_OFF = Cause(
    "cut-off",
    Component.LINK,
    Severity.CRITICAL,
    "No route to some of the remaining datacenters is left. Calls, lookups and writes to them fail.",
    investigate(
        "name a relay that both ends would still reach, with `proconsul federation relays`"
    ),
    follows_from=(GATEWAYS_LOST,),
)
REROUTED = Cause(
    "rerouted",
    Component.LINK,
    Severity.WARNING,
    "Connections on the lost route break. New ones take a detour within 15 s, or later on distant"
    " links. The gateway mode remote has no detour.",
    investigate("make sure that the relay's gateways can carry this traffic"),
    reported_as="detour",
)
PRIMARY_LOST = Cause(
    "primary-lost",
    Component.REPLICATION,
    Severity.CRITICAL,
    "The primary datacenter takes no writes from here. Global tokens, policies, roles,"
    " intentions and config entries cannot be changed, and new gateways do not become known."
    " Replicated copies keep working; other tokens depend on acl.down_policy. Leaves are"
    " signed until this datacenter's intermediate certificate expires.",
    investigate(
        "if the primary is lost for good, run `proconsul federation promote`. `proconsul"
        " certificates` shows how long the intermediate lasts"
    ),
    follows_from=(SERVERS_LOST, QUORUM_LOST, GATEWAYS_LOST),
)
