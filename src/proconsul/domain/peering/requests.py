"""The requests and responses about peerings (`agent/rpc/peering/service.go`, `agent/structs/peering.go`)."""

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.requests import PeeredServiceName
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest
from proconsul.domain.peering.types import Peering, TrustBundle


class GenerateTokenRequest(WriteRequest, frozen=True, gc=False):
    """Creates a peering as its acceptor, or replaces the unused token of one."""

    datacenter: str = ""
    peer_name: str = ""
    meta: dict[str, str] | None = None
    server_external_addresses: list[str] | None = None


class GenerateTokenResponse(GoStruct, frozen=True, gc=False):
    peering_token: str = ""


class EstablishRequest(WriteRequest, frozen=True, gc=False):
    """Creates a peering as its dialer, or renews the secret of one."""

    datacenter: str = ""
    peer_name: str = ""
    peering_token: str = ""
    meta: dict[str, str] | None = None


class DeleteRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    name: str = ""


class PeeringQuery(QueryOptions, frozen=True, gc=False):
    """Requests the peering or the trust bundle with this name, or all peerings."""

    datacenter: str = ""
    name: str = ""


class ServiceBundlesQuery(QueryOptions, frozen=True, gc=False):
    """Requests the trust bundles of the peers that may call a service. A mesh gateway gets all."""

    datacenter: str = ""
    service_name: str = ""
    kind: str = ""


class IndexedPeering(QueryMeta, frozen=True, gc=False):
    peering: Peering | None = None


class IndexedPeerings(QueryMeta, frozen=True, gc=False):
    peerings: list[Peering] | None = None


class IndexedTrustBundle(QueryMeta, frozen=True, gc=False):
    bundle: TrustBundle | None = None


class IndexedTrustBundles(QueryMeta, frozen=True, gc=False):
    bundles: list[TrustBundle] | None = None
    exports_version: str = ""
    """Our own field. It changes with the exports and the peerings, but not with routes."""


class IndexedExportedServices(QueryMeta, frozen=True, gc=False):
    """The exported services, by the name of the peer."""

    services: dict[str, list[ServiceName]] | None = None


class IndexedPeeredServices(QueryMeta, frozen=True, gc=False):
    """The imported services that have a virtual IP."""

    services: list[PeeredServiceName] | None = None


class Consumers(GoStruct, frozen=True, gc=False):
    """The peers that may see a service. Partitions belong to Consul Enterprise, but filters may name them."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    peers: list[str] | None = None
    partitions: list[str] | None = None


class Export(GoStruct, frozen=True, gc=False):
    service: str = ""
    consumers: Consumers = Consumers()


class Import(GoStruct, frozen=True, gc=False):
    service: str = ""
    source_peer: str = ""


class IndexedExports(QueryMeta, frozen=True, gc=False):
    services: list[Export] | None = None


class IndexedImports(QueryMeta, frozen=True, gc=False):
    services: list[Import] | None = None
