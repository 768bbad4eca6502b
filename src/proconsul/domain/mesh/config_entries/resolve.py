"""What `proxy-defaults` and `service-defaults` add to the registration of a proxy (`agent/configentry`).

A server answers the `request_for` a proxy with `resolve`. The proxy's agent, or for `?merge-central-config`
the server itself, then computes the `merged` registration.
"""

from collections.abc import Callable, Iterable
from copy import replace
from functools import cache
from typing import Any

from msgspec import UNSET, UnsetType

from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.catalog.bounds import REPEATED_BYTES_MAX, size_of, too_long
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    TRANSPARENT,
    ConnectProxyConfig,
    MeshGatewayConfig,
    NodeService,
    ServiceName,
    TransparentProxyConfig,
    Upstream,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import (
    NamedUpstreamConfig,
    ServiceConfigResponse,
    UpstreamConfig,
)
from proconsul.domain.mesh.config_entries.proxy_defaults import default_protocol
from proconsul.domain.mesh.config_entries.upstream_config import UpstreamConfiguration, as_config
from proconsul.domain.mesh.requests import PeeredServiceName, ServiceConfigRequest, ServiceId
from proconsul.util.gocase import go_lower

type Find = Callable[[str, str], Any]
"""Returns the config entry with a kind and a name, or None."""

type _PeerAndName = tuple[str, str]
_SERVICE = ("", "service")
"""Types of upstreams that are services. Config entries have no settings for prepared queries."""
_MERGE_DEPTH_MAX = 64


def takes_defaults(service: NodeService) -> bool:
    """True for sidecars and gateways."""
    return service.kind == CONNECT_PROXY or service.is_gateway


def request_for(service: NodeService) -> ServiceConfigRequest:
    """Returns the request for the settings of a sidecar or a gateway."""
    proxy = service.proxy
    upstreams = [
        PeeredServiceName(ServiceName(upstream.destination_name), upstream.destination_peer or "")
        for upstream in proxy.upstreams or ()
        if upstream.destination_type in _SERVICE
    ]
    # The older form of the request and its response cannot name a peer.
    has_peers = any(row.peer for row in upstreams)
    ids = [] if has_peers else [ServiceId(row.service_name.name) for row in upstreams]
    return ServiceConfigRequest(
        name=proxy.destination_service_name or service.service,
        upstream_ids=ids or None,
        upstream_service_names=upstreams or UNSET,
        mesh_gateway=proxy.mesh_gateway if proxy.mesh_gateway.mode else UNSET,
    )


def resolve(request: ServiceConfigRequest, find: Find) -> ServiceConfigResponse:
    """Returns the central settings of a proxy. Raises `DomainError` if they would be too large."""
    proxy = find(c.PROXY_DEFAULTS, c.PROXY_CONFIG_GLOBAL) or c.ProxyConfigEntry()
    service = find(c.SERVICE_DEFAULTS, request.name) or c.ServiceConfigEntry()
    central = service.upstream_config or UpstreamConfiguration()
    settings = _overlaid(proxy, service)
    protocol = default_protocol(proxy)
    if request.upstream_service_names is not UNSET and not request.upstream_ids:
        named = (
            _named_configs(
                request=request,
                central=central,
                global_protocol=protocol,
                find=find,
                settings=settings,
            )
            or None
        )
        return replace(
            settings,
            upstream_configs=named,
            destination=service.destination or UNSET,
            meta=service.meta,
        )
    names = [row.id for row in request.upstream_ids or ()] or request.upstreams or ()
    configs = _upstream_configs(
        request=request,
        names=[("", name) for name in names],
        central=central,
        global_protocol=protocol,
        find=find,
    )
    upstreams = {name: config for (_, name), config in configs.items()}
    if request.upstream_ids:
        by_id = [UpstreamConfig(ServiceId(name), config) for name, config in upstreams.items()]
        return replace(settings, upstream_id_configs=by_id or None)
    return replace(settings, upstream_configs=upstreams or None)


