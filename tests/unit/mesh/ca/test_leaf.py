"""An agent's leaves: one for all who ask, renewed in time, never one that nobody trusts.

The servers are a CA on a state of its own; the clock is the test's, and leaves live an hour.
"""

import asyncio
import pkgutil
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import RateLimitedError
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca import leaf as module
from proconsul.mesh.ca.endpoints import ConnectCa
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.mesh.ca.leaf_request import LeafRequest
from proconsul.pki.certificates import key_pem_of
from proconsul.pki.mesh_keys import generate
from proconsul.reads.agent_cache.cache import Cache
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from proconsul.runtime import wall_clock
from proconsul.runtime.clients import client
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import CacheOptions
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.authority_support import Datacenter, accepted
from tests.support.waiting import until

WEB = LeafRequest("dc1", service="web")
ALL = AllowAll()
SHORT = {"LeafCertTTL": "1h", "SkipValidate": True, "CSRMaxPerSecond": 0}


async def everything(_token: str) -> AllowAll:
    return ALL


class Agent:
    """A leaf manager on a cache whose servers are `primary`."""

    def __init__(self, primary: Datacenter, scope: TaskScope) -> None:
        self.primary = primary
        self.signed = 0
        self.failure: Exception | None = None
        self.is_signing = asyncio.Event()
        self.is_signing.set()
        self._endpoint = ConnectCa(primary, primary.ca, primary.signer, None)  # type: ignore[arg-type]
        rng = random.Random(1)
        cache = Cache(self, scope, rng, Metrics(time.time), CacheOptions(), everything)
        self.leaves = LeafManager("dc1", self, cache, scope, rng, self._wall)
        self._looks = 0

    def _wall(self) -> float:
        self._looks += 1
        return self.primary.now_ns / 1e9

    async def noticed(self) -> None:
        """When whoever keeps the one leaf has looked at the clock again."""
        looks = self._looks
        while self._looks < looks + 2:
            self.leaves._roots_changed.fire()
            await asyncio.sleep(0.001)

    @property
    def waiting(self) -> bool:
        return any(entry.waiting for entry in self.leaves._entries.values())

    async def __call__(self, method: Method, request: Any) -> Any:
        if method == methods.CONNECT_CA_SIGN:
            self.signed += 1
            await asyncio.sleep(0)
            await self.is_signing.wait()
            if self.failure is not None:
                raise self.failure
            return await self._endpoint.sign(request, Call(AllowAll(), None))
        while True:
            response = await self.primary.roots(request)
            if response.index > request.min_query_index:
                return response
            changed = asyncio.Event()
            _, _, watch = self.primary.store.connect.roots_and_config()
            watch.add(changed.set)
            await changed.wait()


@asynccontextmanager
async def _running_agent(**settings: Any) -> AsyncIterator[Agent]:
    async with asyncio.timeout(20), TaskScope("test") as scope:
        primary = Datacenter("dc1", **{**SHORT, **settings})
        primary.now_ns = time.time_ns()
        await primary.ca.initialize_primary()
        yield Agent(primary, scope)


async def test_one_leaf_for_all_callers() -> None:
    async with _running_agent() as agent:
        found = await asyncio.gather(*(agent.leaves.get(WEB) for _ in range(5)))
        assert agent.signed == 1
        assert {leaf.cert.cert_pem for leaf in found} == {found[0].cert.cert_pem}
        assert not found[0].hit
        again = await agent.leaves.get(WEB)
        assert again.hit
        assert again.cert == found[0].cert
        assert accepted(again.cert, again.cert.private_key_pem, agent.primary.roots_pem)
        other = await agent.leaves.get(LeafRequest("dc1", service="web", token="another"))
        assert other.cert != again.cert, "a leaf is its token's"
        assert agent.signed == 2
        assert "PRIVATE" not in repr(WEB)


@pytest.mark.parametrize(
    "work",
    ["proconsul.mesh.ca.leaf.signing_request", "proconsul.mesh.ca.signing.requested_names"],
)
async def test_many_new_leaves_keep_only_one_thread_busy_with_their_requests(
    monkeypatch: pytest.MonkeyPatch, work: str
) -> None:
    real = pkgutil.resolve_name(work)
    running: list[None] = []
    counts = []

    def slowly(*arguments: Any) -> Any:
        running.append(None)
        counts.append(len(running))
        time.sleep(0.03)
        running.pop()
        return real(*arguments)

    async with _running_agent() as agent:
        monkeypatch.setattr(work, slowly)
        await asyncio.gather(*(agent.leaves.get(LeafRequest("dc1", name)) for name in "abcd"))
    assert max(counts) == 1


async def test_many_new_leaves_wait_in_the_agent_and_hold_up_no_other_client() -> None:
    names = [f"plc{number}" for number in range(module.SIGNING_MAX + 4)]
    async with _running_agent() as agent:
        agent.is_signing.clear()
        many = asyncio.gather(*(agent.leaves.get(LeafRequest("dc1", name)) for name in names))
        await until(lambda: agent.signed >= module.SIGNING_MAX)
        client.set("another")
        other = asyncio.create_task(agent.leaves.get(WEB))
        await until(lambda: agent.signed > module.SIGNING_MAX)
        assert agent.signed == module.SIGNING_MAX + 1
        agent.is_signing.set()
        assert [leaf.cert.service for leaf in await many] == names
        assert (await other).cert.service == "web"
        assert agent.signed == len(names) + 1


