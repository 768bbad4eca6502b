"""Where a call is answered, and when it is repeated."""

import asyncio
import logging
import random
from typing import Any

import pytest

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.federation import states as federation
from proconsul.domain.kv import types as kv
from proconsul.net.stream import PeerInfo
from proconsul.raft.core.types import LeadershipLost, NotLeader, TransferInProgress
from proconsul.raft.errors import ApplyTimeout, Halted
from proconsul.rpc import forward, methods
from proconsul.rpc.dialer import Destination, DialStage, HopError
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.routing import cross_dc, outages
from proconsul.rpc.table import Call, Cost, Endpoint, EndpointTable, Method
from proconsul.runtime.clients import ANONYMOUS, BusyError, client
from proconsul.runtime.scheduler import budget_s
from proconsul.settings.limits import Rates
from proconsul.telemetry.metrics import Metrics
from proconsul.util import throttle
from proconsul.util.errors import ProconsulError, RemoteError, WireError
from tests.support.gates import open_checks
from tests.support.waiting import until
from tests.unit.rpc.forward_support import (
    HERE,
    LOCAL_WRITE,
    PEER,
    RESPONSE,
    THERE,
    WRITE,
    FakeServer,
    LostError,
    new_forwarder,
    server_at,
)

pytestmark = pytest.mark.virtual_time


async def test_computations_are_held_to_the_time_of_the_endpoints_cost() -> None:
    budgets: list[float] = []

    def on_apply() -> None:
        budgets.append(budget_s.get())

    await new_forwarder(FakeServer(is_leader=True), on_apply=on_apply).call(
        methods.KVS_APPLY, kv.KVSRequest()
    )
    assert budgets == [Cost.WRITE.computing_s]


async def test_the_leader_serves_calls_itself_from_process_and_network() -> None:
    server = FakeServer(is_leader=True)
    forwarder = new_forwarder(server)
    assert await forwarder.call(methods.KVS_GET, HERE) == RESPONSE
    assert forwarder.try_call(methods.KVS_GET, HERE) == RESPONSE
    body = await forwarder.dispatch("KVS.Get", encode(HERE), PEER)
    assert decode(b"".join(body), kv.IndexedDirEntries) == RESPONSE
    assert not server.sent


@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
async def test_a_client_with_too_many_forwarded_queries_keeps_nobody_else_out(
    datacenter: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forward, "FORWARDED_QUERIES_MAX", 8)
    server = FakeServer(
        led_by=server_at("s1"), known={"dc2": [server_at("s2")]}, outcomes=[encode(RESPONSE)]
    )
    server.before_send = lambda _: asyncio.sleep(1)
    forwarder = new_forwarder(server)

    async def is_answered(owner: str, index: int) -> bool:
        client.set(owner)
        request = kv.KeyRequest(datacenter=datacenter, key="a", min_query_index=index)
        try:
            return bool(await forwarder.call(methods.KVS_GET, request) == RESPONSE)
        except BusyError:
            return False

    flood = asyncio.gather(*(is_answered("greedy", 7) for _ in range(20)))
    others = asyncio.gather(is_answered("modest", 7), is_answered("greedy", 0))
    assert sum(await flood) == 4
    assert all(await others)
    assert await is_answered("greedy", 7)


async def test_agents_without_a_token_each_have_a_share_of_forwarded_queries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(forward, "FORWARDED_QUERIES_MAX", 62)  # it leaves odd remainders
    monkeypatch.setattr("proconsul.rpc.admission.caller", lambda *_, **__: ANONYMOUS)
    server = FakeServer(led_by=server_at("s1"), outcomes=[encode(RESPONSE)])
    server.before_send = lambda _: asyncio.sleep(1)
    forwarder = new_forwarder(server)
    query = encode(kv.KeyRequest(key="a", min_query_index=7))

    async def responded(host: str) -> int:
        calls = (forwarder.dispatch("KVS.Get", query, PeerInfo((host, 1))) for _ in range(100))
        results = await asyncio.gather(*calls, return_exceptions=True)
        return sum(not isinstance(result, BusyError) for result in results)

    assert await asyncio.gather(*map(responded, "abcd")) == [31, 16, 8, 4]