def _overlaid(proxy: c.ProxyConfigEntry, service: c.ServiceConfigEntry) -> ServiceConfigResponse:
    """Returns the settings of all proxies, replaced by the service's own where it has some."""
    config = proxy.config
    own = service.proxy_config()
    if protocol := service.protocol or default_protocol(proxy):
        own["protocol"] = protocol
    if own:
        config = {
            key: value for key, value in (config or {}).items() if key.lower() not in own
        } | own
    return ServiceConfigResponse(
        proxy_config=config,
        expose=replace(
            proxy.expose,
            checks=proxy.expose.checks or service.expose.checks,
            paths=service.expose.paths or proxy.expose.paths,
        ),
        mesh_gateway=service.mesh_gateway if service.mesh_gateway.mode else proxy.mesh_gateway,
        access_logs=proxy.access_logs,
        mode=service.mode or proxy.mode,
        transparent_proxy=_transparent(service.transparent_proxy, proxy.transparent_proxy),
        mutual_tls_mode=service.mutual_tls_mode or proxy.mutual_tls_mode,
        envoy_extensions=[*(proxy.envoy_extensions or ()), *(service.envoy_extensions or ())]
        or UNSET,
    )


def _transparent(
    *layers: TransparentProxyConfig | UnsetType | None,
) -> TransparentProxyConfig | UnsetType:
    """The first layer that sets a field decides it."""
    given = [layer for layer in layers if layer]
    port = next(filter(None, (layer.outbound_listener_port for layer in given)), 0)
    is_direct = any(layer.dialed_directly for layer in given)
    return TransparentProxyConfig(port, is_direct) if port or is_direct else UNSET


def _named_configs(
    request: ServiceConfigRequest,
    central: UpstreamConfiguration,
    global_protocol: Any,
    find: Find,
    settings: ServiceConfigResponse,
) -> list[NamedUpstreamConfig]:
    """Returns today's form. Agents take the gateway mode of an upstream only from here.

    It also has all overrides and the defaults, because transparent proxies do not name their upstreams.
    """
    asked = request.upstream_service_names or ()
    if not asked and TRANSPARENT not in (request.mode, settings.mode):
        return []
    names = [(row.peer, row.service_name.name) for row in asked]
    others = ("", c.WILDCARD)
    names += ((override.peer or "", override.name) for override in central.overrides or ())
    configs = _upstream_configs(
        request=request, names=names, central=central, global_protocol=global_protocol, find=find
    )
    configs |= _upstream_configs(
        request=request, names=[others], central=central, global_protocol=None, find=find
    )
    mode = (request.mesh_gateway and request.mesh_gateway.mode) or settings.mesh_gateway.mode
    common = {"mesh_gateway": {"mode": mode}} if mode else {}
    if problem := too_long(
        "MeshGateway in all upstreams", len(mode) * len(names), REPEATED_BYTES_MAX
    ):
        raise DomainError(problem.reason)
    return [
        NamedUpstreamConfig(PeeredServiceName(ServiceName(name), peer), config)
        for peer, name in dict.fromkeys((*names, others))
        if (config := common | configs.get((peer, name), {}))
    ]


def _upstream_configs(
    request: ServiceConfigRequest,
    names: Iterable[_PeerAndName],
    central: UpstreamConfiguration,
    global_protocol: Any,
    find: Find,
) -> dict[_PeerAndName, dict[str, Any]]:
    """An override wins over the caller's defaults, and these win over the protocol of the destination."""
    defaults = as_config(central.defaults) if central.defaults else {}
    if request.mesh_gateway and request.mesh_gateway.mode:
        defaults.pop("mesh_gateway", None)  # the proxy's own mode yields only to an override
    overrides = {override.key: override for override in central.overrides or ()}
    configs = {}
    chars = 0
    for peer, name in dict.fromkeys(names):
        config = defaults
        if override := overrides.get((go_lower(peer), go_lower(name))):
            config = defaults | as_config(replace(override, name=""))
        chars += size_of(config).chars if config else 0
        if problem := too_long("UpstreamConfig in all upstreams", chars, REPEATED_BYTES_MAX):
            raise DomainError(problem.reason)
        destination = None if peer else find(c.SERVICE_DEFAULTS, name)
        if (protocol := (destination and destination.protocol) or global_protocol) is not None:
            config = {"protocol": protocol} | config
        if config:
            configs[peer, name] = config
    return configs


