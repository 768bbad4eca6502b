"""Expands `connect.sidecar_service` in a registration into a proxy in front of the service.

Follows `agent/sidecar_service.go`. The nested definition never reaches the catalog. It becomes a service of
its own, which is removed together with the service that it belongs to.
"""

from collections.abc import Callable, Mapping
from copy import replace

from proconsul.agent.checks.probes import CheckSpec
from proconsul.agent.local_state import LocalState
from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.definitions import (
    CheckType,
    DefinitionError,
    ServiceDefinition,
    multierror,
)
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    MESH_GATEWAY,
    SIDECAR_SUFFIX,
    TERMINATING_GATEWAY,
    NodeService,
)
from proconsul.domain.catalog.validate import check_service, check_service_meta
from proconsul.domain.fields import Tag, tagged
from proconsul.util.address import host_port

LISTENING_INTERVAL_NS = 10_000_000_000
_LOCALHOST = "127.0.0.1"


def sidecar_id(service_id: str) -> str:
    """The id of a service's sidecar."""
    return service_id + SIDECAR_SUFFIX


def checks_proxy_port(state: LocalState, spec: CheckSpec) -> bool:
    """Returns True for the TCP check of a sidecar's or gateway's own port, unless its listener is custom."""
    check = state.check(spec.check_id)
    service = state.service(check.service_id) if check else None
    if service is None or service.kind not in (CONNECT_PROXY, MESH_GATEWAY, TERMINATING_GATEWAY):
        return False
    is_custom = "envoy_public_listener_json" in (service.proxy.config or {})
    return spec.how.tcp.endswith(f":{service.port}") and not is_custom


def expand_sidecar(
    definition: ServiceDefinition,
    known: Callable[[], Mapping[str, NodeService]],
    ports: tuple[int, int],
) -> list[ServiceDefinition]:
    """The service, and its sidecar if it defines one, on the first of `ports` that is free.

    `known()` returns the services registered here, by id. Raises `DefinitionError`, `GoDecodeError`.
    """
    service = definition.service
    nested = service.connect.sidecar_service
    if nested is None:
        return [definition]
    own = replace(service, connect=replace(service.connect, sidecar_service=None))
    given = decode_service_definition(nested)
    if given.service.meta and (wrong := check_service_meta(given.service.kind, given.service.meta)):
        raise DefinitionError(wrong.reason)
    sidecar = _sidecar(service, given.service)
    sidecar = replace(
        sidecar, port=sidecar.port if sidecar.port > 0 else _port(sidecar.id, known(), ports)
    )
    if problems := check_service(sidecar):
        raise DefinitionError(multierror(problems))
    checks = given.checks or _default_checks(service, sidecar)
    return [
        replace(definition, service=own),
        ServiceDefinition(sidecar, checks, given.token or definition.token),
    ]


def _sidecar(service: NodeService, given: NodeService) -> NodeService:
    proxy = given.proxy
    if service.socket_path and not (proxy.local_service_socket_path or proxy.local_service_port):
        proxy = replace(proxy, local_service_socket_path=service.socket_path)
    if not proxy.local_service_socket_path:
        proxy = replace(
            proxy,
            local_service_address=proxy.local_service_address or _LOCALHOST,
            local_service_port=max(proxy.local_service_port, 0) or service.port,
        )
    inherited = {
        field.name: value
        for field in tagged(NodeService, Tag.SIDECAR_INHERITS)
        if not getattr(given, field.name) and (value := getattr(service, field.name))
    }
    return replace(
        given,
        id=sidecar_id(service.id),
        kind=given.kind or CONNECT_PROXY,
        service=given.service or service.service + SIDECAR_SUFFIX,
        **inherited,
        locally_registered_as_sidecar=True,
        proxy=replace(
            proxy,
            destination_service_name=proxy.destination_service_name or service.service,
            destination_service_id=proxy.destination_service_id or service.id,
        ),
    )


def _port(own_id: str, known: Mapping[str, NodeService], ports: tuple[int, int]) -> int:
    """The port that the sidecar has already, or the lowest one that no other service has."""
    first, last = ports
    if first < 1 or last < 1:
        raise DefinitionError(
            "no port provided for sidecar_service and auto-assignment disabled in config"
        )
    taken = set()
    for service in known.values():
        if first <= service.port <= last:
            if service.id == own_id:
                return service.port
            taken.add(service.port)
    for port in range(first, last + 1):
        if port not in taken:
            return port
    raise DefinitionError(
        "no port provided for sidecar_service and none left in the configured range "
        f"[{first}, {last}]"
    )


def _default_checks(service: NodeService, sidecar: NodeService) -> tuple[CheckType, ...]:
    host = sidecar.address or sidecar.proxy.local_service_address or _LOCALHOST
    return (
        CheckType(
            name="Connect Sidecar Listening",
            tcp=host_port((host, sidecar.port)),
            interval_ns=LISTENING_INTERVAL_NS,
        ),
        CheckType(name=f"Connect Sidecar Aliasing {service.id}", alias_service=service.id),
    )
