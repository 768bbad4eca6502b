"""Shows the rows of other datacenters with their WAN addresses (`translate_wan_addrs`).

Rows are translated while they are encoded. So long lists work in batches, and cached rows never change.
"""

from collections.abc import Callable
from functools import cache

from msgspec import Struct
from msgspec.structs import replace

from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.catalog.tagged_addresses import (
    choose_address,
    choose_service_address,
    wan_port,
)
from proconsul.domain.catalog.types import CheckServiceNode, Node, NodeService, ServiceNode
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.options import CatalogMeta

type _Row = Node | NodeService | ServiceNode | CheckServiceNode


def view_for(
    config: RuntimeConfig, datacenter: str, *, is_imported: bool = False
) -> Callable[..., Struct]:
    """Returns `json_struct`, or its translating variant, for the nodes and services of a datacenter."""
    is_remote = is_imported or datacenter not in ("", config.datacenter)
    return _wan_view if config.translate_wan_addrs and is_remote else json_struct


def view_of_rows(config: RuntimeConfig, datacenter: str, out: CatalogMeta) -> Callable[..., Struct]:
    """Returns `json_struct`, or its translating variant, for the rows of a response.

    In the response of a group, each row's own datacenter decides whether its addresses are translated.
    """
    if out.is_of_group and config.translate_wan_addrs:
        return _member_view(config.datacenter)
    return view_for(config, datacenter)


@cache
def _member_view(own_datacenter: str) -> Callable[..., Struct]:
    """Returns the same function each time, so that equal documents share their encoding."""

    def view(row: Node | ServiceNode | CheckServiceNode, nulls: bool = False) -> Struct:
        node = row.node if isinstance(row, CheckServiceNode) else row
        return json_struct(row if node.datacenter == own_datacenter else _translate(row), nulls)

    return view


def _wan_view(row: _Row, nulls: bool = False) -> Struct:
    return json_struct(_translate(row), nulls)


def _translate(row: _Row) -> _Row:
    match row:
        case Node():
            return replace(row, address=choose_address(row.address, row.tagged_addresses, wan=True))
        case NodeService(tagged_addresses=tagged):
            address = choose_service_address(row.address, tagged, wan=True)
            return replace(row, address=address, port=wan_port(row.port, tagged))
        case ServiceNode(service_tagged_addresses=tagged):
            return replace(
                row,
                address=choose_address(row.address, row.tagged_addresses, wan=True),
                service_address=choose_service_address(row.service_address, tagged, wan=True),
                service_port=wan_port(row.service_port, tagged),  # type: ignore[attr-defined]  # generated
            )
        case CheckServiceNode():
            return replace(row, node=_translate(row.node), service=_translate(row.service))
