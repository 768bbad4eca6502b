"""Finds the lines of divergence.md that a cluster would notice, in its state and one agent's settings.

A test fails if a line of that page has neither a detector here, nor a reason why it needs none.
"""

from operator import attrgetter

from proconsul.domain.acl import bindings, oidc
from proconsul.domain.acl.claims import lacks_audiences
from proconsul.domain.acl.raw_envoy import raw_settings_of
from proconsul.domain.mesh.config_entries.extensions import scope
from proconsul.mesh.proxycfg.patterns import route_problem
from proconsul.migration import detectors as d
from proconsul.migration.detectors import Difference
from proconsul.migration.edge import EDGE_DIFFERENCES
from proconsul.migration.findings import Findings
from proconsul.migration.other_agents import is_foreign_alias, is_renamed_gateway
from proconsul.migration.permissions import narrowed_allowances, widened_denials
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, INTENTIONS, POLICIES


def check_differences(findings: Findings) -> None:
    """Adds the differences to `findings`, which must have the members, state and configuration."""
    for title, detect, is_obstacle in DIFFERENCES:
        if affected := sorted(set(detect(findings))):
            findings.differences[title] = affected
            if is_obstacle:
                findings.obstacles += (f"{title}: correct {name}" for name in affected)


_PROXIES = d.services_where(lambda service: service.kind)
_HTTP_SERVICES = d.with_protocol("http", "http2", "grpc")
_METRICS_SINKS = d.either(
    *(
        d.setting(f"telemetry.{name.removesuffix('_s')}", f"telemetry.{name}")
        for name in (
            "prometheus_retention_time_s",
            "statsd_address",
            "statsite_address",
            "dogstatsd_addr",
        )
    )
)

