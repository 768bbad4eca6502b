"""Two datacenters in memory, whose real endpoints answer the requests of `mesh why`."""

from datetime import UTC, datetime
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec

from proconsul.diagnostics.calls import collector, facts
from proconsul.diagnostics.calls.report import Report
from proconsul.domain.acl import enforce
from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.catalog import types as catalog
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import types as connect
from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as intention
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.edge.inspection.endpoints import edge_inspection
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.pki.ca import create_root
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory, registration

NOW = datetime(2030, 1, 1, tzinfo=UTC)
CLUSTER = "11111111-2222-3333-4444-555555555555"


def certificate(made: datetime = NOW) -> str:
    return create_root(SigningId(CLUSTER), "ca", ec.generate_private_key(ec.SECP256R1()), 1, made)


ROOT = connect.CARoot(id="first", active=True, root_cert=certificate())
ROOTS = connect.IndexedCARoots(active_root_id="first", trust_domain="a.consul", roots=[ROOT])


class Datacenter(ServerInMemory):
    def __init__(self, name: str) -> None:
        super().__init__(name, name, connect_enabled=True)
        self.serve(config_entries(self), intentions(self), edge_inspection(self))
        request = connect.CARequest(
            op=connect.CA_SET_CONFIG, config=connect.CAConfiguration(CLUSTER)
        )
        run_blocking(self.apply(MessageType.CONNECT_CA, request))
        self.authorizer: Authorizer = AllowAll()
        self.failure: Exception | None = None
        self.fixed: dict[str, Any] = {
            methods.CONNECT_CA_ROOTS: ROOTS,
            methods.CONNECT_CA_ANCHORS: MeshAnchors(),
        }
        """Responses or errors that take the place of endpoints."""

    def register(
        self,
        name: str,
        status: str = "passing",
        node: str = "n1",
        check: str = "tcp",
        **fields: Any,
    ) -> None:
        service = catalog.NodeService(id=name, service=name, port=80, **fields)
        health = catalog.HealthCheck(
            check_id=name, name="up", status=status, service_id=name, type=check, output="refused"
        )
        self.handle(
            methods.CATALOG_REGISTER, registration(node=node, service=service, check=health)
        )

    def sidecar(
        self, name: str, *upstreams: catalog.Upstream, protocol: str = "", **fields: Any
    ) -> None:
        proxy = catalog.ConnectProxyConfig(
            name, upstreams=[*upstreams], config={"protocol": protocol}
        )
        self.register(f"{name}-sidecar-proxy", kind=catalog.CONNECT_PROXY, proxy=proxy, **fields)

    def configure(self, kind: str, name: str, **fields: Any) -> None:
        entry = from_map({"Kind": kind, "Name": name, **fields})
        self.handle(
            methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("upsert", self.datacenter, entry)
        )

    def intend(self, source: str, destination: str, action: str) -> None:
        rule = intention.Intention(source_name=source, destination_name=destination, action=action)
        self.handle(
            methods.INTENTION_APPLY, intention.IntentionRequest(op="create", intention=rule)
        )


class TwoDatacenters:
    def __init__(self) -> None:
        self.dc1 = Datacenter("dc1")
        self.dc2 = Datacenter("dc2")
        self.default_allows = True

    def gateway(self, where: Datacenter, status: str = "passing") -> None:
        where.register("gateway", status, kind=catalog.MESH_GATEWAY)
        rows = where.handle(
            methods.HEALTH_SERVICE_NODES, ServiceSpecificRequest(service_name="gateway")
        ).nodes
        request = FederationStateRequest(op="upsert", state=FederationState(where.datacenter, rows))
        for server in (self.dc1, self.dc2):
            run_blocking(server.apply(MessageType.FEDERATION_STATE, request))

    def why(
        self,
        source: str = "web",
        datacenter: str = "dc1",
        upstream: str = "",
        home: str = "",
        destination: str = "api",
    ) -> Report:
        """Asks an agent of dc1 about a call. With `home="dc1"`, it also measures."""
        call = facts.MeshCall(source, destination, datacenter, upstream)
        known = facts.Facts(call, self.dc1.authorizer, self.default_allows, NOW, home)
        report = run_blocking(collector.explain(known, "secret", self.rpc))
        assert not known.missing
        assert (report.problem is None) == (report.verdict == "works")
        return report

    def outcome(self, source: str = "web", **where: str) -> str:
        report = self.why(source, **where)
        hop = report.problem
        return f"{report.verdict} at {hop.hop}: {hop.cause}" if hop else "works"

    async def rpc(self, method: Method, request: Any) -> Any:
        assert request.token == "secret"
        if method == methods.CATALOG_LIST_DATACENTERS:
            return ["dc1", "dc2"]
        server = {"dc1": self.dc1, "dc2": self.dc2}.get(request.datacenter)
        if server is None:
            raise NoPathToDatacenterError
        fixed = server.failure or server.fixed.get(method)
        if isinstance(fixed, Exception):
            raise fixed
        if method == methods.ACL_AUTHORIZE:
            return enforce.authorize_all(server.authorizer, request.requests)
        return fixed or await server.table[method].handler(request, Call(server.authorizer, None))


def to_api(datacenter: str = "", mode: str = "", **fields: Any) -> catalog.Upstream:
    return catalog.Upstream(
        destination_name="api",
        datacenter=datacenter,
        mesh_gateway=catalog.MeshGatewayConfig(mode),
        **{"local_bind_port": 9000, **fields},
    )
