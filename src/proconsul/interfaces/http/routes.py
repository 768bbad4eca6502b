"""The route table (`agent/http_register.go`), to which all new endpoints are added."""

from __future__ import annotations

from proconsul.agent.agent import Agent
from proconsul.config.runtime import RuntimeConfig
from proconsul.interfaces.http import (
    agent,
    agent_ca,
    agent_services,
    catalog,
    config,
    connect,
    coordinate,
    discovery_chain,
    federation,
    health,
    intentions,
    invitations,
    kv,
    machines,
    operator,
    ops,
    peering,
    pprof,
    prepared_query,
    promotion,
    relays,
    session,
    txn,
    ui,
    ui_mesh,
    unsupported,
    virtual_ips,
)
from proconsul.interfaces.http.acl import endpoints as acl
from proconsul.interfaces.http.acl import legacy as acl_legacy
from proconsul.interfaces.http.acl import logins as acl_logins
from proconsul.interfaces.http.acl import permissions as acl_permissions
from proconsul.interfaces.http.acl import templates as acl_templates
from proconsul.interfaces.http.acl import tokens as acl_tokens
from proconsul.interfaces.http.api import Handler, HttpApi, Route
from proconsul.interfaces.http.diagnostics import mesh_why, probes
from proconsul.interfaces.http.metrics_proxy import metrics_proxy
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc.table import Cost
from proconsul.runtime.workers import load

GET = ("GET",)
PUT = ("PUT",)
POST = ("POST",)
ANY = ("GET", "PUT", "POST", "DELETE", "HEAD", "PATCH", "OPTIONS")
"""For handlers that check the method themselves."""
ROW = ("GET", "PUT", "DELETE")

POINT = Cost.POINT
ROWS = Cost.ROWS
WRITE = Cost.WRITE
SIGNING = Cost.SIGNING
EVERYBODY = Cost.EVERYBODY

RouteSpec = tuple[str, Cost, tuple[str, ...], Handler]
"""A pattern, the cost of its most expensive request for this agent, the methods and the handler."""

ACL_ROUTES: tuple[RouteSpec, ...] = tuple(
    (pattern, cost, methods, acl.with_acls(handler))
    for pattern, cost, methods, handler in (
        ("/v1/acl/bootstrap", WRITE, PUT, acl.bootstrap),
        ("/v1/acl/replication", POINT, GET, acl.replication),
        ("/v1/acl/create", WRITE, PUT, acl_legacy.create),
        ("/v1/acl/update", WRITE, PUT, acl_legacy.update),
        ("/v1/acl/destroy/", WRITE, PUT, acl_legacy.destroy),
        ("/v1/acl/info/", POINT, GET, acl_legacy.info),
        ("/v1/acl/clone/", WRITE, PUT, acl_legacy.clone),
        ("/v1/acl/list", ROWS, GET, acl_legacy.every),
        ("/v1/acl/login", WRITE, POST, acl_logins.login),
        ("/v1/acl/logout", WRITE, POST, acl_logins.logout),
        ("/v1/acl/policies", ROWS, GET, acl.policies),
        ("/v1/acl/policy", WRITE, PUT, acl.create_policy),
        ("/v1/acl/policy/", WRITE, ROW, acl.policy),
        ("/v1/acl/policy/name/", POINT, GET, acl.policy_by_name),
        ("/v1/acl/roles", ROWS, GET, acl.roles),
        ("/v1/acl/role", WRITE, PUT, acl.set_role),
        ("/v1/acl/role/", WRITE, ROW, acl.role),
        ("/v1/acl/role/name/", POINT, GET, acl.role_by_name),
        ("/v1/acl/rules/translate", WRITE, POST, acl.translate_rules),
        ("/v1/acl/rules/translate/", POINT, GET, acl.translate_token),
        ("/v1/acl/tokens", ROWS, GET, acl_tokens.tokens),
        ("/v1/acl/token", WRITE, PUT, acl_tokens.create_token),
        ("/v1/acl/token/self", POINT, GET, acl_tokens.own_token),
        ("/v1/acl/token/", WRITE, ROW, acl_tokens.token),
        ("/v1/acl/binding-rules", ROWS, GET, acl_logins.rules),
        ("/v1/acl/binding-rule", WRITE, PUT, acl_logins.set_rule),
        ("/v1/acl/binding-rule/", WRITE, ROW, acl_logins.rule),
        ("/v1/acl/auth-methods", ROWS, GET, acl_logins.auth_methods),
        ("/v1/acl/auth-method", WRITE, PUT, acl_logins.set_auth_method),
        ("/v1/acl/auth-method/", WRITE, ROW, acl_logins.auth_method),
        ("/v1/acl/templated-policies", POINT, GET, acl_templates.templates),
        ("/v1/acl/templated-policy/name/", POINT, GET, acl_templates.template),
        ("/v1/acl/templated-policy/preview/", POINT, POST, acl_templates.preview),
        ("/v1/internal/acl/rights", ROWS, GET, acl_permissions.permissions),
        ("/v1/internal/acl/authorize", ROWS, POST, acl_tokens.authorize),
    )
)
"""All of them return 401 while ACLs are disabled."""