def test_the_limit_of_forwarded_queries_follows_that_of_connections() -> None:
    limits = [ForwardConfig("dc1", "dc1", conns_per_client=n).queries_max for n in (100, 200, 0)]
    assert limits[:2] == [16_384, 32_768]
    assert limits[2] > 10**9


async def test_malformed_calls_are_the_callers_fault() -> None:
    forwarder = new_forwarder(FakeServer(is_leader=True))
    for name, text in (
        ("KVS.Nothing", "rpc: can't find method KVS.Nothing"),
        ("Nothing.Get", "rpc: can't find service Nothing.Get"),
        ("nonsense", "rpc: service/method request ill-formed: nonsense"),
    ):
        with pytest.raises(errors.UnknownMethodError, match=text):
            await forwarder.dispatch(name, b"", PEER)
    with pytest.raises(WireError):
        await forwarder.dispatch("KVS.Get", b"\xc1", PEER)


def test_a_call_that_has_to_wait_is_not_tried_synchronously() -> None:
    forwarder = new_forwarder(FakeServer(is_leader=True))
    assert forwarder.try_call(methods.KVS_APPLY, WRITE) is None
    assert forwarder.try_call(methods.STATUS_PING, None) is None
    assert forwarder.try_call(methods.KVS_GET, THERE) is None
    for waits in ({"min_query_index": 3}, {"require_consistent": True}):
        request = kv.KeyRequest(datacenter="dc1", key="a", **waits)
        assert forwarder.try_call(methods.KVS_GET, request) is None


async def test_followers_forward_and_serve_stale_reads_once_in_step() -> None:
    server = FakeServer(led_by=server_at("s1"), outcomes=[encode(RESPONSE)])
    forwarder = new_forwarder(server)
    assert await forwarder.call(methods.KVS_GET, HERE) == RESPONSE
    assert server.sent == [(server_at("s1"), "KVS.Get", encode(HERE))]
    stale = kv.KeyRequest(datacenter="dc1", key="a", allow_stale=True)
    assert forwarder.try_call(methods.KVS_GET, stale) == RESPONSE
    server.heard = False
    assert forwarder.try_call(methods.KVS_GET, stale) is None


async def test_without_a_leader_calls_are_held_and_then_refused() -> None:
    server = FakeServer()
    forwarder = new_forwarder(server, hold_s=0.05)
    with pytest.raises(errors.NoLeaderError):
        await forwarder.call(methods.KVS_GET, HERE)
    asyncio.get_running_loop().call_later(0.02, setattr, server, "is_leader", True)
    assert (await new_forwarder(server, hold_s=5.0).call(methods.KVS_GET, HERE)) == RESPONSE
    server.is_leaving = True
    with pytest.raises(errors.NoLeaderError):
        await forwarder.call(methods.KVS_GET, HERE)


@pytest.mark.parametrize(
    ("method", "response"), [(methods.KVS_GET, RESPONSE), (methods.KVS_APPLY, True)]
)
async def test_a_leader_responds_once_it_has_applied_what_others_committed(
    method: Method, response: Any
) -> None:
    server = FakeServer(is_leader=True, whole=False, led_by=server_at("s1"))
    forwarder = new_forwarder(server, hold_s=30.0)
    request = HERE if method == methods.KVS_GET else LOCAL_WRITE
    held = asyncio.ensure_future(forwarder.call(method, request))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not held.done()
    server.whole = True
    forwarder.leader_changed()
    assert await asyncio.wait_for(held, 5) == response
    assert server.sent == []


