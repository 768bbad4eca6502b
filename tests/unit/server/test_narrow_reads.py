"""Reads that use an index return what a scan of all rows would, also after rows have changed."""

from copy import replace
from typing import Any

from msgspec import UNSET

from proconsul.app.server import Server
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.rpc import methods
from proconsul.rpc.overviews import topology
from tests.support.promotion_support import MASTER
from tests.support.single_server import call, leading_server, new_token


async def _register(
    server: Server, name: str, *upstreams: str, mode: str = "", node: str = "n1"
) -> None:
    """Registers a service and its sidecar."""
    binds = [
        c.Upstream(destination_name=to, local_bind_port=9000 + n) for n, to in enumerate(upstreams)
    ]
    proxy = c.ConnectProxyConfig(destination_service_name=name, upstreams=binds, mode=mode)
    sidecar = c.NodeService(kind=c.CONNECT_PROXY, service=f"{name}-proxy", port=1, proxy=proxy)
    for service in (c.NodeService(service=name), sidecar):
        await call(server, "Catalog.Register", node=node, service=service)


async def _allow(server: Server, source: str, destination: str) -> None:
    sources = [{"Name": source, "Action": "allow"}]
    entry = from_map({"Kind": "service-intentions", "Name": destination, "Sources": sources})
    await call(server, "ConfigEntry.Apply", entry=entry)


async def _topology(
    server: Server, name: str, token: str = MASTER, *, is_old: bool = False
) -> tuple[dict[str, dict[str, str]], set[str]]:
    """Returns the source of each edge, and the services whose instances were read."""
    read = set()

    async def recorded(method: Any, request: Any) -> Any:
        if method is not methods.INTERNAL_SERVICE_DUMP:
            return await server.call(method, request)
        if is_old:
            request = replace(request, service_names=UNSET, related_to=UNSET)
        out = await server.call(method, request)
        read.update(row.service.service for row in out.nodes or ())
        return out

    options = {"datacenter": "dc1", "token": token}
    _, _, edges = await topology(recorded, name, options, default_allows=False)
    return {
        side: {edge.service: edge.source for edge in rows} for side, rows in edges.items()
    }, read


async def test_a_topology_reads_only_the_neighbours() -> None:
    async with leading_server() as server:
        await _register(server, "web", "api")
        await _register(server, "api", "db")
        await _register(server, "former", "api")
        for name in ("db", "batch", "far", "former"):
            await _register(server, name)
        await _allow(server, "batch", "api")
        edges, read = await _topology(server, "api")
        assert edges == {
            "Upstream": {"db": "proxy-registration"},
            "Downstream": {"batch": "specific-intention", "web": "proxy-registration"},
        }
        assert read == {"api", "api-proxy", "web-proxy", "web", "db", "batch"}
        assert (await _topology(server, "api", is_old=True))[0] == edges

        rules = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }'
        token = await new_token(server, rules + '\nservice "db" { policy = "deny" }')
        edges, read = await _topology(server, "api", token)
        assert edges["Upstream"] == {}
        assert "db" not in read


async def test_one_instance_stands_for_those_with_the_same_upstreams() -> None:
    async with leading_server() as server:
        for node, to in (("n3", "db"), ("n2", "db"), ("n1", "db"), ("n4", "cache")):
            await _register(server, "api", to, node=node)
            await _register(server, to, node=node)

        async def related(**fields: str) -> list[str]:
            out = await call(
                server, "Internal.ServiceDump", service_names=["api"], related_to="api", **fields
            )
            return [f"{row.node.node}/{row.service.service}" for row in out.nodes]

        assert await related() == ["n1/api", "n1/api-proxy", "n4/api-proxy"]
        edges, _ = await _topology(server, "api")
        assert edges["Upstream"].keys() == {"cache", "db"}

        rules = 'node_prefix "" { policy = "read" }\nservice "api" { policy = "read" }'
        assert await related(token=await new_token(server, rules)) == ["n1/api"]

        # The first instance must not stand for others if the caller does not get it.
        rules = 'node "n2" { policy = "read" }\nservice_prefix "" { policy = "read" }'
        assert await related(token=await new_token(server, rules)) == ["n2/api", "n2/api-proxy"]
        assert await related(filter="Node.Node == n3") == ["n3/api", "n3/api-proxy"]


async def test_a_wildcard_makes_all_transparent_proxies_callers() -> None:
    async with leading_server() as server:
        await _register(server, "api")
        await _register(server, "explicit")
        await _register(server, "pod", mode=c.TRANSPARENT)
        await _allow(server, "*", "api")
        assert (await _topology(server, "api"))[0]["Downstream"] == {"pod": "wildcard-intention"}


async def test_checks_and_nodes_are_found_by_their_present_status_and_metadata() -> None:
    async with leading_server() as server:
        for node, rack, status in (
            ("n3", "a", c.CRITICAL),
            ("n2", "a", c.CRITICAL),
            ("n1", "b", c.CRITICAL),
            ("n4", "a", c.CRITICAL),
            ("n5", "a", c.CRITICAL),
            ("n4", "b", c.PASSING),
        ):
            check = c.HealthCheck(node=node, check_id="disk", status=status)
            meta = {"rack": rack, "os": "linux"}
            await call(server, "Catalog.Register", node=node, node_meta=meta, check=check)
        await call(server, "Catalog.Deregister", node="n5")

        async def checked(state: str, **meta: str) -> list[str]:
            out = await call(server, "Health.ChecksInState", state=state, node_meta_filters=meta)
            return [row.node for row in out.health_checks if row.check_id == "disk"]

        assert await checked(c.CRITICAL) == ["n1", "n2", "n3"]
        assert await checked(c.CRITICAL, rack="a") == ["n2", "n3"]
        assert await checked(c.PASSING) == ["n4"]
        assert await checked(c.ANY_STATE, rack="b", os="linux") == ["n1", "n4"]
        out = await call(
            server, "Catalog.ListNodes", node_meta_filters={"os": "linux", "rack": "a"}
        )
        assert [row.node for row in out.nodes] == ["n2", "n3"]


async def test_tokens_are_found_by_their_present_policies() -> None:
    async with leading_server() as server:
        first, second = [
            await call(server, "ACL.PolicySet", policy=ACLPolicy(name=name)) for name in "ab"
        ]
        kept, moved, deleted = [
            await call(server, "ACL.TokenSet", acl_token=ACLToken(policies=[ACLLink(first.id)]))
            for _ in range(3)
        ]
        await call(server, "ACL.TokenSet", acl_token=replace(moved, policies=[ACLLink(second.id)]))
        await call(server, "ACL.TokenDelete", token_id=deleted.accessor_id)
        for policy, token in ((first, kept), (second, moved)):
            out = await call(server, "ACL.TokenList", policy=policy.id)
            assert [row.accessor_id for row in out.tokens] == [token.accessor_id]
