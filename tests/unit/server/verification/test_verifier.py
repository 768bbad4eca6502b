"""What a connection proves about a server that cannot describe itself."""

from copy import replace

import pytest
from msgspec import UNSET

from proconsul.compat.releases import THIS_BUILD
from proconsul.rpc.methods.operator import RaftStats
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.verification.verifier import VerifiedServer, Verifier
from proconsul.util.errors import ProconsulError
from tests.support.enrolment_support import Cluster, started_primary

cluster = pytest.fixture(started_primary)


@pytest.fixture(autouse=True)
def _without_description(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ServerGossip, "describe", lambda *_: UNSET)


async def verify(cluster: Cluster, **forged: object) -> VerifiedServer:
    server = cluster.first
    to = server.router.servers("dc1")[0].destination
    hint = replace(server.lan.local(), **forged)
    return await Verifier(server.config, server.network.dialer).verify(to, hint)


async def test_tags_neither_add_nor_take_capabilities(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    consul = {k: v for k, v in cluster.first.lan.local().tags.items() if k != "proconsul"}
    assert (await verify(cluster, tags=consul)).meta.release == THIS_BUILD
    monkeypatch.setattr(cluster.first.views, "log_position", RaftStats)
    assert (await verify(cluster)).meta.is_proconsul is False


async def test_a_relay_to_another_server_lacks_its_name_in_the_certificate(
    cluster: Cluster,
) -> None:
    with pytest.raises(ProconsulError, match=r"lacks the name ghost\.server\.dc1"):
        await verify(cluster, name="ghost")