DIFFERENCES = (
    *EDGE_DIFFERENCES,
    Difference(
        "Values and transactions above 1 MiB need higher limits on the servers, too",
        d.setting(
            "limits",
            "",
            lambda limits: max(limits.kv_max_value_size, limits.txn_max_req_len) > 1 << 20,
        ),
    ),
    Difference(
        "A config entry is refused if it makes a discovery chain too large",
        d.large_chains,
        is_obstacle=True,
    ),
    Difference(
        "Registering a mesh gateway needs more than service:write",
        d.with_acls(d.services_where(is_renamed_gateway)),
    ),
    Difference("Gateways do not forward to their own loopback", d.with_acls(d.unrouted_services)),
    Difference(
        "Raw Envoy configuration needs mesh:write",
        d.with_acls(
            d.either(
                d.services_where(lambda row: any(raw_settings_of(row.proxy))),
                d.entries_where("service-defaults", lambda entry: any(entry.raw_envoy_settings())),
            )
        ),
    ),
    Difference(
        "An authorizer that cannot be applied denies",
        d.extensions_where(lambda row: row.required or row.name == scope.EXT_AUTHZ),
    ),
    Difference(
        "The arguments of Envoy extensions are checked strictly",
        d.unusable_extensions,
        is_obstacle=True,
    ),
    Difference(
        "Property overrides patch our resources",
        d.extensions_where(lambda row: row.name == scope.PROPERTY_OVERRIDE),
    ),
    Difference(
        "A write needs permission for every row that it changes",
        d.with_acls(d.names_in_several_cases),
    ),
    Difference(
        "An alias check needs permission to read the service that it follows",
        d.with_acls(d.checks_where(is_foreign_alias)),
    ),
    Difference(
        "Levels in capitals count when policies are merged",
        d.rows_where(POLICIES, d.has_unknown_keys_or_capitals),
    ),
    Difference("A refused login gets 403 and the reason", d.unusable_selectors, is_obstacle=True),
    Difference(
        "A claim cannot choose a built-in policy, or a role that has one",
        d.rows_where(
            BINDING_RULES,
            lambda rule: (
                rule.bind_type in (bindings.POLICY, bindings.ROLE) and bindings.has_variables(rule)
            ),
        ),
    ),
    Difference(
        "A JWT auth method with discovery needs BoundAudiences",
        d.rows_where(AUTH_METHODS, lacks_audiences),
    ),
    Difference(
        "JWTSupportedAlgs and BoundIssuer apply to every source of keys",
        d.rows_where(AUTH_METHODS, lambda method: method.type == "jwt"),
    ),
    Difference(
        "matches is false for a claim that a JWT lacks",
        d.either(
            d.rows_where(BINDING_RULES, lambda rule: "matches" in rule.selector),
            d.setting(
                "auto_config.authorization",
                "auto_config.rules",
                lambda rules: rules and "matches" in str(rules.assertions),
            ),
        ),
    ),
    Difference(
        "Sign-ins have no client assertions",
        d.rows_where(AUTH_METHODS, lambda method: method.type == oidc.TYPE),
    ),
    Difference(
        "A terminating gateway reads its certificate files once",
        d.entries_where(
            "terminating-gateway",
            lambda entry: any(row.ca_file or row.cert_file for row in entry.services or ()),
        ),
    ),
    Difference("Calls to other datacenters have a deadline", d.other_datacenters),
    Difference("A session in another datacenter needs a Node", d.other_datacenters),
    Difference(
        "Autopilot removes a dead server only if there are at least four voters", d.small_quorum
    ),
    Difference(
        "Servers take scheduled snapshots themselves",
        d.setting("snapshot_agent", "snapshot_agent.enabled"),
    ),
    Difference(
        "A check that is redirected to another host does not send its headers there",
        d.checks_where(lambda check: check.type == "http"),
    ),
    Difference(
        "Docker checks end after their timeout",
        d.checks_where(lambda check: check.type == "docker"),
    ),
    Difference("A watch runs its handler only if something is new", d.setting("watches")),
    Difference("The web interface is our own", d.setting("ui_config.enabled", "ui.enabled")),
    Difference(
        "Writes from web pages of another origin get 403",
        d.setting("ui_config.enabled", "ui.enabled"),
    ),
    Difference(
        "The metrics proxy forwards no header of the client",
        d.setting("ui_config.metrics_proxy", "ui_metrics.base_url"),
    ),
    Difference(
        "An instance whose node cannot be a DNS name is left out of SRV answers", d.long_node_names
    ),
    Difference("Envoy gets its settings by incremental xDS v3", _PROXIES),
    Difference(
        "A revoked intention ends open connections",
        d.either(d.entries_where("service-intentions"), d.rows_where(INTENTIONS)),
    ),
    Difference("A denied path is denied in all its spellings", widened_denials),
    Difference("An allowed path does not include a .. that may leave it", narrowed_allowances),
    Difference(
        "Only an API gateway can send the header with a JWT's claims",
        d.entries_where("jwt-provider", attrgetter("forwarding")),
    ),
    Difference(
        "A proxy with an authorizer refuses paths with dot segments",
        d.extensions_where(lambda row: row.name == scope.EXT_AUTHZ),
    ),
    Difference(
        "An intention that restricts a source denies its other spellings", d.sources_in_another_case
    ),
    Difference("Calls fail over as soon as a connection fails", _PROXIES),
    Difference("Proxies renew their pooled HTTP connections", _PROXIES),
    Difference("The TCP check of a proxy's own port", _PROXIES),
    Difference("A request has no timeout by default, instead of Consul's 15 s", _HTTP_SERVICES),
    Difference("Requests reach the application as they were sent", _HTTP_SERVICES),
    Difference("Silent connections and streams stay open inside the mesh", _PROXIES),
    Difference(
        "Prepared queries as upstreams run every 2 s instead of 30 s",
        d.services_where(
            lambda row: any(
                up.destination_type == "prepared_query" for up in row.proxy.upstreams or ()
            )
        ),
    ),
    Difference("A host name stands for all its addresses", d.hosts_of_gateways),
    Difference(
        "Proxies use the protocol of their config entries",
        d.setting("enable_central_service_config", is_affected=lambda is_on: not is_on),
    ),
    Difference(
        "A route with an invalid regular expression is left out and logged",
        d.entries_where(
            "service-router",
            lambda entry: any(
                route_problem(route, shares_routes=True) for route in entry.routes or ()
            ),
        ),
    ),
    Difference(
        "An exposed check runs directly if its sidecar cannot serve it",
        d.services_where(lambda row: row.proxy.expose.checks),
    ),
    Difference("The audit log has one line per request", d.setting("audit", "audit.sinks")),
    Difference("An agent starts without syslog", d.setting("enable_syslog", "log.enable_syslog")),
    Difference("Metrics have Consul's names if they measure the same", _METRICS_SINKS),
    Difference("Profiles show Python's tasks in place of goroutines", d.setting("enable_debug")),
    Difference("An agent holds about 30,000 services and checks", d.large_nodes),
    Difference("// and .. are part of a key, name or ID", attrgetter("odd_keys")),
    Difference("A key with the segment .., or a space at either end", attrgetter("odd_keys")),
    Difference(
        "Intentions can be written by ID after config write",
        d.either(d.entries_where("service-intentions"), d.rows_where(INTENTIONS)),
    ),
    Difference("The CA signs one identity per certificate", d.own_root),
    Difference(
        "An application with the protocol http2 or grpc always gets HTTP/2",
        d.with_protocol("http2", "grpc"),
    ),
    Difference(
        "Clusters for failover have other names",
        d.entries_where("service-resolver", attrgetter("failover")),
    ),
    Difference(
        "A gateway leads to peers only from registered addresses or peering_source_cidrs",
        d.peerings,
    ),
    Difference(
        "A gateway leads to other datacenters only from registered addresses or federation_source_cidrs",
        d.federated_gateways,
    ),
    Difference("A proxy connects to a TCP application only after the caller's handshake", _PROXIES),
    Difference(
        "A sidecar with envoy_public_listener_json accepts no calls of peers",
        d.with_peerings(
            d.either(
                d.services_where(lambda service: d.has_public_listener(service.proxy)),
                d.entries_where("proxy-defaults", d.has_public_listener),
            )
        ),
    ),
    Difference(
        "A mesh gateway does not serve an exported service whose router",
        d.with_peerings(
            d.either(
                d.entries_where("service-router", d.names_client_cert),
                d.entries_where("service-splitter", d.names_client_cert),
            )
        ),
    ),
    Difference("A target in a peer ends the discovery chain", d.resolved_peer_targets),
    Difference(
        "A transparent proxy calls an imported service only by its virtual IP", d.tagged_imports
    ),
    Difference(
        "An upstream's own protocol overrides the one that its peer announces",
        d.services_where(
            lambda service: any(
                row.destination_peer and (row.config or {}).get("protocol")
                for row in service.proxy.upstreams or ()
            )
        ),
    ),
    Difference("X-Forwarded-Client-Cert describes only the caller", _HTTP_SERVICES),
    Difference(
        "The wildcard of an ingress gateway misses a service of which only a proxy is registered",
        d.wildcard_gateways,
    ),
    Difference("connect envoy refuses no version of Envoy", _PROXIES),
    Difference(
        "At a gateway, a call without a subset reaches all instances",
        d.entries_where("service-resolver", attrgetter("default_subset")),
    ),
    Difference(
        "If an agent advertises an IPv6 address, its Envoy sidecars use both families",
        d.setting("advertise_addr", "addresses.advertise", lambda host: ":" in host),
    ),
    Difference(
        "A server opens 8503 by default only if it has a certificate and no ports.grpc",
        d.closed_grpc_port,
    ),
    Difference(
        "auto_config refuses node names with brackets",
        d.setting("auto_config.authorization", "auto_config.rules"),
    ),
)
