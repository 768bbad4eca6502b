"""Intentions.

These say why the destination refuses a call that has arrived.
"""

from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    PEER,
    SERVICE,
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import investigate, look_there, provided
from proconsul.domain.peering.remedies import allow_at_peer

_ALLOW = investigate(
    "allow it with `proconsul intention create -replace -allow {source} {destination}`"
)
_CHANGE_PERMISSIONS = investigate(
    "if a request gets 403 and should not, change the Permissions in the service-intentions entry"
)

DENIED = Cause(
    "intention-denies",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "The intentions deny the call.",
    _ALLOW,
    reported_as="denied",
)
DENIED_BY_DEFAULT = Cause(
    "denied-by-default",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "No intention matches, and the default policy denies the call.",
    _ALLOW,
)
OTHER_SPELLING = Cause(
    "intention-spelling",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "An intention restricts the source in another letter case.",
    investigate("spell the service and the intention's source alike"),
    reported_as="denied",
)
UNSUPPORTED = Cause(
    "intention-unsupported",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "An intention has a condition that proconsul cannot evaluate.",
    investigate("remove {condition} from the service-intentions entry"),
    reported_as="denied",
)
BRANCH_NEEDS_ENVOY = Cause(
    "branch-needs-envoy",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "The destination is a native application, which does not trust the root of a branch.",
    investigate("give the destination an Envoy sidecar"),
    reported_as="denied",
)
WITHHELD = Cause(
    "intention-withheld",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "An intention needs a JWT, a header's value or a newer release, which a branch lacks.",
    investigate(
        "at the centre, name {datacenter} under `branches` in the Meta of the service-intentions"
        " entry, and of its JWT providers. If its servers run an older release, upgrade them"
    ),
)
CENTRE_DECIDES = Cause(
    "centre-decides",
    Component.INTENTIONS,
    Severity.UNKNOWN,
    "A branch does not get the intentions that are only for other datacenters, so it cannot tell.",
    investigate("repeat this command at the centre, with -datacenter {datacenter}"),
)
HIDDEN_FROM_BRANCH = Cause(
    "hidden-from-branch",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "A branch sees no instance in another datacenter. None runs there, or no intention lets it call one.",
    investigate(
        "if the service runs, allow the call with"
        " `proconsul intention create -replace -allow {source} {destination}`"
    ),
)
NO_JWT_PROVIDER = Cause(
    "no-jwt-provider",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "An intention names a jwt-provider that is missing.",
    investigate("write the jwt-provider {provider}"),
    reported_as="denied",
)
NO_REQUEST_ALLOWED = Cause(
    "no-request-allowed",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "The permissions of an intention allow no request, or not the path of the URL.",
    _CHANGE_PERMISSIONS,
    reported_as="denied",
)
PERMISSIONS = Cause(
    "permissions",
    Component.INTENTIONS,
    Severity.WARNING,
    "The permissions of an intention allow only some requests.",
    _CHANGE_PERMISSIONS,
)
NEEDS_HTTP = Cause(
    "permissions-need-http",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "An intention has permissions or a JWT, but its destination is served as tcp.",
    investigate(
        'set Protocol = "http" in its service-defaults, and no other protocol in its sidecars'
    ),
)
FIRST_PORT_ONLY = Cause(
    "first-port-only",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "Permissions, a JWT or an authorizer restrict the caller, so it gets only a device's first port.",
    investigate("add the port as a device of its own, with its own intentions"),
)
DEFAULT_DIFFERS = Cause(
    "default-differs",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "No intention matches, and this agent and the servers have different default policies.",
    investigate("set the same default_intention_policy and acl.default_policy on all agents"),
)
OUTDATED = Cause(
    "intentions-outdated",
    Component.REPLICATION,
    Severity.CRITICAL,
    "Only an outdated copy of the intentions denies the call.",
    look_there(DATACENTER),
    reported_as="replication",
)
PEER_DECIDES = Cause(
    "peer-decides",
    Component.INTENTIONS,
    Severity.UNKNOWN,
    "The intentions of a peer decide, and a peer does not show them.",
    provided("calls are closed or get 403", allow_at_peer(PEER, "{source}", SERVICE)),
)
