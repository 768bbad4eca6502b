"""What proxies and operators read about peers: trust bundles, and exported and imported services."""

from copy import replace
from typing import Any
from uuid import uuid4

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.virtual_ips import ENABLED
from proconsul.domain.peering import types as p
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.peering.reads import ProxyReads
from proconsul.peering.shared_services import SharedServices
from proconsul.rpc import methods as m
from proconsul.rpc.table import EndpointTable, Method
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory, authorizer_for

WEB = 'service "web" { policy = "write" }'
EXPORTS = {"web": ["east", "future"], "consul": ["east"], "*": ["west"]}


class Site(ServerInMemory):
    """It has `web` and `db` in the mesh, the peers `east` and `west`, and `api` from `east`."""

    def __init__(self) -> None:
        super().__init__()
        owners = ProxyReads(self), SharedServices(self)
        self.table = EndpointTable(each for owner in owners for each in owner.endpoints())
        self.write(Type.RECORD, SystemMetadataEntry(ENABLED, "true"))
        for peer in ("east", "west"):
            self.write(Type.PEERING_WRITE, p.PeeringWriteRequest(p.Peering(str(uuid4()), peer)))
            bundle = p.TrustBundle(f"{peer}.consul", peer, root_pems=["root"])
            self.write(Type.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle))
        self.add("web")
        self.add("db")
        self.add("api", peer_name="east")
        services = [
            {"Name": name, "Consumers": [{"Peer": peer} for peer in peers]}
            for name, peers in EXPORTS.items()
        ]
        entry = from_map({"Kind": "exported-services", "Name": "default", "Services": services})
        self.write(
            Type.CONFIG_ENTRY, ConfigEntryRequest(datacenter="dc1", op="upsert", entry=entry)
        )

    def write(self, type_: Type, request: object, peer: str = "") -> None:
        run_blocking(self.apply(type_, request, peer=peer))

    def add(self, name: str, peer_name: str = "") -> None:
        proxy = c.ConnectProxyConfig(destination_service_name=name)
        for service in (
            c.NodeService(id=name, service=name),
            c.NodeService(kind=c.CONNECT_PROXY, id=f"{name}-p", service=f"{name}-p", proxy=proxy),
        ):
            row = replace(service, peer_name=peer_name)
            request = c.RegisterRequest(node="n1", service=row, peer_name=peer_name)
            self.write(Type.REGISTER, request, peer_name)

    def terminate(self, peer: str) -> None:
        row = self.store.peerings.get(peer).value
        self.write(Type.PEERING_TERMINATE, p.TerminateRequest(row.id if row else ""))

    def read(self, method: Method, rules: str | None = None, **fields: Any) -> Any:
        authorizer = None if rules is None else authorizer_for(rules)
        return self.handle(method, method.request(**fields), authorizer)

    def callers(self, service: str, kind: str = "") -> list[str]:
        found = self.read(m.PEERING_TRUST_BUNDLES, service_name=service, kind=kind)
        return [bundle.peer_name for bundle in found.bundles]


def test_a_sidecar_gets_only_the_roots_of_the_peers_that_may_call_it() -> None:
    site = Site()
    assert (site.callers("web"), site.callers("db")) == (["east", "west"], ["west"])
    assert site.callers("gateway", c.MESH_GATEWAY) == ["east", "west"]


def test_a_peering_that_has_ended_has_no_roots_exports_or_imports() -> None:
    site = Site()
    assert site.read(m.PEERING_TRUST_BUNDLE, name="east").bundle.trust_domain == "east.consul"
    site.terminate("east")
    assert site.read(m.PEERING_TRUST_BUNDLE, name="east").bundle is None
    assert site.callers("web") == site.callers("gateway", c.MESH_GATEWAY) == ["west"]
    assert list(site.read(m.INTERNAL_EXPORTED_SERVICES).services) == ["west"]
    assert not site.read(m.INTERNAL_LIST_IMPORTS).services


@pytest.mark.parametrize(
    ("method", "fields", "enough", "too_little"),
    [
        (m.PEERING_TRUST_BUNDLE, {"name": "east"}, WEB, WEB.replace("write", "read")),
        (m.PEERING_TRUST_BUNDLES, {"service_name": "web"}, WEB, WEB.replace("web", "db")),
        (m.INTERNAL_PEERED_UPSTREAMS, {}, WEB, WEB.replace("write", "read")),
        (m.INTERNAL_LIST_EXPORTS, {}, 'mesh = "read"', WEB),
        (m.INTERNAL_LIST_IMPORTS, {}, 'mesh = "read"', WEB),
    ],
)
def test_a_read_needs_its_permission(
    method: Method, fields: dict[str, str], enough: str, too_little: str
) -> None:
    site = Site()
    site.read(method, enough, **fields)
    with pytest.raises(PermissionDeniedError):
        site.read(method, too_little, **fields)


def test_exports_that_the_token_cannot_read_are_hidden() -> None:
    site = Site()
    web = [c.ServiceName("web")]
    assert site.read(m.INTERNAL_EXPORTED_SERVICES, WEB).services == {"east": web, "west": web}
    assert site.read(m.INTERNAL_EXPORTED_TO_PEER, WEB, peer_name="west").services == web
    assert (
        len(site.read(m.INTERNAL_EXPORTED_TO_PEER, 'mesh = "write"', peer_name="west").services)
        == 2
    )


def test_the_list_of_exports_expands_the_wildcard_and_omits_the_servers() -> None:
    site = Site()
    rows = site.read(m.INTERNAL_LIST_EXPORTS).services
    assert [(row.service, row.consumers.peers) for row in rows] == [
        ("db", ["west"]),
        ("web", ["east", "future", "west"]),
    ]
    assert site.read(m.INTERNAL_LIST_EXPORTS, filter="east in Consumers.Peers").services == rows[1:]


def test_an_imported_service_is_listed_once_without_its_proxy() -> None:
    site = Site()
    (row,) = site.read(m.INTERNAL_LIST_IMPORTS).services
    assert (row.service, row.source_peer) == ("api", "east")
    (upstream,) = site.read(m.INTERNAL_PEERED_UPSTREAMS).services
    assert (upstream.service_name.name, upstream.peer) == ("api", "east")
