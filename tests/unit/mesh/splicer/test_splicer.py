"""A relay's splicer with real sockets. The tests play its Envoy, and the sites behind it.

See docs/design/tunnels.md.
"""

import asyncio
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import pytest

from proconsul.domain.federation.gateway_banner import BANNER_NODE, Banner, client_hello
from proconsul.mesh.envoy.tunnels import loopback_hosts
from proconsul.mesh.splicer import copying, launch, protocol, relay, sockets, spares
from proconsul.mesh.splicer.budgets import BudgetSpentError, CallBudget, CallKind, new_budgets
from proconsul.mesh.splicer.main import Splicer
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer_plan import (
    RELAYED_PORT,
    SERVERS_PORT,
    SERVICES_PORT,
    VISITOR_HINT,
    SiteGateway,
    SplicerPlan,
)
from proconsul.runtime.scope import TaskScope
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="gateways need Linux")
SESSION = b"12345678"
VISITOR = VISITOR_HINT.encode()
FLIGHT = 900
"""The size of a first response in TLS."""


def frame(data: bytes) -> bytes:
    return len(data).to_bytes(protocol.LENGTH_BYTES) + data


class Hub:
    def __init__(self, stack: ExitStack, scope: TaskScope) -> None:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp"))
        hosts = loopback_hosts(directory, {"shop": ["shop"], "ship": ["ship"]})
        self.sites = {name: SiteGateway(name, f"{directory}/{name}", hosts[name]) for name in hosts}
        self.copier = stack.enter_context(closing(copying.Copier()))
        self.splicer = Splicer(scope, self.copier, new_budgets(dict.fromkeys(CallKind, 6)))
        assert self.splicer.apply(SplicerPlan(tuple(self.sites.values())))
        stack.callback(self.splicer.apply, SplicerPlan())
        self.stack = stack

    async def _send(self, address: sockets.SocketAddress, data: bytes) -> BareSocket:
        connection = self.stack.enter_context(closing(await sockets.connect(address)))
        connection.send(data)
        return connection

    async def session(self, site: str, session_id: bytes = SESSION) -> BareSocket:
        control = await self._send(self.sites[site].path, protocol.CONTROL + session_id)
        assert await control.read_exactly(4) == 4 * protocol.DIAL
        return control

    async def spare(self, site: str) -> BareSocket:
        return await self._send(self.sites[site].path, protocol.SPARE + SESSION)

    async def call(
        self, site: str, hello: bytes = b"hello", port: int = SERVICES_PORT
    ) -> BareSocket:
        return await self._send((self.sites[site].host, port), hello)

    async def answer(self, site: str, hello: bytes = b"hello") -> BareSocket:
        spare = await self.spare(site)
        assert await spare.read_exactly(5 + len(hello)) == protocol.START + frame(hello)
        spare.send(protocol.ACK)
        return spare


@pytest.fixture
async def hub(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Hub]:
    monkeypatch.setattr(copying, "RESET_DELAY_S", 0)
    monkeypatch.setattr(copying, "LINGER_S", 0.01)
    monkeypatch.setattr(relay, "LINGER_S", 0.01)
    with ExitStack() as stack:
        async with TaskScope("test") as scope:
            yield Hub(stack, scope)


async def converse(call: BareSocket, carrier: BareSocket, *sizes: int) -> None:
    """The site sends messages of these sizes, and the caller replies to each."""
    for size in sizes:
        carrier.send(frame(bytes(size)))
        await call.read_exactly(size)
        call.send(b"x")
        assert await carrier.read_exactly(5) == frame(b"x")


async def expect_closed(connection: BareSocket) -> None:
    with pytest.raises(ConnectionError):
        await asyncio.wait_for(connection.read(1), 5)


async def test_a_site_gets_only_its_own_calls_even_with_the_session_id_of_another(hub: Hub) -> None:
    await hub.session("shop")
    await hub.call("shop", b"for the shop")
    await expect_closed(await hub.spare("ship"))
    await hub.session("ship")
    await hub.call("ship", b"for the ship")
    await hub.answer("ship", b"for the ship")
    await hub.answer("shop", b"for the shop")