def routes() -> dict[str, Route]:
    """Returns all endpoints by pattern. A pattern that ends with `/` matches all paths below it."""
    table: tuple[RouteSpec, ...] = (
        ("/v1/agent/self", POINT, GET, agent.self_),
        ("/v1/agent/version", POINT, GET, agent.version),
        ("/v1/agent/host", POINT, GET, agent.host),
        ("/v1/agent/members", ROWS, GET, agent.members),
        ("/v1/agent/metrics", ROWS, GET, agent.metrics),
        ("/v1/agent/metrics/stream", ROWS, GET, agent.metrics_stream),
        ("/v1/agent/maintenance", WRITE, PUT, agent.maintenance),
        ("/v1/agent/reload", WRITE, PUT, agent.reload),
        ("/v1/agent/join/", EVERYBODY, PUT, agent.join),
        ("/v1/agent/monitor", POINT, GET, agent.monitor),
        ("/v1/agent/leave", EVERYBODY, PUT, agent.leave),
        ("/v1/agent/force-leave/", EVERYBODY, PUT, agent.force_leave),
        ("/v1/agent/services", ROWS, GET, agent_services.services),
        ("/v1/agent/service/", POINT, GET, agent_services.service),
        ("/v1/agent/service/register", WRITE, PUT, agent_services.register_service),
        ("/v1/agent/service/deregister/", WRITE, PUT, agent_services.deregister_service),
        ("/v1/agent/service/maintenance/", WRITE, PUT, agent_services.service_maintenance),
        ("/v1/agent/health/service/id/", ROWS, GET, agent_services.health_by_id),
        ("/v1/agent/health/service/name/", ROWS, GET, agent_services.health_by_name),
        ("/v1/agent/checks", ROWS, GET, agent_services.checks),
        ("/v1/agent/check/register", WRITE, PUT, agent_services.register_check),
        ("/v1/agent/check/deregister/", WRITE, PUT, agent_services.deregister_check),
        ("/v1/agent/check/pass/", WRITE, PUT, agent_services.pass_check),
        ("/v1/agent/check/warn/", WRITE, PUT, agent_services.warn_check),
        ("/v1/agent/check/fail/", WRITE, PUT, agent_services.fail_check),
        ("/v1/agent/check/update/", WRITE, PUT, agent_services.update_check),
        ("/v1/agent/token/", WRITE, PUT, acl.with_acls(acl_legacy.agent_token)),
        *ACL_ROUTES,
        ("/v1/catalog/register", WRITE, PUT, catalog.register),
        ("/v1/catalog/deregister", WRITE, PUT, catalog.deregister),
        ("/v1/catalog/datacenters", POINT, GET, catalog.datacenters),
        ("/v1/catalog/nodes", ROWS, GET, catalog.nodes),
        ("/v1/catalog/services", ROWS, GET, catalog.services),
        ("/v1/catalog/service/", ROWS, GET, catalog.service),
        ("/v1/catalog/node/", ROWS, GET, catalog.node),
        ("/v1/catalog/node-services/", ROWS, GET, catalog.node_services),
        ("/v1/catalog/gateway-services/", ROWS, GET, catalog.gateway_services),
        ("/v1/config", WRITE, PUT, config.apply),
        ("/v1/config/", ROWS, ("GET", "DELETE"), config.config),
        ("/v1/discovery-chain/", ROWS, ("GET", "POST"), discovery_chain.read),
        ("/v1/connect/intentions", ROWS, ("GET", "POST"), intentions.intentions),
        ("/v1/connect/intentions/", ROWS, ("GET", "PUT", "DELETE"), intentions.intention),
        ("/v1/connect/intentions/exact", ROWS, ROW, intentions.exact),
        ("/v1/connect/intentions/match", ROWS, GET, intentions.match),
        ("/v1/connect/intentions/check", ROWS, GET, intentions.check),
        ("/v1/internal/service-virtual-ip", WRITE, PUT, virtual_ips.assign),
        ("/v1/connect/ca/roots", POINT, GET, coordinate.ca_roots),
        ("/v1/agent/connect/ca/roots", POINT, GET, coordinate.agent_ca_roots),
        ("/v1/agent/connect/ca/leaf/", SIGNING, GET, connect.leaf),
        ("/v1/agent/connect/authorize", ROWS, ("POST",), connect.authorize),
        ("/v1/connect/ca/configuration", SIGNING, ("GET", "PUT"), connect.configuration),
        ("/v1/coordinate/update", WRITE, PUT, coordinate.coordinate_update),
        ("/v1/coordinate/datacenters", ROWS, GET, coordinate.coordinate_datacenters),
        ("/v1/coordinate/nodes", ROWS, GET, coordinate.coordinate_nodes),
        ("/v1/coordinate/node/", POINT, GET, coordinate.coordinate_node),
        ("/v1/event/fire/", EVERYBODY, PUT, ops.event_fire),
        ("/v1/event/list", ROWS, GET, ops.event_list),
        ("/v1/operator/agent-ca", EVERYBODY, GET, agent_ca.status),
        ("/v1/operator/agent-ca/rotate", WRITE, PUT, agent_ca.rotate),
        ("/v1/operator/machines", ROWS, GET, machines.list_all),
        ("/v1/operator/machines/revoke", WRITE, PUT, machines.revoke),
        ("/v1/operator/machines/services", WRITE, ("PUT", "DELETE"), machines.grant),
        ("/v1/internal/machine-tokens", WRITE, PUT, machines.claim_tokens),
        ("/v1/operator/keyring", EVERYBODY, ops.KEYRING_METHODS, ops.keyring),
        ("/v1/operator/raft/configuration", POINT, GET, operator.raft_configuration),
        ("/v1/operator/raft/peer", WRITE, ("DELETE",), operator.raft_peer),
        ("/v1/operator/federation/invitation", WRITE, PUT, invitations.create),
        ("/v1/operator/federation/invitation/", WRITE, ("DELETE",), invitations.revoke),
        ("/v1/operator/federation/invitations", ROWS, GET, invitations.list_all),
        ("/v1/operator/federation/promote/", WRITE, ("GET", "PUT"), promotion.promote),
        ("/v1/operator/federation/remove/", ROWS, ROW, _of_inventory("remove", "removal")),
        ("/v1/operator/federation/relays", WRITE, ("GET", "PUT"), relays.relays),
        ("/v1/operator/federation/primary", ROWS, GET, promotion.primary),
        ("/v1/operator/federation/conflicts", ROWS, ("GET", "DELETE"), promotion.conflicts),
        ("/v1/operator/federation/follow-primary", WRITE, PUT, federation.follow_primary),
        ("/v1/operator/raft/transfer-leader", WRITE, POST, operator.transfer_leader),
        (
            "/v1/operator/autopilot/configuration",
            WRITE,
            ("GET", "PUT"),
            operator.autopilot_configuration,
        ),
        ("/v1/operator/autopilot/health", POINT, GET, operator.server_health),
        ("/v1/operator/autopilot/state", POINT, GET, operator.autopilot_state),
        ("/v1/operator/usage", EVERYBODY, GET, operator.usage),
        ("/v1/catalog/connect/", ROWS, GET, catalog.connect),
        ("/v1/health/connect/", ROWS, GET, health.connect),
        ("/v1/health/ingress/", ROWS, GET, health.ingress),
        ("/v1/internal/ui/metrics-proxy/", ROWS, GET, metrics_proxy),
        ("/v1/internal/ui/nodes", ROWS, GET, ui.nodes),
        ("/v1/internal/ui/node/", ROWS, GET, ui.node),
        ("/v1/internal/ui/services", ROWS, GET, ui.services),
        ("/v1/internal/ui/exported-services", ROWS, GET, ui.exported_services),
        ("/v1/internal/ui/gateway-services-nodes/", ROWS, GET, ui.gateway_services),
        ("/v1/internal/ui/catalog-overview", ROWS, GET, ui_mesh.catalog_overview),
        ("/v1/internal/ui/gateway-intentions/", ROWS, GET, ui_mesh.gateway_intentions),
        ("/v1/internal/ui/service-topology/", ROWS, GET, ui_mesh.service_topology),
        ("/v1/health/node/", ROWS, GET, health.node),
        ("/v1/health/checks/", ROWS, GET, health.checks),
        ("/v1/health/state/", ROWS, GET, health.state),
        ("/v1/health/service/", ROWS, GET, health.service),
        ("/v1/internal/federation-states", ROWS, GET, federation.states),
        ("/v1/internal/federation-states/mesh-gateways", ROWS, GET, federation.mesh_gateways),
        ("/v1/internal/federation-state/", POINT, GET, federation.state),
        ("/v1/internal/federation/matrix", EVERYBODY, GET, probes.matrix),
        ("/v1/internal/federation/servers", EVERYBODY, GET, probes.servers),
        ("/v1/internal/federation/history", EVERYBODY, GET, probes.history),
        ("/v1/internal/federation/impact", ROWS, GET, _of_inventory("impact")),
        ("/v1/internal/federation/test", ROWS, GET, probes.path),
        ("/v1/internal/federation-status", EVERYBODY, GET, federation.status),
        ("/v1/internal/peering-status", ROWS, GET, probes.peering_status),
        ("/v1/internal/mesh/why", ROWS, GET, mesh_why.why),
        ("/v1/internal/federation/services", ROWS, GET, ui.services_everywhere),
        ("/v1/internal/federation/calls", ROWS, GET, _of_inventory("calls")),
        ("/v1/internal/federation/what-if", ROWS, GET, _of_inventory("what_if")),
        ("/v1/internal/certificates", ROWS, GET, _of_inventory("certificates")),
        ("/v1/kv/", ROWS, ("GET", "PUT", "DELETE"), kv.kv),
        ("/v1/peering/token", WRITE, POST, peering.generate_token),
        ("/v1/peering/establish", WRITE, POST, peering.establish),
        ("/v1/peering/", WRITE, ("GET", "DELETE"), peering.peering),
        ("/v1/peerings", ROWS, GET, peering.peerings),
        ("/v1/exported-services", ROWS, GET, peering.exported_services),
        ("/v1/imported-services", ROWS, GET, peering.imported_services),
        ("/v1/query", ROWS, ("GET", "POST"), prepared_query.general),
        ("/v1/query/", ROWS, ANY, prepared_query.specific),
        ("/v1/session/create", WRITE, PUT, session.create),
        ("/v1/session/destroy/", WRITE, PUT, session.destroy),
        ("/v1/session/renew/", WRITE, PUT, session.renew),
        ("/v1/session/info/", POINT, GET, session.info),
        ("/v1/session/node/", ROWS, GET, session.node),
        ("/v1/session/list", ROWS, GET, session.every),
        ("/v1/snapshot", ROWS, ("GET", "PUT"), operator.snapshot),
        ("/v1/status/leader", POINT, GET, health.leader),
        ("/v1/status/peers", POINT, GET, health.peers),
        ("/v1/txn", ROWS, PUT, txn.txn),
        ("/debug/pprof/", ROWS, GET, pprof.pprof),
        *((pattern, POINT, ANY, handler) for pattern, handler in unsupported.handlers().items()),
    )
    return {entry[0]: Route(*entry) for entry in table}


def _of_inventory(name: str, module_name: str = "inventory") -> Handler:
    """Returns a handler that needs the inventory. Importing it takes long, so a thread does that on
    demand."""

    async def handler(api: HttpApi, req: ApiRequest) -> Response:
        module = await load(f"proconsul.interfaces.http.diagnostics.{module_name}")
        response: Response = await getattr(module, name)(api, req)
        return response

    return handler


def build_api(agent: Agent, config: RuntimeConfig, *more: Route) -> HttpApi:
    """Returns the API of an agent, for `HttpServer`. `more` are routes that the configuration adds."""
    return HttpApi(agent, config, routes() | {route.pattern: route for route in more})
