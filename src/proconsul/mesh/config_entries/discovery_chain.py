"""`DiscoveryChain.Get` (agent/consul/discovery_chain_endpoint.go)."""

from copy import replace
from functools import partial

from msgspec import UNSET

from proconsul.acl.filtering import AclFilter
from proconsul.domain.catalog.bounds import long_name
from proconsul.domain.catalog.nearest import RANKING
from proconsul.domain.enrolment.namesakes import LOCAL_NAMESAKES
from proconsul.domain.errors import ConnectDisabledError
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.mesh.config_entries.resolve import Find
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.nearest import without_failover
from proconsul.domain.mesh.discovery_chain.types import (
    ChainEntries,
    CompileRequest,
    DiscoveryChainResponse,
)
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.mesh.config_entries.admission import require_for_entries
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, refuse
from proconsul.state import virtual_ips
from proconsul.state.watch import QueryResult


class DiscoveryChain:
    """Answers where requests for a service go."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)

    async def get(self, request: DiscoveryChainRequest, call: Call) -> DiscoveryChainResponse:
        call.authorizer.require("service:read", request.name)
        if not request.name:
            raise RequestError("Must provide service name")
        refuse(
            long_name(
                Name=request.name,
                EvaluateInDatacenter=request.evaluate_in_datacenter,
                OverrideProtocol=request.override_protocol,
                OverrideMeshGateway=request.override_mesh_gateway.mode,
            )
        )
        store = self._context.store

        def query(_acl: AclFilter) -> QueryResult[DiscoveryChainResponse]:
            require_for_entries(store, request.name, call.authorizer.service_read)
            index, response, watch = store.config_entries.read(partial(self._compiled, request))
            watch = watch.merged(
                store.connect.config().watch,
                store.metadata.watch(RANKING),
                store.metadata.watch(ROLES),
                store.metadata.watch(LOCAL_NAMESAKES),
            )
            index = max(index, store.metadata.last_write(), store.connect.trust_domain_index)
            if self._partition(request):
                addresses = store.virtual_ips_version([request.name])
                index = max(index, addresses.index)
                watch = watch.merged(addresses.watch)
            return QueryResult(index, response, watch)

        return await self._scanner.scan("Get", request, call, query, until_changed=True)

    def _partition(self, request: DiscoveryChainRequest) -> str:
        return "default" if request.any_form or request.evaluate_in_partition is not UNSET else ""

    def _compiled(self, request: DiscoveryChainRequest, find: Find) -> DiscoveryChainResponse:
        entries = ChainEntries.of(find, self._context.membership.refresh().roles)
        if request.without_nearest:
            entries = replace(entries, failover=lambda _service: None)
        elif local := self._context.store.metadata.get(LOCAL_NAMESAKES).value:
            entries = without_failover(entries, local)
        config = self._context.store.connect.config().value
        if config is None:
            raise RequestError("no cluster ca config setup")
        if not config.cluster_id:
            raise RequestError("no cluster trust domain setup")
        here = self._context.datacenter
        compiled = compile_chain(
            CompileRequest(
                service=request.name,
                datacenter=request.evaluate_in_datacenter or here,
                trust_domain=f"{config.cluster_id}.consul",
                use_datacenter=here,
                override_mesh_gateway=request.override_mesh_gateway.mode,
                override_protocol=request.override_protocol,
                override_connect_timeout_ns=request.override_connect_timeout_ns,
                ranking=self._context.store.metadata.get(RANKING).value or (),
                partition=self._partition(request),
            ),
            entries,
        )
        if compiled.partition and (
            row := virtual_ips.find(self._context.store.tables, request.name)
        ):
            compiled = replace(
                compiled,
                auto_virtual_ips=[row.address_in(self._context.store.tables.virtual_network)],
                manual_virtual_ips=list(row.manual_ips or ()),
            )
        return DiscoveryChainResponse(chain=compiled)

    def refuse_if_disabled(self, request: DiscoveryChainRequest) -> DiscoveryChainRequest:
        """Refuses requests if Connect is disabled, before they are forwarded."""
        if not self._context.config.connect.enabled:
            raise ConnectDisabledError
        return request
