"""The route and the destination of a call.

`mesh why` and the path test find these, and `status` finds some for the upstreams of its machine.
"""

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import (
    Cause,
    Component,
    Severity,
)
from proconsul.domain.federation.remedies import investigate, look_there, provided

_CHECK_SECONDARY = investigate(
    "check primary_datacenter and the replication token of the secondary, and read its leader's log"
)
_SET_TCP = provided(
    "the service does not speak HTTP",
    investigate(
        'set Protocol = "tcp" in the service-defaults of {service}, with `proconsul config write` in'
        " the primary datacenter"
    ),
)

HIDDEN = Cause(
    "hop-hidden",
    Component.ACL,
    Severity.UNKNOWN,
    "The token may not read what decides a hop.",
    investigate("ask again with a token that has {permissions} in {datacenter}"),
    reported_as="missing-rights",
)
UNANSWERED = Cause(
    "hop-unanswered",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "A request for the facts about a hop has failed.",
    investigate(
        "`proconsul federation status` lists the datacenters, and explains connections that fail"
    ),
    follows_from=routes.CUTS,
    reported_as="no-answer",
)
UNKNOWN_DATACENTER = Cause(
    "unknown-destination-datacenter",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The call goes to a datacenter that is not known.",
    investigate("check the name") + look_there("{home}"),
    reported_as="unknown-datacenter",
)
DATACENTER_SILENT = Cause(
    "datacenter-silent",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "The servers of the destination's datacenter do not respond.",
    look_there("{home}"),
    follows_from=routes.CUTS,
)
CUT_OFF = Cause(
    "upstream-cut-off",
    Component.LINK,
    Severity.CRITICAL,
    "No healthy instance is within reach, and a datacenter that may have one cannot be reached.",
    look_there("{home}"),
    follows_from=(*routes.CUTS, DATACENTER_SILENT),
)
NO_GATEWAY = Cause(
    "no-gateway-for-call",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A datacenter on the route has no mesh gateway.",
    investigate(
        "start one there with `proconsul connect envoy -gateway=mesh -register`, or on "
        "Kubernetes with the Helm value meshGateway.enabled"
    ),
    reported_as="no-gateway",
)
GATEWAYS_UNUSED = Cause(
    "gateways-unused",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The caller dials the instances of another datacenter itself.",
    investigate('unless the networks are routed, set MeshGateway.Mode = "local" in proxy-defaults'),
)
NO_RELAY = Cause(
    "no-relay",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The call needs a relay, which the gateway mode remote does not use.",
    investigate(
        'set MeshGateway.Mode = "local" in proxy-defaults, or wherever the mode of this call is set'
    ),
)
NOT_REGISTERED = Cause(
    "not-registered",
    Component.SERVICES,
    Severity.CRITICAL,
    "The destination is not registered where the call goes.",
    investigate("add {service}, or name its datacenter in the upstream or in a service-resolver"),
)
NO_PORT = Cause(
    "no-port",
    Component.SERVICES,
    Severity.CRITICAL,
    "The call names a port that the destination lacks.",
    investigate("name another port or none, or add it to the Ports or the -external of {service}"),
)
HTTP_ONLY = Cause(
    "http-only",
    Component.CONFIGURATION,
    Severity.WARNING,
    "The destination's proxy takes only HTTP, and a dialled call may carry any protocol.",
    _SET_TCP,
)
PROTOCOLS_DIFFER = Cause(
    "protocols-differ",
    Component.CONFIGURATION,
    Severity.WARNING,
    "The destination has chosen TCP, but the caller's sidecar takes only HTTP for it.",
    _SET_TCP,
)
DEVICE_NOT_CHECKED = Cause(
    "device-not-checked",
    Component.SERVICES,
    Severity.UNKNOWN,
    "An external service has -check none or no TCP port, so nobody knows whether it is up.",
    investigate(
        "make a call, or give it a TCP port and a check, in its entry or with `services add`"
    ),
)
NO_EXTERNAL_INSTANCE = Cause(
    "no-external-instance",
    Component.SERVICES,
    Severity.CRITICAL,
    "A terminating gateway has no instance to call.",
    investigate("register one with PUT /v1/catalog/register"),
    reported_as="not-registered",
)
OUTBOUND_ONLY = Cause(
    "destination-only-calls",
    Component.SERVICES,
    Severity.CRITICAL,
    "The destination was added without a port, so it accepts no calls.",
    investigate("add it again on its machine, with -port"),
)
NO_SIDECAR = Cause(
    "no-sidecar",
    Component.PROXY,
    Severity.CRITICAL,
    "The destination is registered, but has no proxy.",
    investigate(
        "register it with connect.sidecar_service, or run a terminating gateway that names it"
    ),
)
NOT_INJECTED = Cause(
    "not-injected",
    Component.PROXY,
    Severity.CRITICAL,
    "The pods of a service have no sidecars.",
    investigate('annotate its pods with consul.hashicorp.com/connect-inject: "true"'),
    reported_as="no-sidecar",
)
EMPTY_SUBSET = Cause(
    "empty-subset",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "No proxy matches the subset or the prepared query.",
    investigate(
        "correct the selection or the registrations. The tags, meta and checks of the proxy count"
    ),
)
QUERY_BEHIND_GATEWAYS = Cause(
    "query-behind-gateways",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "Calls fail because a prepared query selects only some instances, and a gateway does not know which.",
    investigate(
        "upgrade the servers of both datacenters and the agents of the called gateways. Beside Consul, or"
        " beyond the limit of such queries, call a subset of a `service-resolver` instead"
    ),
)
UNHEALTHY = Cause(
    "unhealthy",
    Component.SERVICES,
    Severity.CRITICAL,
    "All instances of a hop have failing checks.",
    investigate("repair what the checks report, or start another instance"),
)
UNHEALTHY_AT_PEER = Cause(
    "unhealthy-at-peer",
    Component.SERVICES,
    Severity.UNKNOWN,
    "A peer reports no healthy instance of its service.",
    investigate("ask the operator of {peer} to repair {service}"),
    reported_as="unhealthy",
)
NO_ROOTS = Cause(
    "no-roots",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A datacenter has no certificate authority for the mesh yet.",
    _CHECK_SECONDARY,
)
AUTHORITY_EXPIRED = Cause(
    "expired",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The root or the signing certificate of the mesh has expired.",
    investigate("replace an expired root with `proconsul connect ca rotate`") + _CHECK_SECONDARY,
)
TRUST_DOMAINS_DIFFER = Cause(
    "trust-domains-differ",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The two datacenters have different trust domains.",
    _CHECK_SECONDARY,
)
ROOTS_DIFFER = Cause(
    "mesh-roots-differ",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "One datacenter signs under a root that the other does not trust.",
    _CHECK_SECONDARY,
    reported_as="roots-differ",
)
LEAVES_OUTDATED = Cause(
    "leaves-outdated",
    Component.CERTIFICATE,
    Severity.UNKNOWN,
    "Proxies may still have certificates from before a change of the root.",
    investigate("ask again in {seconds} seconds"),
    reported_as="roots-differ",
)
NOT_CONNECTED = Cause(
    "not-connected",
    Component.PROXY,
    Severity.UNKNOWN,
    "The agent cannot connect to the first proxy or gateway of the call.",
    investigate("start the proxy at {address}, allow TCP to it, or ask the caller's own agent"),
)
CALLER_REFUSED = Cause(
    "call-refused-by-gateway",
    Component.GATEWAY,
    Severity.UNKNOWN,
    "The gateway knows no proxy or server at the address of the agent that was asked.",
    investigate("ask the caller's own agent, or a server")
    + provided(
        "the caller connects through NAT or a second interface",
        investigate(
            "list its network in federation_source_cidrs in the gateway's proxy configuration"
        ),
    ),
    reported_as="caller-refused",
)
PROXY_SILENT = Cause(
    "proxy-silent",
    Component.PROXY,
    Severity.CRITICAL,
    "No proxy responds to a TLS handshake.",
    investigate("if the proxy is down or hangs: {restart}"),
    follows_from=routes.CUTS,
)
CONNECTION_CLOSED = Cause(
    "connection-closed",
    Component.PROXY,
    Severity.CRITICAL,
    "A proxy or a gateway closes the connection during the TLS handshake.",
    provided("the application behind the proxy does not listen", investigate("start it"))
    + provided("the proxy is down or hangs", investigate("{restart}")),
    follows_from=routes.CUTS,
)
LEAF_INVALID = Cause(
    "proxy-certificate-invalid",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A proxy shows a certificate that is not valid.",
    investigate("for a new certificate: {restart}"),
    reported_as="leaf-invalid",
)
