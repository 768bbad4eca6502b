"""The JSON forms of catalog structs: Go's order of keys, and what it omits or leaves null.

Domain structs have the form that crosses RPC. In JSON some empty fields are omitted, durations are
text, and lists of tags are never null (Consul's handlers take care of that).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import (
    CheckServiceNode,
    ConnectProxyConfig,
    ExposeConfig,
    ExposePath,
    HealthCheck,
    HealthCheckDefinition,
    Node,
    NodeInfo,
    NodeService,
    ServiceAddress,
    ServiceConnect,
    ServiceNode,
    Upstream,
    Weights,
)
from proconsul.domain.coordinate import DatacenterMap, NodeCoordinate
from proconsul.domain.gateways import GatewayService
from proconsul.domain.golang.json import free_form, number
from proconsul.util.goduration import format_duration_ns

_PLAIN_PROXY = ConnectProxyConfig()
_PLAIN_PROXY_VIEW: dict[str, Any] = {"MeshGateway": {}, "Expose": {}}
_PLAIN_CONNECT = ServiceConnect()
_PLAIN_DEFINITION = HealthCheckDefinition()
_EMPTY: dict[str, Any] = {}


def _filled(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    """Does Go's `omitempty`: drops empty strings, zeros, false, and empty or nil collections."""
    return {key: value for key, value in pairs if value}


def plain(row: GoStruct, *left_out: str, **changed: Any) -> dict[str, Any]:
    """Returns the fields of a row under Go's names, in Go's order. `changed` has values in another form."""
    names = zip(row.__struct_encode_fields__, row.__struct_fields__, strict=True)
    return {
        key: changed[name] if name in changed else getattr(row, name)
        for key, name in names
        if name not in left_out
    }