@pytest.mark.parametrize(
    ("failure", "write_again", "read_again"),
    [
        (HopError(DialStage.DIAL, "dc1", "refused"), True, True),
        (remote_error("No cluster leader"), True, True),
        (remote_error("node is not the leader"), True, True),
        (remote_error("rpc error making call: leadership transfer in progress"), True, True),
        (remote_error("leadership lost while committing log"), False, False),
        (remote_error("rpc error making call: EOF"), False, True),
        (remote_error("rpc error getting client: failed to get conn: EOF"), True, True),
        (remote_error("rpc error: something else"), False, False),
        (LostError(safe=True), True, True),
        (LostError(safe=False), False, True),
        (TimeoutError(), False, True),
    ],
)
async def test_only_what_cannot_happen_twice_is_repeated(
    failure: Exception, *, write_again: bool, read_again: bool
) -> None:
    for name, request, response, again in (
        (methods.KVS_APPLY, LOCAL_WRITE, True, write_again),
        (methods.KVS_GET, HERE, RESPONSE, read_again),
    ):
        server = FakeServer(led_by=server_at("s1"), outcomes=[failure, encode(response)])
        if again:
            assert await new_forwarder(server).call(name, request) == response
        else:
            with pytest.raises(ProconsulError) as raised:
                await new_forwarder(server).call(name, request)
            responded = str(failure) == "rpc error: something else"
            assert isinstance(raised.value, errors.OutcomeUnknownError) is (
                name == methods.KVS_APPLY and not responded
            )
            assert str(failure) in str(raised.value)
        assert len(server.sent) == 1 + again


@pytest.mark.parametrize("refusal", [NotLeader(), TransferInProgress()])
async def test_a_leader_that_lost_the_lead_meanwhile_passes_the_call_on(refusal: Exception) -> None:
    server = FakeServer(is_leader=True, outcomes=[encode(True)])

    def refuse() -> None:
        server.is_leader = False
        server.led_by = server_at("s2")
        raise refusal

    assert await new_forwarder(server, on_apply=refuse).call(methods.KVS_APPLY, LOCAL_WRITE) is True
    assert [to.node for to, _, _ in server.sent] == ["s2"]


@pytest.mark.parametrize("loss", [LeadershipLost(), ApplyTimeout("apply"), Halted("raft halted")])
async def test_a_write_that_may_have_happened_is_not_repeated_and_says_so(loss: Exception) -> None:
    server = FakeServer(is_leader=True)
    calls = 0

    def lose() -> None:
        nonlocal calls
        calls += 1
        raise loss

    with pytest.raises(errors.OutcomeUnknownError, match=f"{loss}; the write may or may not"):
        await new_forwarder(server, on_apply=lose).call(methods.KVS_APPLY, LOCAL_WRITE)
    assert calls == 1


async def test_calls_go_on_as_soon_as_a_leader_is_known() -> None:
    server = FakeServer(outcomes=[encode(True)])
    forwarder = new_forwarder(server, hold_s=600.0)
    loop = asyncio.get_running_loop()
    started = loop.time()

    def elected() -> None:
        server.led_by = server_at("s1")
        forwarder.leader_changed()

    loop.call_later(0.01, elected)
    assert await forwarder.call(methods.KVS_APPLY, LOCAL_WRITE) is True
    assert (loop.time() - started) < 4.0  # the shortest pause with such a hold time is 4.7 s


async def test_a_query_is_held_anew_at_each_change_of_leaders_however_old_it_is() -> None:
    server = FakeServer(
        led_by=server_at("s1"), outcomes=[LostError(safe=False)] * 2 + [encode(RESPONSE)]
    )
    server.before_send = lambda _: asyncio.sleep(0.15)
    assert await new_forwarder(server, hold_s=0.1).call(methods.KVS_GET, HERE) == RESPONSE
    assert len(server.sent) == 3