async def test_a_new_session_ends_the_old_spares_but_no_call_of_a_service(hub: Hub) -> None:
    control = await hub.session("shop")
    call = await hub.call("shop")
    carrier = await hub.answer("shop")
    of_server = await hub.call("shop", port=SERVERS_PORT)
    await hub.answer("shop")
    idle = await hub.spare("shop")
    await hub.session("shop", b"a new id")
    await expect_closed(idle)
    await expect_closed(of_server)
    await expect_closed(await hub.spare("shop"))
    control.close()
    hub.splicer.apply(SplicerPlan())
    carrier.send(frame(b"still there"))
    assert await call.read(99) == b"still there"


@pytest.mark.parametrize("length", range(11))
async def test_only_a_whole_response_ends_in_order(hub: Hub, length: int) -> None:
    whole = frame(b"ok") + frame(b"")
    await hub.session("shop")
    call = await hub.call("shop")
    call.raw.shutdown(socket.SHUT_WR)
    carrier = await hub.answer("shop")
    assert await carrier.read_exactly(4) == frame(b"")
    carrier.send(whole[:length])
    carrier.close()
    with pytest.raises(ConnectionError) as end:
        await call.read_exactly(3)
    assert (end.type is ConnectionResetError) == (length < len(whole))


async def test_a_broken_call_can_be_cancelled_before_its_reset(
    hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copying, "RESET_DELAY_S", 60)
    call, carrier = (
        hub.stack.enter_context(closing(BareSocket(raw))) for raw in socket.socketpair()
    )
    carrier.close()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(hub.copier.carry(call, carrier), 0.02)


async def test_the_data_of_a_broken_call_reaches_no_other(hub: Hub) -> None:
    feed, source, target, drain = (
        hub.stack.enter_context(closing(BareSocket(raw)))
        for raw in (*socket.socketpair(), *socket.socketpair())
    )
    feed.send(b"secretpublic")
    feed.close()
    with pytest.raises(OSError, match="closed"):
        await hub.copier.move(source, feed, 6)
    await hub.copier.move(source, target, 6)
    assert await drain.read(99) == b"public"


@pytest.mark.parametrize(
    ("hello", "port"),
    [(VISITOR, SERVICES_PORT), (b"stranger", SERVERS_PORT), (b"spoke", RELAYED_PORT)],
    ids=["visitors", "strangers", "relayed"],
)
async def test_a_flood_leaves_capacity_for_private_calls_and_other_sites(
    hub: Hub, hello: bytes, port: int
) -> None:
    control = await hub.session("shop")
    calls = []
    for _ in range(3):
        calls.append(await hub.call("shop", hello, port))
        assert await control.read(1) == protocol.DIAL
    calls.insert(1, await hub.call("shop", b"private"))
    assert await control.read(1) == protocol.DIAL
    for call, expected in zip(calls, (hello, b"private", hello, hello), strict=True):
        await converse(call, await hub.answer("shop", expected), FLIGHT)
    await expect_closed(await hub.call("shop", hello, port))
    await hub.session("ship")
    await hub.call("ship", hello, port)
    await hub.answer("ship", hello)


async def test_relayed_visitors_leave_the_budget_of_other_datacenters_alone(hub: Hub) -> None:
    await hub.session("shop")
    for hello in (VISITOR, VISITOR, VISITOR, b"private"):
        call = await hub.call("shop", hello, RELAYED_PORT)
        await converse(call, await asyncio.wait_for(hub.answer("shop", hello), 5), FLIGHT)


async def test_a_new_call_evicts_the_oldest_unfinished_handshake(hub: Hub) -> None:
    await hub.session("shop")
    established, oldest, newer = [
        (await hub.call("shop"), await hub.answer("shop")) for _ in range(3)
    ]
    await converse(*established, FLIGHT)
    await hub.call("shop")
    with pytest.raises(ConnectionResetError):
        await asyncio.wait_for(oldest[0].read(1), 5)
    await hub.answer("shop")
    await converse(*established, 1)
    await converse(*newer, 1)


