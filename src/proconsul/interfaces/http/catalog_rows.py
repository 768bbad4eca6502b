"""The lists of the catalog whose rows may be large, as `Rows`.

Checks and the instances of health answers are read most often. Their weight is estimated, because
`packed_bytes` would make their encoding a third slower. Other rows are measured.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from proconsul.domain.catalog import (
    CheckServiceNode,
    ConnectProxyConfig,
    HealthCheck,
    NodeService,
    ServiceConnect,
    ServiceNode,
    Upstream,
)
from proconsul.domain.row_bytes import check_bytes, definition_bytes, repeated_bytes, tags_bytes
from proconsul.interfaces.http import views
from proconsul.interfaces.http.long_json import (
    HEAVY,
    LIGHT_BYTES,
    STEP_BYTES,
    VALUE_BYTES,
    Rows,
    each,
    each_by_name,
    free_form_tree,
    packed_bytes,
    values_bytes,
)

_WEIGHED_MAX = 4096
"""Lists of more checks or tags count as `HEAVY`, because even weighing them would take long."""
_ORDINARY_ADDRESSES_MAX = 8
"""An instance with more tagged addresses is measured instead of estimated."""
_UPSTREAMS_MAX = 64
"""A proxy with more upstreams counts as `HEAVY`, and its upstreams are shown in steps."""
_WEIGHED_BYTES_MAX = 256 * 1024
"""An instance counts as `HEAVY` as soon as it has reached this weight."""
_PAIR_BYTES = 64
"""The weight of an item of a map in addition to its texts, because maps are sorted before they are shown."""
_NO_PROXY = ConnectProxyConfig()


def checks(rows: Sequence[HealthCheck], *, nulls: bool = False) -> Rows[HealthCheck]:
    """Returns a list of checks. With `nulls`, missing tags are null."""
    view = each(partial(views.check, nulls=True)) if nulls else views.checks
    return Rows(rows, view, weigh=_shown_check_bytes)


def instances(rows: Sequence[CheckServiceNode], *, nulls: bool = False) -> Rows[CheckServiceNode]:
    """Returns a list of instances with their nodes and checks. With `nulls`, missing tags are null."""

    def split(row: CheckServiceNode) -> dict[str, Any]:
        return {
            "Node": views.node(row.node),
            "Service": service_tree(row.service, nulls=nulls),
            "Checks": None
            if nulls and row.checks is None
            else checks(row.checks or (), nulls=nulls),
        }

    view = partial(views.check_service_nodes, nulls=nulls)
    return Rows(rows, view, weigh=instance_bytes, split=split)


def services(
    rows: Sequence[NodeService] | Mapping[str, NodeService], *, nulls: bool = False
) -> Rows[NodeService]:
    """Returns a list of instances, or a map by their IDs. With `nulls`, missing tags are null."""
    show = partial(views.service, nulls=nulls)
    return Rows(
        rows,
        each_by_name(show) if isinstance(rows, Mapping) else each(show),
        weigh=service_bytes,
        split=partial(service_tree, nulls=nulls),
    )


def service_nodes(rows: Sequence[ServiceNode]) -> Rows[ServiceNode]:
    """Returns the rows of `/v1/catalog/service/`."""

    def split(row: ServiceNode) -> dict[str, Any]:
        tree = views.service_node(replace(row, service_proxy=ConnectProxyConfig()))
        return tree | {"ServiceProxy": _proxy_tree(row.service_proxy)}

    return Rows(
        rows,
        each(views.service_node),
        weigh=lambda row: _measured_bytes(row, row.service_proxy, row.service_connect),
        split=split,
    )


def service_tree(row: NodeService, *, nulls: bool) -> dict[str, Any]:
    """Returns an instance that may be too heavy for one step. With `nulls`, missing tags are null."""
    tree = views.service(replace(row, proxy=ConnectProxyConfig()), nulls=nulls)
    return tree | {"Proxy": _proxy_tree(row.proxy)}


def has_heavy_proxy(row: NodeService) -> bool:
    """Returns True if the instance has the settings of a proxy, and is too heavy for one step."""
    return row.proxy != _NO_PROXY and service_bytes(row) > STEP_BYTES


def agent_service_tree(row: NodeService) -> dict[str, Any]:
    """Returns `views.agent_service(row)`, with `Rows` in it if the proxy is too heavy for one step."""
    if not has_heavy_proxy(row):
        return views.agent_service(row)
    tree = views.agent_service(replace(row, proxy=_NO_PROXY))
    if "Proxy" in tree:
        tree["Proxy"] = _proxy_tree(row.proxy, views.api_upstream)
    return tree


def _proxy_tree(
    proxy: ConnectProxyConfig, show: Callable[[Upstream], dict[str, Any]] = views.upstream
) -> dict[str, Any]:
    # Short stand-ins give the fields their places among the others.
    config = {"": None} if proxy.config else None
    upstreams = [Upstream()] if proxy.upstreams else None
    expose = replace(proxy.expose, paths=None)
    tree = views.proxy(replace(proxy, config=config, upstreams=upstreams, expose=expose))
    if proxy.expose.paths:
        paths = Rows(proxy.expose.paths, each(views.exposed_path))
        tree = tree | {"Expose": tree["Expose"] | {"Paths": paths}}
    if proxy.config:
        tree["Config"] = free_form_tree(proxy.config)
    if proxy.upstreams:
        tree["Upstreams"] = Rows(
            proxy.upstreams,
            each(show),
            weigh=lambda row: packed_bytes(row) + (values_bytes(row.config) if row.config else 0),
            split=partial(_upstream_tree, show),
        )
    return tree


def _upstream_tree(show: Callable[[Upstream], dict[str, Any]], row: Upstream) -> dict[str, Any]:
    if not row.config:
        return show(row)
    return show(replace(row, config={"": None})) | {"Config": free_form_tree(row.config)}


def service_bytes(row: NodeService) -> int:
    """Returns the weight of an instance without its checks."""
    return _measured_bytes(row, row.proxy, row.connect)


def _measured_bytes(
    row: NodeService | ServiceNode, proxy: ConnectProxyConfig, connect: ServiceConnect
) -> int:
    if len(proxy.upstreams or ()) > _UPSTREAMS_MAX:
        return HEAVY
    total = packed_bytes(row) + VALUE_BYTES * len(proxy.expose.paths or ())
    if proxy.config:
        total += values_bytes(proxy.config)
    if connect.sidecar_service:
        total += values_bytes(connect.sidecar_service)
    for upstream in proxy.upstreams or ():
        if upstream.config:
            total += values_bytes(upstream.config)
    return total


def tags_by_service(found: Mapping[str, list[str] | None]) -> Rows[list[str] | None]:
    """Returns a map of services, each with the tags of all its instances."""
    return Rows(
        found, dict, weigh=_tags_bytes, split=lambda tags: Rows(tags or (), list, weigh=len)
    )


def _tags_bytes(tags: list[str] | None) -> int:
    return HEAVY if tags and len(tags) > _WEIGHED_MAX else tags_bytes(tags)


def _shown_check_bytes(check: HealthCheck) -> int:
    return check_bytes(check) + definition_bytes(check.definition, _PAIR_BYTES)


def _maps_bytes(row: CheckServiceNode) -> int:
    """Returns the weight of the metadata and the tagged addresses of an instance and its node."""
    meta, addresses = row.node.meta or (), row.node.tagged_addresses or ()
    maps = meta, addresses, row.service.meta, row.service.tagged_addresses
    return packed_bytes(maps) + (len(meta) + len(addresses)) * _PAIR_BYTES


def instance_bytes(row: CheckServiceNode) -> int:
    """Returns the weight of an instance with its checks."""
    service, proxy, found = row.service, row.service.proxy, row.checks or ()
    if len(found) > _WEIGHED_MAX:
        return HEAVY
    total = repeated_bytes(service) * (len(found) + 1)
    total += _maps_bytes(row)
    for check in found:
        total += (
            len(check.output) + len(check.notes) + definition_bytes(check.definition, _PAIR_BYTES)
        )
        total += len(check.name) + len(check.type) + len(check.status)
        if total > _WEIGHED_BYTES_MAX:
            return HEAVY
    has_settings = proxy.upstreams or proxy.config or proxy.expose.paths
    if (
        has_settings
        or service.connect.sidecar_service
        or len(service.tagged_addresses or ()) > _ORDINARY_ADDRESSES_MAX
    ):
        total += service_bytes(service)
    return total


def instances_bytes(rows: Sequence[CheckServiceNode] | None) -> int:
    """Returns the weight of several instances. It stops weighing as soon as they are known to be heavy."""
    total = 0
    for row in rows or ():
        total += instance_bytes(row)
        if total > LIGHT_BYTES:
            return HEAVY
    return total
