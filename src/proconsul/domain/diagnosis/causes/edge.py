"""API gateways.

`status`, `federation status`, the console and `mesh why` with a URL report these. The calls from a
gateway to its backends have the causes of any other call.
"""

from proconsul.domain.diagnosis.findings import Cause, Component, Severity
from proconsul.domain.federation.remedies import investigate, provided

_READ = "`proconsul config read -kind {kind} -name {name}` shows the entry"

NO_INSTANCE = Cause(
    "edge-no-instance",
    Component.GATEWAY,
    Severity.CRITICAL,
    "An `api-gateway` entry has no registered instance.",
    investigate(
        "run `proconsul setup -role edge` on a machine, or start `proconsul connect envoy"
        " -gateway=api -register -service {name}`"
    )
    + provided("it is no longer needed", investigate("delete the entry")),
)
DOWN = Cause(
    "edge-down",
    Component.GATEWAY,
    Severity.CRITICAL,
    "All instances of an API gateway in a datacenter have failing checks.",
    investigate(
        "start their Envoys, or end their maintenance. `proconsul status` there has the step"
    ),
)
DEGRADED = Cause(
    "edge-degraded",
    Component.GATEWAY,
    Severity.WARNING,
    "Some instances of an API gateway have failing checks. Clients may still get their addresses.",
    DOWN.remedy,
)
UNCHECKED = Cause(
    "edge-unchecked",
    Component.GATEWAY,
    Severity.WARNING,
    "An instance of an API gateway has no check, so it counts as healthy even if its Envoy has stopped.",
    investigate(
        "register it with a check, which `connect envoy -register` does if it has"
        " -envoy-ready-bind-address and -envoy-ready-bind-port"
    ),
)
NO_LISTENER = Cause(
    "edge-no-listener",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "No API gateway has a listener for the scheme and the port of the URL.",
    investigate("run `proconsul services publish`, or add a listener to the api-gateway entry")
    + provided(
        "a load balancer changes the port or ends TLS",
        investigate("ask about the URL that it calls"),
    ),
)
NOT_CONNECTED = Cause(
    "edge-not-connected",
    Component.GATEWAY,
    Severity.UNKNOWN,
    "The agent cannot connect to a listener, or the TLS handshake fails.",
    investigate(
        "Envoy's log says if it cannot bind the port or read a certificate. Otherwise check the"
        " firewall, and whether the gateway binds its registered address"
    ),
)
CONFLICT = Cause(
    "edge-route-conflict",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "Several routes claim one TCP listener, which therefore stays closed.",
    investigate("delete all but one tcp-route, or give each its own listener in Parents"),
)
SHADOWED = Cause(
    "edge-route-shadowed",
    Component.CONFIGURATION,
    Severity.WARNING,
    "A match of a route gets no requests, because an older route has the same host and conditions.",
    investigate(f"change or delete one of the two. {_READ}"),
)
OPEN_PATH = Cause(
    "edge-path-open",
    Component.CONFIGURATION,
    Severity.WARNING,
    "A route serves a part of a protected path without its JWT or its rate limit.",
    investigate(
        "give it the same protection. If `proconsul services publish` has written it, repeat that"
        f" command instead of editing it. {_READ}"
    ),
)
UNBOUND = Cause(
    "edge-route-unbound",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "A route names a gateway or a listener that does not exist, or that does not accept its hosts.",
    investigate(f"correct its Parents or Hostnames, or the gateway's listeners. {_READ}"),
)
INVALID_ROUTE = Cause(
    "edge-route-invalid",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "A route has no backend, or Consul has stored a route that proconsul would refuse.",
    investigate(f"correct it, and write it again. {_READ} with its Status"),
)
BACKEND_ROUTING = Cause(
    "edge-backend-routing",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The API gateway does not follow a backend's router, splitter or resolver.",
    investigate("change the route as the reason says, or change that entry of the backend"),
)
BACKEND_PROTOCOL = Cause(
    "edge-backend-protocol",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The protocol of a backend does not suit its route.",
    investigate(
        "set Protocol in the backend's service-defaults: http, http2 or grpc for an http-route,"
        " and tcp for a tcp-route"
    ),
)
NO_ROUTE = Cause(
    "edge-no-route",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "No route of the API gateway takes the request, or leads to the destination.",
    investigate("run `proconsul services publish`, or correct the route's Hostnames and Matches"),
)
OTHER_SPELLING = Cause(
    "edge-other-spelling",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The request is another spelling of a protected one, and would bypass that protection.",
    investigate("spell the request exactly as the protected route does"),
)
NOT_EVALUATED = Cause(
    "edge-match-unknown",
    Component.CONFIGURATION,
    Severity.UNKNOWN,
    "The diagnosis cannot tell which route takes an unusual request.",
    investigate("ask about a simpler request, or about the call from the gateway to the service"),
)
NO_JWT_PROVIDER = Cause(
    "edge-jwt-provider-missing",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "A route or a listener names a `jwt-provider` that does not exist, so its tokens are refused.",
    investigate(f"write that jwt-provider, or correct the name. {_READ}"),
)
NO_AUTHORIZER = Cause(
    "edge-authorizer-missing",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "A route or its gateway enables `ExtAuthz`, but the gateway has no external authorizer.",
    investigate(
        "add builtin/ext-authz with the ProxyType api-gateway to the service-defaults of the gateway"
    ),
)
NEEDS_JWT = Cause(
    "edge-jwt-required",
    Component.CONFIGURATION,
    Severity.WARNING,
    "The gateway responds with 401 or 403 unless the request has a valid JWT.",
    investigate("send a token of that provider, with the claims that the route demands"),
)
UNUSED_POLICY = Cause(
    "edge-policy-unused",
    Component.CONFIGURATION,
    Severity.WARNING,
    "A `route-policy` or a `gateway-policy` has no effect, because nothing has its name.",
    investigate(
        "write it under the right name, and run `proconsul config delete -kind {kind} -name {name}`"
    ),
)
ACME_FAILS = Cause(
    "edge-acme-fails",
    Component.CERTIFICATE,
    Severity.WARNING,
    "The last order of a certificate by ACME has failed. An earlier certificate stays in use.",
    investigate(
        "fix what the error names: the CA must reach port 80 of the gateway under each host. To"
        " try again now, write the acme-certificate {name} again"
    ),
)
ACME_WAITS = Cause(
    "edge-acme-pending",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A certificate is due, but the primary's leader has recorded neither a new one nor an error.",
    investigate(
        "a new entry needs up to a minute. Otherwise read the log of the primary's leader, and"
        " check replication with `proconsul federation status`"
    ),
)
NO_CERTIFICATE = Cause(
    "edge-certificate-missing",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A listener names a certificate that does not exist, or that cannot be read.",
    investigate("write the {kind} {name}, or remove it from the listener"),
    follows_from=(ACME_FAILS, ACME_WAITS),
)
EXPIRES = Cause(
    "edge-certificate-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A listener's certificate has less than 30 days and less than a quarter of its life left.",
    investigate("renew the certificate, and write the {kind} {name} again"),
    follows_from=(ACME_FAILS, ACME_WAITS),
)
EXPIRED = Cause(
    "edge-certificate-invalid",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A listener's certificate has expired, or is not yet valid.",
    EXPIRES.remedy,
    follows_from=(ACME_FAILS, ACME_WAITS),
)
HOST_UNCOVERED = Cause(
    "edge-host-uncovered",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "No certificate of a listener has a host among its subject alternative names.",
    investigate("add a certificate for the host to the listener of the api-gateway {name}"),
)
WRONG_CERTIFICATE = Cause(
    "edge-certificate-wrong",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "In a handshake, a gateway shows a certificate that has expired or is for other hosts.",
    investigate(
        "replace the files of a file-system-certificate. Otherwise the logs of Envoy and its agent"
        " say why the right one is not loaded, or another program has the port"
    ),
)
DNS_DIFFERS = Cause(
    "edge-dns",
    Component.CONFIGURATION,
    Severity.NOTE,
    "At the agent, the host does not resolve to a registered address of the gateway.",
    investigate(
        "point its A and AAAA records at the gateways, unless a load balancer or NAT leads there"
    ),
)
