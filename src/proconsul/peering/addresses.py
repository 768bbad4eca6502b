"""The addresses at which peers reach this datacenter (`agent/consul/peering_backend.go`).

A token has them as they were when it was generated. The stream then keeps the dialer's copy current.
"""

from proconsul.domain.catalog.types import CONSUL_SERVICE
from proconsul.domain.mesh.config_entries.mesh import MESH, MeshConfigEntry
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.address import Address, host_port
from proconsul.util.steps import run_to_completion


def through_gateways(store: Store) -> QueryResult[bool]:
    """Returns True if the streams to and from peers pass through mesh gateways."""
    index, mesh, watch = store.config_entries.of_type(MeshConfigEntry, MESH)
    return QueryResult(index, mesh is not None and mesh.peers_through_gateways, watch)


def advertised_addresses(store: Store) -> QueryResult[list[str]]:
    """Returns `host:port` of our servers' `ports.grpc_tls`, or else of our mesh gateways on the WAN.

    The list may be empty. With `PeerThroughMeshGateways` it never reveals a server, even without a gateway.
    """
    mode = through_gateways(store)
    index, addresses, watch = _gateways(store) if mode.value else _servers(store)
    unique = dict.fromkeys(host_port(address) for address in addresses if all(address))
    return QueryResult(max(index, mode.index), list(unique), watch.merged(mode.watch))


def _gateways(store: Store) -> QueryResult[list[Address]]:
    index, gateways, watch = store.catalog.mesh_gateways()
    return QueryResult(index, [gateway.best_address(wan=True) for gateway in gateways], watch)


def _servers(store: Store) -> QueryResult[list[Address]]:
    index, servers, watch = run_to_completion(store.catalog.check_service_nodes(CONSUL_SERVICE))
    addresses = [
        (server.node.best_address(wan=True), int(port))
        for server in servers
        if (port := (server.service.meta or {}).get("grpc_tls_port", "")).isdecimal()
    ]
    return QueryResult(index, addresses, watch)