@pytest.mark.parametrize(
    ("sizes", "is_accepted"),
    [
        pytest.param([], False, id="unknown name"),
        pytest.param([FLIGHT], False, id="timeout"),
        pytest.param([FLIGHT, 24], False, id="alert"),
        pytest.param([99, FLIGHT, 24], False, id="retry and alert"),
        pytest.param([FLIGHT, 23, 24], True, id="one byte"),
        pytest.param([137, 30], True, id="resumed"),
    ],
)
async def test_only_an_accepted_caller_can_stay_half_closed(
    hub: Hub, sizes: list[int], is_accepted: bool
) -> None:
    await hub.session("shop")
    call = await hub.call("shop")
    carrier = await hub.answer("shop")
    await converse(call, carrier, *sizes)
    carrier.send(frame(b""))
    with pytest.raises(ConnectionError) as end:
        await call.read(1)
    assert (end.type is not ConnectionResetError) == is_accepted


async def test_a_backlog_does_not_delay_the_newest_call(
    hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    control = await hub.session("shop")
    for hello in (b"old", b"new"):
        await hub.call("shop", hello)
        assert await control.read(1) == protocol.DIAL
    monkeypatch.setattr(protocol, "ORDERS_MAX", 1)
    await hub.answer("shop", b"new")


def test_handshakes_with_many_sites_keep_no_other_site_out() -> None:
    budget = CallBudget(CallKind.RELAYED, 64)
    evicted: list[str] = []
    with ExitStack() as calls:
        for site in sorted("abcdefgh" * 64):
            calls.enter_context(budget.admit(site, partial(evicted.append, site)))
        evicted.clear()
        for _ in range(5):
            calls.enter_context(budget.admit("honest"))
    assert len(evicted) == 5


def test_a_full_site_evicts_neither_its_last_handshake_nor_that_of_a_smaller_site() -> None:
    budget = CallBudget(CallKind.RELAYED, 21)
    with ExitStack() as calls:
        for site in ("small", "full"):
            calls.enter_context(budget.admit(site, pytest.fail))
        for _ in range(9):
            calls.enter_context(budget.admit("full"))
        with pytest.raises(BudgetSpentError):
            calls.enter_context(budget.admit("full"))


def test_greedy_sites_leave_a_share_and_ended_calls_return_theirs() -> None:
    budget = CallBudget(CallKind.SERVICES, 100)
    for _ in range(2):
        admitted = []
        with ExitStack() as calls:
            for site in "abcd" * 100 + "e" * 100:
                with suppress(BudgetSpentError):
                    calls.enter_context(budget.admit(site))
                    admitted.append(site)
        assert [admitted.count(site) for site in "abcde"] == [20, 20, 20, 20, 10]


async def test_a_site_cannot_park_more_spares_than_were_ordered(hub: Hub) -> None:
    await hub.session("shop")
    *_, surplus = [await hub.spare("shop") for _ in range(5)]
    assert await surplus.read(1) == protocol.RETIRE


async def test_a_silent_spare_replaces_the_others(
    hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay, "SUSPICION_S", 0.01)
    monkeypatch.setattr(spares, "SUSPECT_IDLE_S", 0)
    control = await hub.session("shop")
    _, *others, surplus = [await hub.spare("shop") for _ in range(5)]
    await surplus.read(1)
    await hub.call("shop")
    assert [await spare.read(1) for spare in others] == 3 * [protocol.RETIRE]
    assert await control.read_exactly(4) == 4 * protocol.DIAL


@pytest.mark.parametrize("is_spare_first", [True, False])
async def test_a_check_needs_a_response_and_a_spare_but_takes_none(
    hub: Hub, is_spare_first: bool
) -> None:
    hello = client_hello(f"services.{BANNER_NODE}.server.shop.consul")
    await expect_closed(await hub.call("shop", hello))
    control = await hub.session("shop")
    check = await hub.call("shop", hello)
    for supplies in (is_spare_first, not is_spare_first):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(check.read(1), 0.02)
        if supplies:
            await hub.spare("shop")
        else:
            control.send(protocol.ACK)
    assert await check.read(99) == Banner.READY.encode()
    with pytest.raises(ConnectionResetError):
        await check.read(1)


@pytest.mark.parametrize("seed", range(3))
async def test_chunks_of_any_size_arrive_whole_in_both_directions(hub: Hub, seed: int) -> None:
    rng = random.Random(seed)
    caller, near, *carriers, far, service = (
        hub.stack.enter_context(closing(BareSocket(raw)))
        for _ in range(3)
        for raw in socket.socketpair()
    )

    async def write(end: BareSocket, chunks: list[bytes]) -> None:
        for chunk in chunks:
            await asyncio.get_running_loop().sock_sendall(end.raw, chunk)
            await asyncio.sleep(0)
        end.raw.shutdown(socket.SHUT_WR)

    async def expect(end: BareSocket, data: bytes) -> None:
        assert await end.read_exactly(len(data)) == data
        await expect_closed(end)

    async with asyncio.TaskGroup() as group:
        for call, carrier in zip((near, far), carriers, strict=True):
            group.create_task(hub.copier.carry(call, carrier))
        for source, target in ((caller, service), (service, caller)):
            chunks = [rng.randbytes(int(2 ** rng.uniform(0, 19))) for _ in range(30)]
            group.create_task(write(source, chunks))
            group.create_task(expect(target, b"".join(chunks)))


def test_only_the_directory_of_a_killed_splicer_is_removed() -> None:
    names = [
        "other",
        *(f"proconsul-splicer-{state}" for state in ("running", "starting", "killed")),
    ]
    with tempfile.TemporaryDirectory(dir="/tmp") as parent, ExitStack() as stack:
        for name in names:
            os.mkdir(f"{parent}/{name}")
            plan = stack.enter_context(socket.socket(socket.AF_UNIX))
            plan.bind(f"{parent}/{name}/plan")
            if name.endswith("running"):
                plan.listen()
            if not name.endswith("starting"):
                os.utime(f"{parent}/{name}", (0, 0))
        launch.remove_abandoned(Path(parent))
        assert sorted(os.listdir(parent)) == names[:-1]


@pytest.mark.ci
def test_a_splicer_maps_no_libraries_for_tls_or_compression() -> None:
    splicer = launch.spawn_splicer()
    with splicer.lifeline:
        mapped = Path(f"/proc/{splicer.pid}/maps").read_text()
    assert os.waitpid(splicer.pid, 0)[1] == 0
    assert not os.path.exists(splicer.directory)
    assert "libc" in mapped
    assert [name for name in ("_ssl", "_hashlib", "_lzma", "_zstd") if name in mapped] == []


def test_a_plan_of_a_later_release_is_understood() -> None:
    plan = SplicerPlan.decode(b'[[["shop", "/a", "127.0.0.2", "", 0, "new"]], [], [], "new"]')
    assert plan == SplicerPlan((SiteGateway("shop", "/a", "127.0.0.2"),))


@pytest.mark.ci
@pytest.mark.parametrize("victim", ["gateway", "splicer"])
async def test_a_splicer_has_no_privileges_and_ends_together_with_its_gateway(victim: str) -> None:
    program = (
        "import os; from proconsul.mesh.splicer.launch import start_splicer;"
        " print(start_splicer(), flush=True); os.execlp('cat', 'cat')"
    )
    gateway = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        program,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {"CONSUL_HTTP_TOKEN": "secret"},
    )
    directory = Path((await gateway.stdout.readline()).decode().strip())
    pid = unprivileged_owner(directory)
    os.kill(pid if victim == "splicer" else gateway.pid, signal.SIGKILL)
    assert await gateway.wait() == -signal.SIGKILL
    gateway.stdin.close()
    await gateway.stdout.read()
    if victim == "splicer":
        shutil.rmtree(directory)
    await eventually(lambda: not directory.exists(), "the splicer has ended", interval_s=0.01)


def unprivileged_owner(directory: Path) -> int:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.connect(str(directory / "plan"))
        pid = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
    assert directory.stat().st_mode & 0o777 == 0o700
    assert "secret" not in Path(f"/proc/{pid}/environ").read_text()
    assert "CapPrm:\t0000000000000000" in Path(f"/proc/{pid}/status").read_text()
    return pid