def merged(service: NodeService, defaults: ServiceConfigResponse | None) -> NodeService:
    """The registration completed by `defaults`. What it sets itself stays.

    Only its extensions are replaced, or a service could keep one that the operator has removed.
    """
    if defaults is None:
        return service
    proxy = service.proxy
    mode = proxy.mesh_gateway.mode or defaults.mesh_gateway.mode
    by_name = cache(defaults.configs_by_name)
    upstreams = proxy.upstreams
    if upstreams:
        upstreams = [
            merged_upstream(up, mode, by_name(up.destination_peer or "").get(up.destination_name))
            for up in upstreams
        ]
    expose = replace(
        proxy.expose,
        checks=proxy.expose.checks or defaults.expose.checks,
        paths=proxy.expose.paths or defaults.expose.paths,
    )
    logs = (proxy.access_logs or AccessLogs()).completed_by(defaults.access_logs or AccessLogs())
    proxy = replace(
        proxy,
        config=_filled(proxy.config, defaults.proxy_config),
        mesh_gateway=replace(proxy.mesh_gateway, mode=mode),
        expose=expose,
        access_logs=UNSET if logs == AccessLogs() else logs,
        upstreams=upstreams,
        envoy_extensions=defaults.envoy_extensions or UNSET,
    )
    if not service.is_gateway:
        settings = _transparent(proxy.transparent_proxy, defaults.transparent_proxy)
        proxy = replace(
            proxy, mode=proxy.mode or defaults.mode or UNSET, transparent_proxy=settings
        )
    return replace(service, proxy=proxy)


def central_upstreams(
    source: str, gateway_mode: str, names: Iterable[str], find: Find
) -> list[Upstream]:
    """Returns the upstreams that a sidecar of `source` would have if its registration only named them.

    `gateway_mode` is that of the merged registration. It counts as the sidecar's own if entries set another.
    """
    central = resolve(ServiceConfigRequest(name=source), find).mesh_gateway.mode
    proxy = ConnectProxyConfig(
        destination_service_name=source,
        upstreams=[Upstream(destination_name=name) for name in names],
        mesh_gateway=MeshGatewayConfig("" if gateway_mode == central else gateway_mode),
    )
    sidecar = NodeService(proxy=proxy)
    defaults = resolve(request_for(sidecar), find)
    return merged(sidecar, defaults).proxy.upstreams or []


def merged_upstream(up: Upstream, mode: str, config: dict[str, Any] | None) -> Upstream:
    """Returns an upstream completed by its central `config`, and by the gateway mode of its proxy."""
    if up.destination_type not in _SERVICE:
        return up
    config = dict(config or {})
    if up.destination_peer:  # the peer announces it, and local entries describe local services
        config.pop("protocol", None)
    if isinstance(central := config.pop("mesh_gateway", None), dict):
        mode = central.get("mode") or central.get("Mode") or mode
    for block in ("limits", "passive_health_check"):  # 0 is a value in them, so they are not filled
        if block in (up.config or ()):
            config.pop(block, None)
    gateway = replace(up.mesh_gateway, mode=up.mesh_gateway.mode or mode)
    return replace(up, mesh_gateway=gateway, config=_filled(up.config, config))


def _filled(
    own: dict[str, Any] | None, defaults: dict[str, Any] | None, depth: int = 0
) -> dict[str, Any] | None:
    """`own` with the values of `defaults` where it has none or an empty one (as imdario/mergo does)."""
    if not defaults or depth > _MERGE_DEPTH_MAX:
        return own
    found = dict(own or {})
    spellings = {str(key).lower(): key for key in found}  # proxies ignore the case of keys
    for name, value in defaults.items():
        key = name if name in found else spellings.get(str(name).lower(), name)
        mine = found.get(key)
        if isinstance(mine, dict) and isinstance(value, dict):
            found[key] = _filled(mine, value, depth + 1)
        elif not mine:
            found[key] = value
    return found
