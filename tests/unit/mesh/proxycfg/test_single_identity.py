"""Proxies admit one identity of a branch or a peer. `test_envoy_single_identity.py` asks real Envoys."""

import asyncio
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse
from proconsul.mesh.builtin_proxy.certificates import service_of
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.resources import LISTENER
from proconsul.mesh.proxycfg import fetch
from proconsul.net.stream import StreamError
from proconsul.rpc import methods
from tests.interop.peer_callers_support import DOMAIN, Authority, Exporter
from tests.interop.test_envoy_branch_callers import TILLS, Centre, uri_of, use_terminating_gateway
from tests.support.extension_entries import authz
from tests.support.forged_names import forged_names, honest_names
from tests.support.proxy_support import running_agent
from tests.support.simulation import envoy_rules as rules

PAYMENTS = uri_of("dc1", "payments")


@pytest.mark.virtual_time
@pytest.mark.parametrize("kind", ["tcp", "http", "grpc", c.TERMINATING_GATEWAY, c.MESH_GATEWAY])
async def test_each_chain_with_foreign_roots_refuses_a_second_identity_before_any_extension(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = Authority(DOMAIN)
    of_federation = fetch.trust

    async def trust(query: Any) -> Any:
        return replace(await of_federation(query), branches={"shop1": shop.root})

    monkeypatch.setattr(fetch, "trust", trust)
    async with running_agent() as agent:
        cluster = Exporter(agent, tmp_path, {"tcp": 1, "http": 2, "grpc": 3})
        cluster.peer_with(cluster.evil.bundle("evil"))
        Centre(cluster, {"shop1": shop}).intend(TILLS)
        identities = {
            "branch:shop1": uri_of("shop1", "till"),
            "callers:evil": cluster.evil.id("till"),
        }
        if kind == c.MESH_GATEWAY:
            proxy = cluster.proxy(kind, "gateway")
            del identities["branch:shop1"]
        elif kind == c.TERMINATING_GATEWAY:
            use_terminating_gateway(cluster)
            proxy = cluster.proxy(kind, "terminating")
        else:
            first = authz(InsertOptions={"Location": "First"})
            defaults = ServiceConfigResponse(
                proxy_config={"protocol": kind},
                envoy_extensions=[c.EnvoyExtension(first["Name"], True, first["Arguments"])],
            )
            agent.servers.set(f"{methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG} db", defaults)
            proxy = cluster.sidecar("db", kind)
        seen = agent.serve(proxy)
        await asyncio.sleep(10)
    (listener,) = seen[-1].of_type(LISTENER).values()
    assert proxy.is_gateway or b"ext_authz" in listener.body
    checked = set()
    for chain in rules.decode(LISTENER, listener.body).filter_chains:
        if not chain.HasField("transport_socket"):
            continue
        check = rules.settings(
            chain.transport_socket
        ).common_tls_context.combined_validation_context
        if (roots := check.validation_context_sds_secret_config.name) == tls.CALLERS_SECRET:
            continue
        checked.add(roots)
        own = identities[roots]
        guard = rules.settings(chain.filters[0])
        for names in honest_names(own):
            assert rules.admits_names(guard, *names)
        for names in forged_names(own, PAYMENTS, uri_of("shop12", "till")):
            assert not rules.admits_names(guard, *names), names
    assert checked == identities.keys()


def test_the_built_in_proxy_refuses_a_second_uri() -> None:
    peer: Any = SimpleNamespace(uris=[PAYMENTS])
    assert service_of(peer).service == "payments"
    peer.uris.append(uri_of("shop1", "till"))
    with pytest.raises(StreamError, match="not that of a service"):
        service_of(peer)
