"""The source of a call.

`mesh why` and the path test find these before a call leaves its sidecar or ingress gateway.
"""

from proconsul.domain.diagnosis.causes import intentions
from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import investigate, provided

NOT_REGISTERED = Cause(
    "source-not-registered",
    Component.SERVICES,
    Severity.CRITICAL,
    "The source is not registered in its datacenter.",
    investigate("register it, or name the datacenter of the source with -datacenter"),
    reported_as="not-registered",
)
NO_SIDECAR = Cause(
    "source-without-sidecar",
    Component.PROXY,
    Severity.CRITICAL,
    "The source has no sidecar.",
    investigate(
        "register it with connect.sidecar_service, and run `proconsul connect envoy -sidecar-for`"
    ),
    reported_as="no-sidecar",
)
NATIVE = Cause(
    "native",
    Component.SERVICES,
    Severity.UNKNOWN,
    "The source speaks the mesh's TLS itself, so its route is unknown.",
    investigate("use `proconsul intention check`"),
)
NO_UPSTREAM = Cause(
    "no-upstream",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The source's sidecar has no upstream for the destination.",
    investigate(
        "check the name. Repeat the source's `services add` with a further -upstream, or add it to"
        " proxy.upstreams of the sidecar, with a local_bind_port"
    )
    + provided(
        "you mean a call with `connect dial` or `connect proxy`",
        investigate("add -dial to `mesh why`"),
    ),
)
NO_PEER_UPSTREAM = Cause(
    "no-peer-upstream",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The source has no upstream that names the peer.",
    investigate(
        "add it to proxy.upstreams of a sidecar, with a local_bind_port and destination_peer = "
        '"{peer}"'
    )
    + provided(
        "a service-resolver leads to the peer", investigate("ask for the local name without -peer")
    ),
    reported_as="no-upstream",
)
NO_POD_UPSTREAM = Cause(
    "no-pod-upstream",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The source's pod has no upstream for the destination.",
    investigate("add {upstream} to the annotation consul.hashicorp.com/connect-service-upstreams"),
    reported_as="no-upstream",
)
NO_IMPLICIT_UPSTREAM = Cause(
    "no-implicit-upstream",
    Component.INTENTIONS,
    Severity.CRITICAL,
    "No intention makes the destination an upstream of a transparent sidecar.",
    intentions.DENIED.remedy,
    reported_as="no-upstream",
)
NO_LISTENER = Cause(
    "no-ingress-listener",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "No listener of the ingress gateway leads to the destination.",
    investigate(
        "name it in the ingress-gateway entry. `*` covers only services of the listener's protocol"
    ),
    reported_as="no-upstream",
)
ESCAPE_HATCH = Cause(
    "escape-hatch",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The upstream has its own configuration for Envoy.",
    investigate("look at Envoy's /config_dump"),
)
EXTERNAL = Cause(
    "external",
    Component.SERVICES,
    Severity.UNKNOWN,
    "The call goes to a Destination, which has no health checks.",
    investigate("look at /clusters of the Envoy of its terminating gateway"),
)
PROXY_DOWN = Cause(
    "proxy-down",
    Component.PROXY,
    Severity.CRITICAL,
    "A proxy of the source does not listen.",
    investigate("start Envoy: {restart}")
    + provided("it runs", investigate("the agent's log says what it waits for")),
)
AGENT_DOWN = Cause(
    "agent-down",
    Component.AGENT,
    Severity.UNKNOWN,
    "A proxy of the source has lost its agent, and gets no updates.",
    investigate("start the agent"),
)
PROXY_TOKEN = Cause(
    "sidecar-token",
    Component.ACL,
    Severity.UNKNOWN,
    "A sidecar's token is unknown, or may not read what the call needs.",
    investigate("on {node}, repeat `proconsul services add {service}`, with its -id if it has one")
    + provided(
        "it was registered in another way",
        investigate(
            "run `proconsul acl token create -service-identity {service}`, and use that token on "
            "{node} to register the service and to start its Envoy"
        ),
    ),
    reported_as="proxy-token",
)
DIAL_REDIRECTED = Cause(
    "dial-redirected",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "A dialled call names a datacenter, and does not follow the redirect to another one.",
    investigate("name {datacenter}, or leave the datacenter out"),
)
DIAL_TO_PEER = Cause(
    "dial-to-peer",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The call leads to a cluster peer, which connect dial cannot call.",
    investigate("give the caller a sidecar with this upstream, by `proconsul services add`"),
)
NO_QUERY = Cause(
    "no-query",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The upstream names a prepared query that does not exist.",
    investigate("create it with POST /v1/query"),
)
TOO_MANY_PATHS = Cause(
    "too-many-paths",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The call has more paths than a report follows.",
    investigate("select one upstream with -upstream-datacenter, or read /v1/discovery-chain"),
)
CONTRADICTION = Cause(
    "contradictory-places",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The names and the options give places that contradict each other.",
    investigate(
        "name one datacenter or peer for each end. A call from a peer ends in the datacenter of"
        " the peering"
    ),
)