async def test_a_call_that_ran_into_its_deadline_is_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cross_dc, "CALL_S", 0.05)
    server = FakeServer(led_by=server_at("s1"), outcomes=[TimeoutError()])
    server.before_send = lambda _: asyncio.sleep(0.06)
    with pytest.raises(ProconsulError, match="deadline exceeded"):
        await new_forwarder(server, hold_s=5.0).call(methods.KVS_GET, HERE)
    assert len(server.sent) == 1


@pytest.mark.parametrize("name", [methods.KVS_APPLY, methods.KVS_GET])
async def test_a_silent_leader_is_not_waited_for_once_another_leads(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forward, "SUPERSEDED_S", 0.01)
    server = FakeServer(led_by=server_at("s1"), outcomes=[encode(RESPONSE)])
    forwarder = new_forwarder(server)
    silence = asyncio.Event()
    server.before_send = lambda to: silence.wait() if to.node == "s1" else asyncio.sleep(0)

    def succeeded() -> None:
        server.led_by = Destination("dc1", "s2", ("127.0.0.2", 8300))
        forwarder.leader_changed()
        forwarder.leader_changed()

    asyncio.get_running_loop().call_later(0.01, succeeded)
    result: Any
    try:
        result = await forwarder.call(name, LOCAL_WRITE if name == methods.KVS_APPLY else HERE)
    except errors.OutcomeUnknownError as error:
        result = str(error)
    assert not forwarder._in_flight
    queried = [to.node for to, _, _ in server.sent]
    if name == methods.KVS_GET:
        assert (queried, result) == (["s1", "s2"], RESPONSE)
    else:
        assert queried == ["s1"]
        assert "s1 does not lead any more; the write may or may not" in result


@pytest.mark.parametrize("index", [0, 5])
async def test_slow_dials_to_the_leader_are_not_repeated_for_ever(index: int) -> None:
    server = FakeServer(
        led_by=server_at("s1"),
        outcomes=[*[HopError(DialStage.DIAL, "dc1", "i/o timeout")] * 2, encode(RESPONSE)],
        before_send=lambda _: asyncio.sleep(0.03),
    )
    request = kv.KeyRequest(datacenter="dc1", key="a", min_query_index=index)
    with pytest.raises(HopError):
        await new_forwarder(server, hold_s=0.01).call(methods.KVS_GET, request)


async def test_other_datacenters_servers_are_tried_in_order() -> None:
    servers = [server_at(f"s{i}", "dc2") for i in range(5)]
    failure = HopError(DialStage.DIAL, "dc2", "refused")
    server = FakeServer(known={"dc2": servers}, outcomes=[failure, encode(RESPONSE)])
    assert await new_forwarder(server).call(methods.KVS_GET, THERE) == RESPONSE
    assert [to for to, _, _ in server.sent] == servers[:2]
    assert server.failed == servers[:1]

    server = FakeServer(known={"dc2": servers}, outcomes=[failure])
    with pytest.raises(HopError):
        await new_forwarder(server).call(methods.KVS_GET, THERE)
    assert len(server.sent) == cross_dc.CROSS_DC_SERVERS_MAX

    server = FakeServer(known={"dc2": servers}, outcomes=[TimeoutError()])
    with pytest.raises(ProconsulError, match="RPC deadline exceeded"):
        await new_forwarder(server).call(methods.KVS_APPLY, WRITE)
    assert len(server.sent) == 1

    server = FakeServer(known={"dc2": servers}, outcomes=[remote_error("Permission denied")])
    with pytest.raises(RemoteError):
        await new_forwarder(server).call(methods.KVS_GET, THERE)
    assert not server.failed


async def test_datacenters_without_servers_are_reported_apart() -> None:
    server = FakeServer(names={"dc2"})
    forwarder = new_forwarder(server)
    with pytest.raises(errors.DatacenterNotAvailableError):
        await forwarder.call(methods.KVS_GET, THERE)
    with pytest.raises(errors.NoPathToDatacenterError):
        await forwarder.call(methods.KVS_GET, kv.KeyRequest(datacenter="dc9"))


