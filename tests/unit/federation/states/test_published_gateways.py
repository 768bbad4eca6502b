"""A change of any single field of a gateway reaches the other datacenters."""

from copy import replace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.compat.releases import GUARDED
from proconsul.domain.catalog import types as c
from proconsul.domain.fields import declared_fields
from proconsul.federation.states.anti_entropy import are_same
from proconsul.federation.states.replication import diff
from tests.support.federation_support import gateway_node, state
from tests.support.single_server import call, leading_server
from tests.support.waiting import until

GATEWAY = gateway_node(("10.0.0.1", 8443), ("198.51.100.1", 443))
GATEWAY = replace(GATEWAY, node=replace(GATEWAY.node, tagged_addresses={"wan": "198.51.100.9"}))
CHANGES = [
    ("node", "address", "10.0.0.2"),
    ("node", "tagged_addresses", {"wan": "198.51.100.2"}),
    ("node", "tagged_addresses", None),
    ("node", "meta", {"zone": "b"}),
    ("service", "service", "edge"),
    ("service", "address", "10.0.0.2"),
    ("service", "port", 9443),
    ("service", "tagged_addresses", {"wan": c.ServiceAddress("198.51.100.2", 443)}),
    ("service", "tagged_addresses", {"wan": c.ServiceAddress("198.51.100.1", 444)}),
    ("service", "tagged_addresses", {"lan": c.ServiceAddress("198.51.100.1", 443)}),
    ("service", "tagged_addresses", None),
    ("service", "meta", {"consul-wan-federation": "0"}),
    ("service", "tags", ["canary"]),
    ("service", "weights", c.Weights(5, 1)),
    ("service", "weights", c.Weights(1, 0)),
    ("check", "status", c.WARNING),
    ("check", "status", c.CRITICAL),
]
OTHER_IDENTITIES = [
    ("node", "node", "gw2"),
    ("node", "id", "5a000000-0000-0000-0000-000000000001"),
    ("node", "datacenter", "dc2"),
    ("service", "id", "second"),
    ("check", "check_id", "ready"),
]
NOT_USED_ELSEWHERE = {
    "create_index", "modify_index", "peer_name", "locality", "kind", "ports", "socket_path",
    "enable_tag_override", "proxy", "connect", "locally_registered_as_sidecar",
}  # fmt: skip


def _changed(part: str, field: str, value: Any) -> c.CheckServiceNode:
    if part == "check":
        return replace(GATEWAY, checks=[replace(GATEWAY.checks[0], **{field: value})])
    return replace(GATEWAY, **{part: replace(getattr(GATEWAY, part), **{field: value})})


@pytest.mark.parametrize("part", ["node", "service"])
def test_every_field_is_tried_here_or_known_to_be_unused(part: str) -> None:
    tried = {field for owner, field, _ in CHANGES + OTHER_IDENTITIES if owner == part}
    fields = declared_fields(type(getattr(GATEWAY, part)))
    published = {
        field.name for field in fields if not field.needs & GUARDED
    }  # docs/design/compatibility.md
    assert tried == published - NOT_USED_ELSEWHERE


@pytest.mark.parametrize("change", CHANGES + OTHER_IDENTITIES, ids=str)
def test_publisher_and_replicator_notice_one_changed_field(change: tuple[str, str, Any]) -> None:
    first, last = (gateway_node(("10.0.0.9", 1), node=name) for name in "az")
    before = [first, GATEWAY, last]
    after = [first, _changed(*change), last]
    assert not are_same(before, after)
    restored = state("dc1", *after, index=7)
    assert diff([state("dc1", *before, primary_index=7)], [restored], 0).updates == [restored]


async def _register(server: Server, gateway: c.CheckServiceNode) -> None:
    node = gateway.node
    await call(
        server, "Catalog.Register", node=node.node, address=node.address, node_meta=node.meta,
        tagged_addresses=node.tagged_addresses, service=gateway.service, checks=gateway.checks,
    )  # fmt: skip


async def test_the_published_state_follows_every_change_in_the_catalog() -> None:
    async with leading_server() as server:

        def published() -> list[c.CheckServiceNode]:
            own = server.store.federation.get("dc1").value
            return (own and own.mesh_gateways) or []

        for change in CHANGES:
            for gateway in (GATEWAY, _changed(*change)):
                before = published()
                await _register(server, gateway)
                await until(lambda: published() == list(server.store.catalog.mesh_gateways().value))
                assert published() != before, change
        await call(server, "Catalog.Deregister", node="gw")
        await until(lambda: not published())
