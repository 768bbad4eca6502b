"""The neighbours of a service whose proxy is transparent."""

from proconsul.domain.catalog import types as c
from proconsul.rpc.overviews import topology
from tests.support.why_support import TwoDatacenters


async def test_a_transparent_proxy_calls_all_services_of_the_mesh_that_intentions_allow() -> None:
    """Consul #10016."""

    async def neighbours(name: str, side: str) -> dict[str, str]:
        options = {"datacenter": "dc1", "token": "secret"}
        *_, edges = await topology(mesh.rpc, name, options, default_allows=True)
        return {edge.service: edge.source for edge in edges[side]}

    mesh = TwoDatacenters()
    for name in ("web", "db", "vault", "outside"):
        mesh.dc1.register(name)
    mesh.dc1.sidecar("db")
    mesh.dc1.sidecar("vault")
    mesh.dc1.register(
        "p", kind=c.CONNECT_PROXY, proxy=c.ConnectProxyConfig("web", mode=c.TRANSPARENT)
    )
    mesh.dc1.intend("*", "vault", "deny")
    assert await neighbours("web", "Upstream") == {"db": "default-allow"}
    assert await neighbours("db", "Upstream") == await neighbours("vault", "Downstream") == {}
    mesh.dc1.intend("*", "db", "allow")
    assert await neighbours("db", "Downstream") == {"web": "wildcard-intention"}
