"""An agent sends requests about peerings in the form that its server knows, and explains if it knows none."""

from random import Random
from unittest.mock import AsyncMock

import pytest

from proconsul.cluster.router import AREA_LAN, Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import has_peering_service
from proconsul.domain.error_decoder import remote_error
from tests.support.http_requests import make, send_request


@pytest.mark.parametrize(
    ("build", "is_proconsul", "by_grpc"),
    [
        ("1.8.7", False, False),
        ("1.13.9", False, False),
        ("1.14.0", False, True),
        ("1.22.0", True, False),
    ],
)
def test_only_consul_since_1_14_is_called_by_grpc(
    build: str, is_proconsul: bool, by_grpc: bool
) -> None:
    server = ServerMeta(
        "s1", "s1", "dc1", ("10.0.0.1", 8300), build=build, is_proconsul=is_proconsul
    )
    router = Router("dc1", Random(0))
    router.add_area(AREA_LAN, [server])
    assert has_peering_service(router.consul_version(server.destination)) == by_grpc


@pytest.mark.parametrize(
    ("method", "path", "status", "text"),
    [
        ("GET", "peerings", 200, b"[]"),
        ("GET", "peering/a", 501, b"upgrade them first"),
        ("DELETE", "peering/a", 501, b"upgrade them first"),
        ("GET", "exported-services", 501, b"upgrade them first"),
    ],
)
async def test_old_servers_have_no_peerings_and_other_requests_name_the_remedy(
    monkeypatch: pytest.MonkeyPatch, method: str, path: str, status: int, text: bytes
) -> None:
    api, agent = make()
    monkeypatch.setattr(
        agent, "rpc", AsyncMock(side_effect=remote_error("rpc: can't find service Peering"))
    )
    response = await send_request(api, method, f"/v1/{path}")
    assert (response.status, text in response.body) == (status, True)
