"""The operations for config entries and discovery chains."""

from proconsul.domain.base import Uint64
from proconsul.domain.mesh.config_entries.directories import DirectoryRecords
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.review.types import Review
from proconsul.interfaces.http import config, discovery_chain
from proconsul.interfaces.http.operation import (
    ABSENT,
    NOT_FOUND,
    NOT_IMPLEMENTED,
    ApiOperation,
    Deferred,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.shapes.common import EmptyObject
from proconsul.interfaces.http.shapes.mesh import (
    DirectoryTransaction,
    DirectoryTransactionResult,
    DiscoveryChainResult,
    ReviewedChanges,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="config.put",
        route="PUT /v1/config",
        handler=config.apply,
        cost=Cost.WRITE,
        description=(
            "Creates or replaces a config entry. The body is the [entry](config-entries.md) as "
            "JSON. It returns `true`, or `false` if `cas` fails. The header `X-Proconsul-Warning` "
            "says if [branches](../how-to/branches.md#share-a-config-entry) do not get all of it, "
            "or if an intention or a group names a datacenter that is not known."
        ),
        needs=["service:write on the service"],
        acl_note="That is for the example: [each kind](config-entries.md) has its own.",
        parameters=[
            QueryParameter(
                "cas",
                Uint64,
                "Writes only if the entry has this `ModifyIndex`. 0 means that it must not exist",
            )
        ],
        body=ConfigEntry,
        returns=bool,
        example_body='{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}',
    ),
    ApiOperation(
        id="config.list",
        route="GET /v1/config/:kind",
        handler=config.list_all,
        cost=Cost.ROWS,
        description="Lists the config entries of a kind. Unlike in Consul, `filter` works for every kind.",
        needs=[],
        filtered_by=["service:read on the service"],
        acl_note="That is for the example: [each kind](config-entries.md) has its own.",
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        returns=list[ConfigEntry],
        statuses=[NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="config.get",
        route="GET /v1/config/:kind/:name",
        handler=config.get,
        cost=Cost.ROWS,
        description="Returns a config entry, or 404.",
        needs=["service:read on the service"],
        acl_note="That is for the example: [each kind](config-entries.md) has its own.",
        supports=Supports.READ_OPTIONS,
        returns=ConfigEntry,
        statuses=[ABSENT, NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="config.delete",
        route="DELETE /v1/config/:kind/:name",
        handler=config.delete,
        cost=Cost.ROWS,
        description="Deletes a config entry. That is refused if other entries would become invalid.",
        needs=["service:write on the service"],
        acl_note="That is for the example: [each kind](config-entries.md) has its own.",
        parameters=[
            QueryParameter(
                "cas",
                Uint64,
                "Deletes only if the entry has this `ModifyIndex`, and returns whether it did",
                returns=bool,
            )
        ],
        returns=EmptyObject,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="config.directories",
        route="GET /v1/internal/config/directories",
        handler=config.directories,
        cost=Cost.ROWS,
        description=(
            "Lists what each [directory](../how-to/shared-data.md#keep-config-entries-in-git) has applied. "
            "The read is always consistent."
        ),
        needs=[],
        acl_note="A record has only the claims for the entries that the token may read.",
        supports=Supports.DC,
        returns=DirectoryRecords,
    ),
    ApiOperation(
        id="config.transact",
        route="PUT /v1/internal/config/transaction",
        handler=config.transact,
        cost=Cost.WRITE,
        description=(
            "Changes several config entries atomically. `config apply` uses it, and records what "
            "the directory has applied. Only the final state has to be valid. The body may have "
            "8 MiB."
        ),
        needs=["service:write on the service"],
        acl_note="Each change needs the permission to write its entry, even with the `Op` `keep`.",
        traits=Trait.OWN_BODY_LIMIT,
        body=DirectoryTransaction,
        returns=DirectoryTransactionResult,
        example_body=(
            '{"Directory": "policy", "Changes": [{"Op": "upsert", "Kind": "service-resolver", '
            '"Name": "web", "Entry": {"Kind": "service-resolver", "Name": "web"}}]}'
        ),
    ),
    ApiOperation(
        id="config.review",
        route="POST /v1/internal/config/review",
        handler=Deferred("proconsul.interfaces.http.review", "review"),
        cost=Cost.ROWS,
        description=(
            "Has the servers review changes of config entries or intentions, and changes nothing. The "
            "response has a `Refusal`, or `Remarks`: which calls they open and close, which denials they "
            "override, and which names match nothing. Older agents respond with 404, and older servers "
            "with 501."
        ),
        needs=["intention:write on the destination"],
        acl_note="That is for the example: each change needs the permissions of its write.",
        traits=Trait.OWN_BODY_LIMIT,
        body=ReviewedChanges,
        returns=Review,
        statuses=[NOT_IMPLEMENTED],
        example_body=(
            '{"Changes": [{"Intention": {"SourceName": "shop", "DestinationName": "db", "Action": "deny"}}]}'
        ),
    ),
    ApiOperation(
        id="config.protocols",
        route="GET /v1/internal/config/protocols",
        handler=Deferred("proconsul.interfaces.http.diagnostics.inventory", "protocols"),
        cost=Cost.ROWS,
        description=(
            "Lists the services of all datacenters whose protocol follows the primary's config "
            "entries. A review names those that a change would affect."
        ),
        needs=["service:read on any service"],
        acl_note="It lists only the services that the token may read.",
        returns=Deferred("proconsul.diagnostics.inventory.protocols", "InheritingServices"),
    ),
    ApiOperation(
        id="mesh.discovery_chain",
        route="GET /v1/discovery-chain/:service",
        handler=discovery_chain.read,
        cost=Cost.ROWS,
        description=(
            "Returns the routing of a service, compiled from its config entries. The `Chain` has a "
            "`Protocol`, a `StartNode`, `Nodes` for routers, splitters and resolvers, and their "
            "`Targets`."
        ),
        needs=["service:read on the service"],
        supports=Supports.READ_OPTIONS | Supports.CACHED,
        traits=Trait.ERRORS_HAVE_INDEX,
        parameters=[
            QueryParameter("compile-dc", str, "Compiles the chain for callers in this datacenter")
        ],
        returns=DiscoveryChainResult,
    ),
    ApiOperation(
        id="mesh.discovery_chain_with_overrides",
        route="POST /v1/discovery-chain/:service",
        handler=discovery_chain.read_overridden,
        cost=Cost.ROWS,
        description=(
            "Returns the routing of a service for a proxy with settings of its own. The example "
            "has all fields of the body."
        ),
        needs=["service:read on the service"],
        supports=Supports.READ_OPTIONS | Supports.CACHED,
        parameters=[
            QueryParameter("compile-dc", str, "Compiles the chain for callers in this datacenter")
        ],
        body=discovery_chain.DiscoveryChainOverrides,
        returns=DiscoveryChainResult,
        example_body=(
            '{"OverrideProtocol": "tcp", "OverrideConnectTimeout": "2s", "OverrideMeshGateway": '
            '{"Mode": "local"}}'
        ),
    ),
)