async def test_a_route_that_is_missing_is_complained_of_once_in_a_while(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    failure = HopError(DialStage.DIAL, "dc2", "refused")
    server = FakeServer(known={"dc2": [server_at("s1", "dc2")]}, outcomes=[failure])
    elsewhere = kv.KeyRequest(datacenter="dc3", key="a")
    forwarder = new_forwarder(server)
    for _ in range(3):
        with pytest.raises(errors.NoPathToDatacenterError):
            await forwarder.call(methods.KVS_GET, elsewhere)
        with pytest.raises(HopError):
            await forwarder.call(methods.KVS_GET, THERE)
    lines = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
    assert sum("no path was found: datacenter=dc3" in line for line in lines) == 1
    assert sum("dial failed" in line for line in lines) == 1
    monkeypatch.setattr(throttle, "REPEAT_AFTER_S", 0.0)
    caplog.clear()
    with pytest.raises(HopError):
        await forwarder.call(methods.KVS_GET, THERE)
    assert "refused" in caplog.text


async def test_nobody_waits_for_a_datacenter_that_is_known_to_be_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cross_dc, "SLOW_S", 0.0)
    monkeypatch.setattr(outages, "PAUSE_S", 0.01)
    server = FakeServer(known={"dc2": [server_at("s1", "dc2")]}, outcomes=[TimeoutError()])
    server.responds_to_pings = False
    forwarder = new_forwarder(server)

    async def calls() -> int:
        """How many of two calls reach the other datacenter: a client's and one of our own."""
        before = len(server.sent)
        for who in ("a client", ""):
            client.set(who)
            with pytest.raises(ProconsulError):
                await forwarder.call(methods.KVS_GET, THERE)
        return len(server.sent) - before

    assert await calls() == 2
    await until(lambda: server.outages.error("dc2"))
    assert await calls() == 0
    server.responds_to_pings = True
    await until(lambda: server.answering_again == ["dc2"])
    assert await calls() == 2


async def test_a_read_ends_when_its_datacenter_turns_out_to_be_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(outages, "SLOW_S", 0.01)
    servers = [server_at("s1", "dc2"), server_at("s2", "dc2")]
    server = FakeServer(known={"dc2": servers}, outcomes=[encode(RESPONSE), encode(True)])
    client.set("a client")
    responded = asyncio.Event()
    server.before_send = lambda _to: responded.wait()
    forwarder = new_forwarder(server)
    read = asyncio.ensure_future(forwarder.call(methods.KVS_GET, THERE))
    write = asyncio.ensure_future(forwarder.call(methods.KVS_APPLY, WRITE))
    await asyncio.sleep(0.05)
    assert not read.done(), "the datacenter answers its probes, so that the call is only slow"
    server.responds_to_pings = False
    server.outages.suspect("dc2", TimeoutError())
    with pytest.raises(ProconsulError, match="RPC deadline exceeded"):
        await read
    assert len(server.sent) == 2, "the other server is silent, too"
    assert not write.done(), "nobody would know whether it happened"
    responded.set()
    assert await write


