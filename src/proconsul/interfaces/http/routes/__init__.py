"""All operations of the HTTP API. Each is declared once, in a module of this package (docs/design/rpc.md)."""

from proconsul.agent.agent import Agent
from proconsul.config.runtime import RuntimeConfig
from proconsul.interfaces.http import unsupported
from proconsul.interfaces.http.api import HttpApi, Route
from proconsul.interfaces.http.dispatch import ALL_METHODS, build_routes
from proconsul.interfaces.http.operation import ApiArea, Trait
from proconsul.interfaces.http.routes import (
    acl_legacy,
    acl_logins,
    acl_policies,
    acl_tokens,
    agent,
    agent_services,
    catalog,
    config_entries,
    connections,
    coordinates,
    events,
    federation,
    federation_reports,
    greeting,
    health,
    intentions,
    introspection,
    kv,
    machines,
    mesh,
    operator,
    overviews,
    peering,
    people,
    queries,
)
from proconsul.rpc.table import Cost

AREAS = (
    ApiArea(
        name="acl",
        title="ACLs",
        intro=(
            "These routes get 401 while ACLs are disabled. Policies, roles and global tokens are "
            "written in the primary datacenter. Each datacenter has its own local tokens, auth "
            "methods and binding rules. [ACL rules](acl-rules.md) explains the text of policies."
        ),
        operations=acl_tokens.OPERATIONS
        + acl_policies.OPERATIONS
        + acl_logins.OPERATIONS
        + acl_legacy.OPERATIONS,
    ),
    ApiArea(
        name="agent",
        title="Agent",
        intro=(
            "These routes are about the agent that gets the request. It copies its services and "
            "checks to the catalog."
        ),
        operations=agent.OPERATIONS
        + agent_services.OPERATIONS
        + events.OPERATIONS
        + introspection.OPERATIONS,
    ),
    ApiArea(
        name="catalog",
        title="Catalog and health",
        intro=(
            "The catalog has all nodes, services and checks of a datacenter. To find instances to "
            "call, use `/v1/health/service`."
        ),
        operations=health.OPERATIONS
        + catalog.OPERATIONS
        + queries.OPERATIONS
        + coordinates.OPERATIONS,
    ),
    ApiArea(
        name="federation",
        title="Federation",
        intro=(
            "Changes and reports that concern several datacenters. Of these routes, Consul has "
            "only those for federation states."
        ),
        operations=federation.OPERATIONS + federation_reports.OPERATIONS + connections.OPERATIONS,
    ),
    ApiArea(
        name="kv",
        title="Keys and sessions",
        intro=(
            "Each datacenter has its own key-value store. A session owns locks on keys, and loses "
            "them when its node, its checks or its TTL fail."
        ),
        operations=kv.OPERATIONS,
    ),
    ApiArea(
        name="mesh",
        title="Service mesh",
        intro=(
            "Config entries and intentions are written in the primary datacenter, whichever agent "
            "gets the request, and are replicated to all others."
        ),
        operations=config_entries.OPERATIONS + intentions.OPERATIONS + mesh.OPERATIONS,
    ),
    ApiArea(
        name="operator",
        title="Operators",
        intro=(
            "Raft, autopilot, snapshots, gossip keys and the agents' CA. [Operating "
            "proconsul](../how-to/machines.md) says when to use them."
        ),
        operations=operator.OPERATIONS
        + machines.OPERATIONS
        + people.OPERATIONS
        + greeting.OPERATIONS,
    ),
    ApiArea(
        name="overviews",
        title="Overviews",
        intro=(
            "Summaries for the console and for Consul's UI. Without a leader, any server answers. "
            "Their shapes may change between releases."
        ),
        operations=overviews.OPERATIONS,
    ),
    ApiArea(
        name="peering",
        title="Cluster peering",
        intro=(
            "A [peering](../how-to/peering.md) belongs to the datacenter in which it was made. One "
            "side generates a token, and the other establishes the peering with it. Without a "
            "`peering` rule, the `operator` rule applies."
        ),
        operations=peering.OPERATIONS,
    ),
)
OPERATIONS = tuple(operation for area in AREAS for operation in area.operations)


def routes(*, with_console: bool = False) -> dict[str, Route]:
    """Returns the routes of the operations and of the features that we lack, by pattern."""
    served = (
        operation
        for operation in OPERATIONS
        if with_console or Trait.NEEDS_CONSOLE not in operation.traits
    )
    return build_routes(served) | {
        pattern: Route(pattern, Cost.POINT, ALL_METHODS, handler)
        for pattern, handler in unsupported.handlers().items()
    }


def build_api(agent: Agent, config: RuntimeConfig, *more: Route) -> HttpApi:
    """Returns the API of an agent, for `HttpServer`. `more` are routes that the configuration adds."""
    declared = routes(with_console=config.ui.enabled)
    return HttpApi(agent, config, declared | {route.pattern: route for route in more})
