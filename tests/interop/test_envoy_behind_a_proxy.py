"""Real gateways, of which the outbound-only ones reach their relay only through an HTTP proxy."""

import asyncio
from pathlib import Path

import pytest

from proconsul.mesh.envoy import tunnel_plan
from tests.interop.tunnel_support import running_sites, works
from tests.support.connect_proxy import connect_proxy
from tests.support.waiting import until

pytestmark = [pytest.mark.peer, pytest.mark.ci]


async def test_no_call_is_lost_to_expiring_spares_or_to_a_gateway_that_the_proxy_has_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tunnel_plan, "PROXIED_SPARE_S_MAX", 0.2)
    async with connect_proxy() as proxy, running_sites(tmp_path) as sites:
        proxy.reachable_ports = set()
        (tmp_path / "proxy").write_text(proxy.url)
        sites.proxy_file = str(tmp_path / "proxy")
        first, second, shop = await sites.start("hub1", "hub2", "shop")
        assert not await sites.attempt(shop, "hub", 1), "the site has gone around its proxy"
        proxy.reachable_ports = {first.tap.port, second.tap.port}
        for hub in (first, second):
            await sites.call(hub, "shop")
        for pause_s in (0.5, *[0.05] * 20):
            await asyncio.sleep(pause_s)
            assert await works(await sites.attempt(first, "shop"))

        proxy.reachable_ports = {second.tap.port}
        proxy.requests.clear()
        first.tap.close()
        await until(lambda: sum(f":{first.tap.port} " in row for row in proxy.requests) > 2)
        for _ in range(10):
            assert await works(await sites.attempt(shop, "hub"))
        assert "s3cret" not in await shop.envoy.admin_get("/config_dump")