async def test_only_our_own_blocking_queries_are_given_up_with_their_datacenter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Replication asks again as soon as it answers; a client is spared an error."""
    monkeypatch.setattr(outages, "PROBE_S", 0.01)
    server = FakeServer(known={"dc2": [server_at("s1", "dc2")]}, outcomes=[encode(RESPONSE)])
    server.responds_to_pings = False
    query = kv.KeyRequest(datacenter="dc2", key="a", min_query_index=5)
    responded = asyncio.Event()
    server.before_send = lambda _to: responded.wait()
    forwarder = new_forwarder(server)
    replication = asyncio.ensure_future(forwarder.call(methods.KVS_GET, query))
    client.set("a client")
    reader = asyncio.ensure_future(forwarder.call(methods.KVS_GET, query))
    await until(lambda: len(server.sent) == 2)
    server.outages.suspect("dc2", TimeoutError())
    with pytest.raises(ProconsulError, match="RPC deadline exceeded"):
        await replication
    assert not reader.done()
    responded.set()
    assert await reader == RESPONSE


async def test_a_read_goes_on_with_the_next_server_if_one_of_several_is_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(outages, "SLOW_S", 0.01)
    servers = [server_at("s1", "dc2"), server_at("s2", "dc2")]
    server = FakeServer(known={"dc2": servers}, outcomes=[encode(RESPONSE)], hung="s1")
    client.set("a client")
    never = asyncio.Event()
    server.before_send = lambda to: never.wait() if to.node == "s1" else asyncio.sleep(0)
    async with asyncio.timeout(30):
        assert await new_forwarder(server).call(methods.KVS_GET, THERE) == RESPONSE
    assert server.failed == servers[:1]
    assert server.outages.error("dc2") is None
    assert not server.outages._awaited


async def test_calls_to_other_datacenters_end() -> None:
    server = FakeServer(known={"dc2": [server_at("s1", "dc2")]}, outcomes=[encode(RESPONSE)])
    query = kv.KeyRequest(
        datacenter="dc2", key="a", min_query_index=5, max_query_time_ns=60 * 10**9
    )
    for request, at_most in ((THERE, cross_dc.CALL_S), (query, 60 * 17 / 16 + cross_dc.CALL_S)):
        started = asyncio.get_running_loop().time()
        await new_forwarder(server).call(methods.KVS_GET, request)
        timeout_s = server.deadlines[-1] - started
        assert at_most <= timeout_s < at_most + 5


async def test_federation_states_are_written_in_the_primary() -> None:
    request = federation.FederationStateRequest(
        datacenter="dc2", state=federation.FederationState(datacenter="dc2")
    )
    server = FakeServer(is_leader=True, known={"dc1": [server_at("p")]}, outcomes=[encode(True)])
    secondary = new_forwarder(server, datacenter="dc2")
    assert await secondary.call(methods.FEDERATION_STATE_APPLY, request) is True
    await secondary.dispatch("FederationState.Apply", encode(request), PEER)
    for _, _, body in server.sent:
        assert decode(body, federation.FederationStateRequest).datacenter == "dc1"
    assert await secondary.call_datacenter(methods.KVS_APPLY, "dc1", WRITE) is True


def test_an_endpoint_is_defined_once() -> None:
    async def handler(_request: Any, _call: Call) -> Any:
        return c.IndexedNodes()

    endpoint = Endpoint(methods.KVS_GET, Cost.POINT, handler)
    with pytest.raises(ValueError, match=r"KVS\.Get is defined twice"):
        EndpointTable([endpoint, endpoint])
    assert list(EndpointTable([endpoint])) == [endpoint]


async def test_permissions_that_changed_while_a_query_waited_count() -> None:
    server = FakeServer(is_leader=True, permissions={"t": Authorizer(NO_RULES, default_allow=True)})
    queried: list[tuple[int, bool]] = []

    async def get(request: Any, call: Call) -> Any:
        queried.append((request.min_query_index, call.authorizer.key_read("k")))
        if request.min_query_index == 1:
            server.permissions["t"] = Authorizer(NO_RULES, default_allow=False)
        if request.min_query_index == 2:
            del server.permissions["t"]
            server.permissions["other"] = EVERYTHING
        return RESPONSE

    table = EndpointTable([Endpoint(methods.KVS_GET, Cost.POINT, get)])
    forwarder = Forwarder(
        ForwardConfig("dc1", "dc1", 0.1),
        server,
        table,
        Metrics(),
        random.Random(0),
        **open_checks(server),
    )
    request = kv.KeyRequest(datacenter="dc1", key="k", token="t", min_query_index=1)
    assert await forwarder.call(methods.KVS_GET, request) == RESPONSE
    assert queried == [(1, True), (0, False)]
    request = kv.KeyRequest(datacenter="dc1", key="k", token="t", min_query_index=2)
    with pytest.raises(errors.AclNotFoundError):
        await forwarder.call(methods.KVS_GET, request)


async def test_other_errors_may_precede_that_of_an_unknown_token() -> None:
    server = FakeServer(is_leader=True, permissions={"other": EVERYTHING})

    async def get(request: Any, call: Call) -> Any:
        assert request.min_query_index == 0
        if not request.key:
            raise errors.DomainError("Must provide key")
        if request.key == "secret" and not call.authorizer.key_read("secret"):
            raise errors.PermissionDeniedError
        return RESPONSE

    endpoint = Endpoint(methods.KVS_GET, Cost.POINT, get, token_last=True)
    config = ForwardConfig("dc1", "dc1", 0.1)
    forwarder = Forwarder(
        config,
        server,
        EndpointTable([endpoint]),
        Metrics(),
        random.Random(0),
        **open_checks(server),
    )
    for key, error in (
        ("", "Must provide key"),
        ("a", "ACL not found"),
        ("secret", "ACL not found"),
    ):
        request = kv.KeyRequest(datacenter="dc1", key=key, token="t", min_query_index=1)
        with pytest.raises(errors.DomainError, match=error):
            await forwarder.call(methods.KVS_GET, request)


async def test_a_lack_of_memory_here_is_not_blamed_on_another_datacenter() -> None:
    server = FakeServer(known={"dc2": [server_at("s1", "dc2")]}, outcomes=[BusyError("busy")])
    with pytest.raises(BusyError):
        await new_forwarder(server).call(methods.KVS_GET, THERE)
    assert server.failed == []


async def test_calls_of_other_agents_count_against_the_request_limits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limits = RequestLimits(Metrics(), lambda: True, Rates("enforcing", write_rate=0))
    monkeypatch.setattr(FakeServer, "request_limits", limits)
    forwarder = new_forwarder(FakeServer(is_leader=True))
    assert await forwarder.dispatch("KVS.Get", encode(HERE), PEER)
    with pytest.raises(errors.RetryLaterError):
        await forwarder.dispatch("KVS.Apply", encode(LOCAL_WRITE), PEER)


@pytest.mark.parametrize("named", ["", "dc0", "dc1", "dc2"])
async def test_a_write_for_the_primary_goes_there_whichever_datacenter_it_names(named: str) -> None:
    server = FakeServer(is_leader=True, known={"dc1": [server_at("p")]}, outcomes=[encode(True)])
    method = methods.FEDERATION_STATE_APPLY
    await new_forwarder(server, datacenter="dc2").call(method, method.request(datacenter=named))
    assert [to.datacenter for to, _, _ in server.sent] == ["dc1"]


async def test_a_write_that_another_datacenter_cannot_store_is_not_sent() -> None:
    def refuse(datacenter: str, _request: object) -> None:
        raise errors.DomainError(f"{datacenter} is too old")

    server = FakeServer(known={"dc2": [server_at("s", "dc2")]}, outcomes=[encode(True)])
    forwarder = new_forwarder(server, check_write=refuse)
    with pytest.raises(errors.DomainError, match="dc2 is too old"):
        await forwarder.call(methods.KVS_APPLY, WRITE)
    with pytest.raises(errors.DomainError, match="dc2 is too old"):
        await forwarder.call_datacenter(methods.KVS_APPLY, "dc2", WRITE)
    assert not server.sent


async def test_a_server_does_not_start_without_the_limits_for_branches() -> None:
    with pytest.raises(ValueError, match="not enough values"):
        new_forwarder(FakeServer(), hooks=[])


def test_every_request_that_can_block_or_filter_has_the_options_that_routing_reads() -> None:
    overlooked = {
        method.name
        for method in methods.METHODS.values()
        if any(hasattr(method.request, name) for name in ("min_query_index", "filter"))
        and not hasattr(method.request, "options")
    }
    assert overlooked == {"Status.Findings"}  # it has no token, and is never forwarded
