"""Which certificate the entrance presents for a person."""

from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest

from proconsul.client import ApiCall, ApiError, NoResponseError
from proconsul.client.models import CARootList, IssuedCert, TrustAnchorBundle
from proconsul.domain.error_decoder import decode_error
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.dialer import MeshDialer
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.entrance.mesh_calls import MeshCalls
from proconsul.mesh.entrance.visit import Visitor
from proconsul.runtime.scope import TaskScope


class _Agent:
    """Its leaves name their person and their version as the serial number."""

    def __init__(self) -> None:
        self.version = 1
        self.error: ApiError | None = None

    async def follow(self, call: ApiCall[Any], changed: Callable[[Any], Awaitable[None]]) -> None:
        await changed(CARootList() if call.path.endswith("roots") else TrustAnchorBundle())

    async def execute(self, call: ApiCall[IssuedCert]) -> IssuedCert:
        if self.error:
            raise self.error
        return IssuedCert(
            serial_number=f"{call.query['person']} {self.version}",
            service_uri="spiffe://a.consul/ns/default/dc/hub/svc/contractor",
        )


async def test_each_person_has_her_own_leaf_which_outlasts_an_outage_but_no_refusal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def connect(dialer: MeshDialer) -> Certificates:
        return dialer._certificates

    monkeypatch.setattr(MeshDialer, "connect", connect)
    agent = _Agent()
    mesh = MeshCalls(cast("Any", agent))

    async def presented(person: str) -> str:
        visitor = Visitor(person, "contractor", "", ("", 0), ("", 0))
        certificates: Any = await mesh.connect(visitor, CalledService("plc"))
        return str(certificates._leaf.serial_number)

    async with TaskScope("test") as scope:
        mesh.start(scope)
        assert [await presented("carl"), await presented("ada")] == ["carl 1", "ada 1"]
        agent.version = 2
        assert await presented("carl") == "carl 2"
        agent.error = outage = NoResponseError("the agent is away")
        assert await presented("carl") == "carl 2"
        for agent.error in (decode_error("Permission denied", ApiError), outage):
            with pytest.raises(ApiError):
                await presented("carl")