async def test_a_full_agent_forgets_the_oldest_leaf_that_nobody_watches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with _running_agent() as agent:
        monkeypatch.setattr(module, "ENTRIES_MAX", 3)
        first = (await agent.leaves.get(WEB)).cert
        watching = asyncio.create_task(agent.leaves.get(WEB, first.modify_index, 10))
        await until(lambda: agent.waiting)
        for name in "abcd":
            await agent.leaves.get(LeafRequest("dc1", service=name))
        assert [cert.service for cert, _ in agent.leaves.of_services()] == ["web", "c", "d"]
        watching.cancel()


async def test_a_full_agent_keeps_the_leaves_that_are_being_signed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with _running_agent() as agent:
        monkeypatch.setattr(module, "ENTRIES_MAX", 2)
        requests = (agent.leaves.get(LeafRequest("dc1", service=name)) for name in "abc")
        *_, refusal = await asyncio.gather(*requests, return_exceptions=True)
        assert "being watched or signed" in str(refusal)
        assert [cert.service for cert, _ in agent.leaves.of_services()] == ["a", "b"]


async def test_the_certificate_is_renewed_after_half_of_its_life() -> None:
    async with _running_agent() as agent:
        first = (await agent.leaves.get(WEB)).cert
        waiting = asyncio.create_task(agent.leaves.get(WEB, first.modify_index, 10))
        await until(lambda: agent.waiting)
        agent.primary.now_ns += 28 * 60 * 10**9
        await agent.noticed()
        (entry,) = agent.leaves._entries.values()
        assert entry.fetching is not None
        assert entry.fetching.done()
        agent.primary.now_ns += 27 * 60 * 10**9
        await agent.noticed()
        renewed = (await waiting).cert
        assert renewed.modify_index > first.modify_index
        assert renewed.private_key_pem != first.private_key_pem


async def test_an_expired_one_is_never_given() -> None:
    async with _running_agent() as agent:
        first = (await agent.leaves.get(WEB)).cert
        agent.primary.now_ns += 2 * 3600 * 10**9
        assert (await agent.leaves.get(WEB)).cert != first
        agent.primary.now_ns += 2 * 3600 * 10**9
        agent.failure = ProconsulError("no servers")
        with pytest.raises(ProconsulError, match="no servers"):
            await agent.leaves.get(WEB)


async def test_a_rotation_brings_a_new_one_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    async with _running_agent() as agent:
        monkeypatch.setattr(module, "SPREAD_S", 0.05)
        first = (await agent.leaves.get(WEB)).cert
        waiting = asyncio.create_task(agent.leaves.get(WEB, first.modify_index, 10))
        await until(lambda: agent.waiting)
        await agent.primary.rotate(PrivateKey=key_pem_of(generate()), **SHORT)
        clock = asyncio.create_task(_ticking(agent.primary))
        renewed = (await waiting).cert
        clock.cancel()
        new_root = agent.primary.ca.active_root().root_cert
        assert accepted(renewed, renewed.private_key_pem, new_root)


async def _ticking(primary: Datacenter) -> None:
    while True:
        primary.now_ns += 5 * 10**6
        await asyncio.sleep(0.005)


async def test_one_of_a_removed_root_is_replaced_before_it_is_given() -> None:
    async with _running_agent() as agent:
        primary = agent.primary
        first = (await agent.leaves.get(WEB)).cert
        await primary.rotate(PrivateKey=key_pem_of(generate()), **SHORT)
        only = [root for root in primary.store.connect.roots().value if root.active]
        await primary.ca.set_roots(only)
        index = primary.store.connect.roots_index
        request = DCSpecificRequest(datacenter="dc1", min_query_index=index - 1)
        await agent.leaves._cache.get(module.CA_ROOTS, request)
        fresh = await agent.leaves.get(WEB)
        assert fresh.cert != first
        assert accepted(fresh.cert, fresh.cert.private_key_pem, only[0].root_cert)


async def test_a_refusal_keeps_the_present_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async with _running_agent() as agent:
        monkeypatch.setattr(module, "SPREAD_S", 0.02)
        first = (await agent.leaves.get(WEB)).cert
        agent.failure = RateLimitedError()
        waiting = asyncio.create_task(agent.leaves.get(WEB, first.modify_index, 10))
        await until(lambda: agent.waiting)
        await agent.primary.rotate(PrivateKey=key_pem_of(generate()), **SHORT)
        clock = asyncio.create_task(_ticking(agent.primary))
        await until(lambda: agent.signed >= 4)
        assert (await agent.leaves.get(WEB)).cert == first
        agent.failure = None
        assert (await waiting).cert != first
        clock.cancel()


async def test_without_permissions_there_is_none() -> None:
    async with _running_agent() as agent:
        agent.failure = remote_error("Permission denied")
        for _ in range(2):
            with pytest.raises(ProconsulError, match="Permission denied"):
                await agent.leaves.get(WEB)
        assert not agent.leaves._entries, "what is refused is not kept"
        with pytest.raises(ProconsulError, match="URI must be either service or agent"):
            await agent.leaves.get(LeafRequest("dc1"))


@pytest.mark.parametrize("jump_s", [7200, -7200])
async def test_a_waiting_proxy_gets_a_new_leaf_when_the_clock_jumps_out_of_its_life(
    monkeypatch: pytest.MonkeyPatch, jump_s: int
) -> None:
    monkeypatch.setattr(wall_clock, "CLOCK_CHECK_S", 0.2)
    async with _running_agent() as agent:
        agent.primary.now_ns += 86_400 * 10**9  # so that the root is valid after both jumps
        first = (await agent.leaves.get(WEB)).cert
        waiting = asyncio.create_task(agent.leaves.get(WEB, first.modify_index))
        await until(lambda: agent.waiting)
        agent.primary.now_ns += jump_s * 10**9
        assert (await waiting).cert != first