def _map(found: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Returns a map in the order of its keys, as Go writes it."""
    if not found:
        return None if found is None else _EMPTY
    return dict(sorted(found.items())) if len(found) > 1 else dict(found)


def node(row: Node | None) -> dict[str, Any] | None:
    """Returns a node of the catalog."""
    if row is None:
        return None
    return {
        "ID": row.id,
        "Node": row.node,
        "Address": row.address,
        "Datacenter": row.datacenter,
        "TaggedAddresses": _map(row.tagged_addresses),
        "Meta": _map(row.meta),
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }


def addresses(tagged: Mapping[str, ServiceAddress] | None) -> dict[str, Any]:
    """Returns the tagged addresses of a service."""
    return {
        key: {"Address": a.address, "Port": a.port} for key, a in sorted((tagged or {}).items())
    }


def weights(row: Weights | None) -> dict[str, int] | None:
    return None if row is None else {"Passing": row.passing, "Warning": row.warning}


def proxy(row: ConnectProxyConfig) -> dict[str, Any]:
    """Returns a proxy's configuration."""
    if row == _PLAIN_PROXY:
        return _PLAIN_PROXY_VIEW
    view = _filled(
        (
            ("DestinationServiceName", row.destination_service_name),
            ("DestinationServiceID", row.destination_service_id),
            ("LocalServiceAddress", row.local_service_address),
            ("LocalServicePort", row.local_service_port),
            ("Config", free_form(row.config)),
            ("Upstreams", [upstream(up) for up in row.upstreams or ()]),
        )
    )
    view["MeshGateway"] = _filled((("Mode", row.mesh_gateway.mode),))
    view["Expose"] = _expose(row.expose)
    return view


def upstream(up: Any) -> dict[str, Any]:
    """Returns one upstream of a proxy."""
    view = {"DestinationType": up.destination_type}
    if up.destination_namespace:
        view["DestinationNamespace"] = up.destination_namespace
    view["DestinationName"], view["Datacenter"] = up.destination_name, up.datacenter
    if up.local_bind_address:
        view["LocalBindAddress"] = up.local_bind_address
    view["LocalBindPort"] = up.local_bind_port
    view["Config"] = up.config and free_form(up.config)
    view["MeshGateway"] = {"Mode": up.mesh_gateway.mode} if up.mesh_gateway.mode else {}
    return view


def _expose(row: ExposeConfig) -> dict[str, Any]:
    paths = [exposed_path(path) for path in row.paths or ()]
    return _filled((("Checks", row.checks), ("Paths", paths)))


def exposed_path(path: ExposePath) -> dict[str, Any]:
    """Returns one path that a proxy exposes."""
    fields = (
        ("ListenerPort", path.listener_port),
        ("Path", path.path),
        ("LocalPathPort", path.local_path_port),
        ("Protocol", path.protocol),
    )
    return _filled(fields) | {"ParsedFromCheck": path.parsed_from_check}


def _connect(row: ServiceConnect) -> dict[str, Any]:
    if row == _PLAIN_CONNECT:
        return _EMPTY
    return _filled((("Native", row.native), ("SidecarService", free_form(row.sidecar_service))))


def service(row: NodeService, *, nulls: bool = False) -> dict[str, Any]:
    """Returns a service instance as the catalog has it. With `nulls`, missing tags are null."""
    view: dict[str, Any] = {"Kind": row.kind} if row.kind else {}
    view["ID"] = row.id
    view["Service"] = row.service
    view["Tags"] = row.tags if nulls else row.tags or []
    view["Address"] = row.address
    if row.tagged_addresses:
        view["TaggedAddresses"] = addresses(row.tagged_addresses)
    view["Meta"] = _map(row.meta)
    view["Port"] = row.port
    view["Weights"] = weights(row.weights)
    view["EnableTagOverride"] = row.enable_tag_override
    view["Proxy"] = proxy(row.proxy)
    view["Connect"] = _connect(row.connect)
    view["CreateIndex"] = row.create_index
    view["ModifyIndex"] = row.modify_index
    return view


def service_node(row: ServiceNode) -> dict[str, Any]:
    """Returns a row of `/v1/catalog/service/`."""
    view: dict[str, Any] = {
        "ID": row.id,
        "Node": row.node,
        "Address": row.address,
        "Datacenter": row.datacenter,
        "TaggedAddresses": _map(row.tagged_addresses),
        "NodeMeta": _map(row.node_meta),
        "ServiceKind": row.service_kind,
        "ServiceID": row.service_id,
        "ServiceName": row.service_name,
        "ServiceTags": row.service_tags or [],
        "ServiceAddress": row.service_address,
    }
    if row.service_tagged_addresses:
        view["ServiceTaggedAddresses"] = addresses(row.service_tagged_addresses)
    view["ServiceWeights"] = weights(row.service_weights)
    # Consul copies this map, which makes an empty map of nil.
    view["ServiceMeta"] = _map(row.service_meta) or {}
    view["ServicePort"] = row.service_port
    view["ServiceEnableTagOverride"] = row.service_enable_tag_override
    view["ServiceProxy"] = proxy(row.service_proxy)
    view["ServiceConnect"] = _connect(row.service_connect)
    view["CreateIndex"] = row.create_index
    view["ModifyIndex"] = row.modify_index
    return view


def gateway_service(row: GatewayService) -> dict[str, Any]:
    """Returns a service behind a gateway."""
    return (
        {
            "Gateway": {"Name": row.gateway.name},
            "Service": {"Name": row.service.name},
            "GatewayKind": row.gateway_kind,
        }
        | _filled(
            (
                ("Port", row.port),
                ("Protocol", row.protocol),
                ("Hosts", row.hosts),
                ("CAFile", row.ca_file),
                ("CertFile", row.cert_file),
                ("KeyFile", row.key_file),
                ("SNI", row.sni),
                ("FromWildcard", row.from_wildcard),
            )
        )
        | {"CreateIndex": row.create_index, "ModifyIndex": row.modify_index}
    )


def check_definition(row: HealthCheckDefinition) -> dict[str, Any]:
    """Returns how a check is run. Only fields that are set are included."""
    if row == _PLAIN_DEFINITION:
        return _EMPTY
    return _filled(
        (
            ("Interval", row.interval_ns and format_duration_ns(row.interval_ns)),
            ("OutputMaxSize", row.output_max_size),
            ("Timeout", row.timeout_ns and format_duration_ns(row.timeout_ns)),
            (
                "DeregisterCriticalServiceAfter",
                row.deregister_critical_service_after_ns
                and format_duration_ns(row.deregister_critical_service_after_ns),
            ),
            ("HTTP", row.http),
            ("TLSSkipVerify", row.tls_skip_verify),
            ("Header", _map(row.header)),
            ("Method", row.method),
            ("Body", row.body),
            ("TCP", row.tcp),
            ("ScriptArgs", row.script_args),
            ("DockerContainerID", row.docker_container_id),
            ("Shell", row.shell),
            ("GRPC", row.grpc),
            ("GRPCUseTLS", row.grpc_use_tls),
            ("AliasNode", row.alias_node),
            ("AliasService", row.alias_service),
            ("TTL", row.ttl_ns),
        )
    )


def check(row: HealthCheck, *, nulls: bool = False) -> dict[str, Any]:
    """Returns a check with its state. With `nulls`, missing tags are null."""
    return {
        "Node": row.node,
        "CheckID": row.check_id,
        "Name": row.name,
        "Status": row.status,
        "Notes": row.notes,
        "Output": row.output,
        "ServiceID": row.service_id,
        "ServiceName": row.service_name,
        "ServiceTags": row.service_tags if nulls else row.service_tags or [],
        "Type": row.type,
        "Definition": check_definition(row.definition),
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }


def instance(row: CheckServiceNode, *, nulls: bool = False) -> dict[str, Any]:
    """Returns an instance with its node and checks. With `nulls`, missing tags are null."""
    checks = [check(found, nulls=nulls) for found in row.checks or ()]
    return {
        "Node": node(row.node),
        "Service": service(row.service, nulls=nulls),
        "Checks": None if nulls and row.checks is None else checks,
    }


def agent_service(row: NodeService) -> dict[str, Any]:
    """Returns a local service in the form of Consul's API client (`buildAgentService`)."""
    view: dict[str, Any] = {"Kind": row.kind} if row.kind else {}
    passing, warning = 1, 1
    if row.weights is not None:
        passing = row.weights.passing if row.weights.passing > 0 else 1
        warning = row.weights.warning
    view |= {
        "ID": row.id,
        "Service": row.service,
        "Tags": row.tags or [],
        "Meta": _map(row.meta) or {},
        "Port": row.port,
        "Address": row.address,
    }
    if row.tagged_addresses:
        view["TaggedAddresses"] = addresses(row.tagged_addresses)
    view["Weights"] = {"Passing": passing, "Warning": warning}
    view["EnableTagOverride"] = row.enable_tag_override
    view |= _filled((("CreateIndex", row.create_index), ("ModifyIndex", row.modify_index)))
    if row.kind == "connect-proxy" or row.is_gateway:
        view["Proxy"] = _api_proxy(row.proxy)
    if row.connect.native:
        view["Connect"] = {"Native": True}
    return view


_API_UPSTREAM_ALWAYS = frozenset({"DestinationName", "MeshGateway"})


def _api_proxy(row: ConnectProxyConfig) -> dict[str, Any]:
    """Returns a proxy's configuration as in Consul's API client, where upstreams omit empty fields."""
    view = proxy(row)
    if row.upstreams:
        view = {**view, "Upstreams": [_without_empty(shown) for shown in view["Upstreams"]]}
    return view


def api_upstream(row: Upstream) -> dict[str, Any]:
    """Returns one upstream as in Consul's API client."""
    return _without_empty(upstream(row))


def _without_empty(shown: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in shown.items() if value or key in _API_UPSTREAM_ALWAYS}


def agent_health_check(row: HealthCheck) -> dict[str, Any]:
    """Returns a check for `/v1/agent/health/service/`: fewer fields, and Go's zero values elsewhere."""
    zero = "0s"
    return {
        "Node": row.node,
        "CheckID": row.check_id,
        "Name": row.name,
        "Status": row.status,
        "Notes": row.notes,
        "Output": row.output,
        "ServiceID": row.service_id,
        "ServiceName": row.service_name,
        "ServiceTags": row.service_tags or None,
        "Type": "",
        "Definition": {
            "Interval": zero,
            "Timeout": zero,
            "DeregisterCriticalServiceAfter": zero,
            "HTTP": "",
            "Header": None,
            "Method": "",
            "Body": "",
            "TLSSkipVerify": False,
            "TCP": "",
        },
        "CreateIndex": 0,
        "ModifyIndex": 0,
    }


def member(row: Any) -> dict[str, Any]:
    """Returns a member of the gossip pool."""
    return {
        "Name": row.name,
        "Addr": row.address[0],
        "Port": row.address[1],
        "Tags": dict(sorted(row.tags.items())),
        "Status": int(row.status),
        "ProtocolMin": row.protocol_min,
        "ProtocolMax": row.protocol_max,
        "ProtocolCur": row.protocol_cur,
        "DelegateMin": row.delegate_min,
        "DelegateMax": row.delegate_max,
        "DelegateCur": row.delegate_cur,
    }


def node_info(row: NodeInfo) -> dict[str, Any]:
    """Returns the fields of the node itself in `/v1/internal/ui/nodes`."""
    return {
        "ID": row.id,
        "Node": row.node,
        "Address": row.address,
        "TaggedAddresses": _map(row.tagged_addresses),
        "Meta": _map(row.meta),
    }


def node_coordinate(row: NodeCoordinate) -> dict[str, Any]:
    """Returns an element of `/v1/coordinate/nodes` and `node/:node`."""
    coord = row.coord
    return {
        "Node": row.node,
        "Segment": row.segment,
        "Coord": None
        if coord is None
        else {
            "Vec": None if coord.vec is None else [number(value) for value in coord.vec],
            "Error": number(coord.error),
            "Adjustment": number(coord.adjustment),
            "Height": number(coord.height),
        },
    }


def datacenter_map(row: DatacenterMap) -> dict[str, Any]:
    """Returns a row of `/v1/coordinate/datacenters`."""
    return {
        "Datacenter": row.datacenter,
        "AreaID": row.area_id,
        "Coordinates": [node_coordinate(coordinate) for coordinate in row.coordinates or ()],
    }
