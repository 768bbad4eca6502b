"""The rules and quotas for the requests of a branch, at the server that receives them and at its own."""

from contextlib import ExitStack, nullcontext, suppress
from copy import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.audit.calls import RpcAudit
from proconsul.domain.base import encode
from proconsul.domain.errors import PermissionDeniedError, RateExceededError
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.branch_hooks import branch_hooks
from proconsul.rpc.delta import delta_hooks
from proconsul.rpc.forward import Forwarder
from proconsul.rpc.from_branch.gate import BRANCH_SEPARATOR, BranchLimits
from proconsul.rpc.from_branch.quota import IN_FLIGHT_MAX, BranchQuotas, Quota
from proconsul.rpc.from_branch.rules import confined_request
from proconsul.rpc.table import REQUEST_BYTES_MAX, BranchAccess, Call, Method
from proconsul.telemetry.metrics import Metrics
from tests.unit.rpc.forward_support import HERE, FakeServer, new_forwarder, server_at

APPLY = replace(methods.FEDERATION_STATE_APPLY, branch=BranchAccess("A write for these tests."))
LOOKUP = methods.CATALOG_BRANCH_LOOKUP
READ = methods.STATUS_LEADER
OWN_STATE = FederationStateRequest(
    token="stolen", datacenter="dc1", state=FederationState(datacenter="shop7")
)


def peer(name: str) -> PeerInfo:
    return PeerInfo(("192.0.2.1", 1), (f"{name}.consul",))


def receiver(server: FakeServer, datacenter: str = "dc1") -> Forwarder:
    def branch_of(sender: PeerInfo) -> str:
        return "shop7" if sender == peer("server.shop7") else ""

    gate = BranchLimits(Metrics(), f"server.{datacenter}.consul", branch_of)
    branches = branch_hooks(gate, datacenter, lambda: "dc1", lambda name: name == "shop7", ())
    forwarder = new_forwarder(server, datacenter=datacenter, hooks=[branches, delta_hooks()])
    forwarder._table[APPLY].method = APPLY
    return forwarder


def admitted(quotas: BranchQuotas, method: Method, count: int, size: int = 1) -> int:
    total = 0
    for _ in range(count):
        with suppress(RateExceededError), quotas.admit(method, size):
            total += 1
    return total


async def test_the_leader_learns_the_branch_from_its_follower_and_never_the_token() -> None:
    follower = FakeServer(led_by=server_at("leader"), outcomes=[encode(True)])
    await receiver(follower).dispatch(APPLY.name, encode(OWN_STATE), peer("server.shop7"))
    ((_, name, body),) = follower.sent
    assert b"stolen" not in body
    calls = []

    async def apply(_request: Any, call: Call) -> bool:
        calls.append((call.branch, call.authorizer.acl_read()))
        return True

    leader = receiver(FakeServer(is_leader=True))
    leader._table[APPLY].handler = apply
    await leader.dispatch(name, body, peer("server.dc1"))
    assert calls == [("shop7", False)]
    for forger in ("client.dc1", "server.dc2", "server.shop7"):
        with pytest.raises(PermissionDeniedError, match="speak for a branch"):
            await leader.dispatch(name, body, peer(forger))


async def test_a_secondary_passes_nothing_on_to_the_primary() -> None:
    server = FakeServer(is_leader=True, known={"dc1": [server_at("s1")]})
    body = encode(replace(OWN_STATE, datacenter="dc2"))
    with pytest.raises(PermissionDeniedError, match="passed on"):
        await receiver(server, "dc2").dispatch(APPLY.name, body, peer("server.shop7"))


async def test_a_branchs_server_does_not_lend_its_certificate_to_local_callers() -> None:
    server = FakeServer(known={"dc1": [server_at("s1")]}, outcomes=[encode(True)])
    forwarder = receiver(server, "shop7")
    with pytest.raises(PermissionDeniedError, match="such as dc1"):
        await forwarder.call(APPLY, OWN_STATE)
    with pytest.raises(PermissionDeniedError):
        await forwarder.dispatch(APPLY.name, encode(OWN_STATE), peer("client.shop7"))
    with pytest.raises(PermissionDeniedError):
        await forwarder.call_datacenter(methods.KVS_GET, "dc1", HERE)
    assert await forwarder.call(APPLY, OWN_STATE, is_own=True)
    assert len(server.sent) == 1


@pytest.mark.parametrize("fields", [{"datacenter": "shop8"}, {"filter": "a"}, {"peer_name": "a"}])
def test_a_request_is_about_the_branch_and_has_no_filter_or_peer(fields: dict[str, str]) -> None:
    method = replace(READ, branch=BranchAccess("", subject=lambda request: request.datacenter))
    request = DCSpecificRequest(datacenter="shop7")
    assert confined_request(method, request, "shop7") == request
    with pytest.raises(PermissionDeniedError):
        confined_request(method, replace(request, **fields), "shop7")


