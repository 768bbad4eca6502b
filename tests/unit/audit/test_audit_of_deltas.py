"""The audit log records a list of tokens that travels as a delta, and never fails the call."""

from typing import Any
from unittest.mock import Mock

from proconsul.audit.calls import RpcAudit
from proconsul.domain.acl.requests import ACLTokenListRequest, ACLTokenListResponse
from proconsul.domain.acl.types import ACLTokenListStub
from proconsul.domain.base import decode, encode
from proconsul.net.stream import PeerInfo
from proconsul.rpc.delta import DeltaDecoder
from proconsul.rpc.forward import Forwarder
from proconsul.rpc.methods import ACL_TOKEN_LIST
from tests.unit.rpc.forward_support import FakeServer, new_forwarder, server_at

SECONDARY = PeerInfo(("192.0.2.1", 1), ("server.dc2.consul",))


def audited(server: FakeServer) -> tuple[Forwarder, list[Any]]:
    events: list[Any] = []
    forwarder = new_forwarder(server)
    log = Mock(record=events.append, identify=lambda _secret: None)
    forwarder.interceptor = RpcAudit(log, None).intercept
    return forwarder, events


async def test_a_deletion_reaches_a_secondary_through_an_audited_leader_and_follower() -> None:
    stubs = [ACLTokenListStub(accessor_id=f"a{n}", secret_id=f"s{n}") for n in range(40)]
    leader, at_leader = audited(FakeServer(is_leader=True))
    following = FakeServer(led_by=server_at("leader"))
    follower, at_follower = audited(following)
    sizes = []

    async def list_tokens(*_: object) -> ACLTokenListResponse:
        return ACLTokenListResponse(tokens=list(stubs))

    async def send(request: ACLTokenListRequest) -> bytes:
        call = ACL_TOKEN_LIST.name, encode(request), SECONDARY
        following.outcomes.append(b"".join(await leader.dispatch(*call)))
        body = b"".join(await follower.dispatch(*call))
        sizes.append(len(body))
        return body

    leader._table[ACL_TOKEN_LIST].handler = list_tokens
    decoder = DeltaDecoder()
    for count in (40, 39):
        body = await decoder.call(ACL_TOKEN_LIST.name, ACLTokenListRequest(datacenter="dc1"), send)
        assert len(decode(body, ACLTokenListResponse).tokens) == count
        del stubs[20]
    assert sizes[1] < sizes[0] / 10
    assert [event.object["secrets"] for event in at_leader] == [40, 39]
    assert at_follower[0].object["secrets"] == 40
    assert at_follower[1].object["secrets_forwarded"]
