"""Operations on gossip keys, and user events: permissions, all datacenters, refusals."""

from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.base import raw_bytes
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.operator import types as ops
from proconsul.rpc import methods
from proconsul.rpc.dialer import DialStage, HopError
from proconsul.rpc.routing.outcome import may_repeat
from proconsul.rpc.table import Call, EndpointTable, Method
from proconsul.server.operator.gossip_ops import GossipOps
from proconsul.server.reads import RequestError
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory, only_ok


class Keys:
    """Stands for a `KeyManager` that has one key."""

    async def operate(self, operation: str, _key: str, _relay_factor: int, _absent: object) -> Any:
        return SimpleNamespace(messages={}, keys={operation: 1}, primary_keys={}, nodes=1, error="")


class Gossip(GossipOps):
    """On pools that answer with what they were asked."""

    def __init__(self, *, wan: bool = True, broken: str = "") -> None:
        self.events: list[tuple[str, bytes]] = []
        context: Any = ServerInMemory()
        context.call_datacenter = self._elsewhere
        super().__init__(context, self, None, lambda: ["dc1", "dc3", "dc2"])  # type: ignore[arg-type]
        self._lan_keys: Any = Keys()
        self._wan_keys: Any = Keys() if wan else None
        self._broken = broken

    async def _elsewhere(
        self, method: Method, datacenter: str, request: Any
    ) -> ops.KeyringResponses:
        assert method == methods.INTERNAL_KEYRING_OPERATION
        assert request.forwarded
        if datacenter == self._broken:
            raise HopError(DialStage.DIAL, datacenter, "unreachable")
        return ops.KeyringResponses(responses=[ops.KeyringResponse(datacenter=datacenter)])

    async def user_event(self, name: str, payload: bytes) -> None:
        self.events.append((name, payload))


def call(gossip: Gossip, method: Method, request: Any, authorizer: Authorizer | None = None) -> Any:
    handler = EndpointTable(gossip.endpoints())[method].handler
    return run_blocking(handler(request, Call(authorizer or AllowAll(), None)))  # type: ignore[arg-type]


def keyring(
    gossip: Gossip, authorizer: Authorizer | None = None, **fields: Any
) -> list[tuple[str, bool]]:
    request = ops.KeyringRequest(**{"operation": "list", **fields})
    response = call(gossip, methods.INTERNAL_KEYRING_OPERATION, request, authorizer)
    return [(row.datacenter, row.wan) for row in response.responses]


def test_all_pools_of_all_datacenters_are_queried() -> None:
    everywhere = [("dc1", True), ("dc1", False), ("dc2", False), ("dc3", False)]
    assert keyring(Gossip()) == everywhere
    assert keyring(Gossip(), operation="install", key="k") == everywhere
    here = [("dc1", False)]
    assert keyring(Gossip(), local_only=True) == here
    assert keyring(Gossip(), forwarded=True) == here
    assert keyring(Gossip(wan=False)) == here


def test_a_datacenter_that_cannot_be_queried_fails_all_and_nothing_is_repeated() -> None:
    with pytest.raises(RequestError, match="unreachable") as caught:
        keyring(Gossip(broken="dc3"))
    method = methods.INTERNAL_KEYRING_OPERATION
    assert not may_repeat(method, caught.value)
    assert may_repeat(method, HopError(DialStage.DIAL, "dc3", "unreachable"))


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        ("list", "lacks permission 'keyring:read'"),
        ("use", "lacks permission 'keyring:write'"),
        ("melt", "Invalid keyring operation"),
    ],
)
def test_reading_and_changing_keys_needs_permissions(operation: str, text: str) -> None:
    with pytest.raises(DomainError, match=text):
        keyring(Gossip(), only_ok(), operation=operation)


def test_only_lists_are_local() -> None:
    with pytest.raises(RequestError, match="LocalOnly can only be used for List operations"):
        keyring(Gossip(), operation="use", local_only=True)


def test_an_event_goes_to_gossip_if_it_may() -> None:
    gossip = Gossip()
    request = ops.EventFireRequest(name="ok-go", payload=raw_bytes(b"all of it"))
    call(gossip, methods.INTERNAL_EVENT_FIRE, request, only_ok())
    assert gossip.events == [("consul:event:ok-go", b"all of it")]
    with pytest.raises(PermissionDeniedError):
        call(gossip, methods.INTERNAL_EVENT_FIRE, ops.EventFireRequest(name="no"), only_ok())