def test_every_declared_size_fits_the_limit_of_a_branchs_streams() -> None:
    declared = (method.branch for method in methods.METHODS.values() if method.branch)
    assert max(access.request_bytes_max for access in declared) <= REQUEST_BYTES_MAX


def test_each_rate_is_limited_separately_and_recovers() -> None:
    now = 0.0
    quotas = BranchQuotas("shop7", lambda: now)
    assert admitted(quotas, LOOKUP, 10_001) == 10_000
    assert admitted(quotas, READ, 2001) == 2000
    assert admitted(quotas, APPLY, 301) == 300
    with pytest.raises(RateExceededError, match=r"shop7 .* writes \(1 per second\)"):
        ExitStack().enter_context(quotas.admit(APPLY, 1))
    now += 5
    assert admitted(quotas, APPLY, 10) == 5


def test_bytes_are_limited_and_a_large_response_is_paid_for_later() -> None:
    now = 0.0
    quotas = BranchQuotas("shop7", lambda: now)
    assert admitted(quotas, APPLY, 10, size=1 << 20) == 8
    quotas.count_response(260 << 20)
    assert not admitted(quotas, READ, 1)
    now += 1.1
    assert admitted(quotas, READ, 1)


async def test_the_gate_charges_the_bytes_of_a_request_and_of_all_parts_of_its_response() -> None:
    quotas = BranchQuotas("shop7", lambda: 0.0)
    body = encode(DCSpecificRequest(datacenter="dc1"))

    async def respond(_request: Any, _body: bytes) -> list[bytes]:
        return [bytes(1000), bytes(200)]

    await BranchLimits(Metrics()).admit(quotas, READ, body, respond, check=lambda: None)
    remaining = Quota.READ_BYTES.burst - len(body) - 1200
    assert not admitted(quotas, READ, 1, size=remaining + 1)
    assert admitted(quotas, READ, 1, size=remaining)


def test_too_many_watches_do_not_stop_replication() -> None:
    quotas = BranchQuotas("shop7", lambda: 0.0)
    with ExitStack() as watches:
        for _ in range(IN_FLIGHT_MAX[Quota.LOOKUPS]):
            watches.enter_context(quotas.admit(LOOKUP, 1))
        assert not admitted(quotas, LOOKUP, 1)
        assert admitted(quotas, READ, 1)
    assert admitted(quotas, LOOKUP, 1)


async def test_a_flood_fills_neither_the_raft_log_nor_the_audit_log() -> None:
    forwarder = receiver(FakeServer(is_leader=True))
    forwarder._branches.quotas["shop7"] = BranchQuotas("shop7", lambda: 0.0)
    events: list[Any] = []
    log = Mock(record=events.append, identify=lambda _secret: None)
    forwarder.interceptor = RpcAudit(log, None).intercept
    for method, request in [(methods.KVS_GET, HERE)] * 510 + [(APPLY, OWN_STATE)] * 310:
        with suppress(PermissionDeniedError, RateExceededError):
            await forwarder.dispatch(method.name, encode(request), peer("server.shop7"))
    assert [event.outcome.is_denial for event in events] == [True] * 500 + [False] * 300
    assert {event.object["from_branch"] for event in events} == {"shop7"}


@pytest.mark.parametrize(("branch", "marked"), [("shop7", "shop8"), ("", "")])
def test_even_with_our_servers_name_a_branch_speaks_for_no_other_and_a_mark_needs_a_name(
    branch: str, marked: str
) -> None:
    sender = peer("server.dc1")
    limits = BranchLimits(Metrics(), sender.dns_names[0], lambda _: branch)
    with pytest.raises(PermissionDeniedError, match="speak for a branch"):
        limits.sender(f"KVS.Get{BRANCH_SEPARATOR}{marked}", sender)


@pytest.mark.parametrize("excess", [0, 1])
async def test_a_request_may_have_exactly_the_declared_size(excess: int) -> None:
    body = encode(DCSpecificRequest(datacenter="dc1"))
    method = replace(READ, branch=BranchAccess("", request_bytes_max=len(body) - excess))
    quotas = BranchQuotas("shop7", lambda: 0.0)
    with pytest.raises(PermissionDeniedError, match="send over") if excess else nullcontext():
        await BranchLimits(Metrics()).admit(
            quotas, method, body, AsyncMock(return_value=[]), check=lambda: None
        )
