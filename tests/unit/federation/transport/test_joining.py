"""Names, flood join, retry join, the WAN's joiner and the refresher of primary gateways."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import pytest

from proconsul.cluster.pools import LanServer, flood_join, missing
from proconsul.cluster.retry_join import RetryJoinError, retry_join
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.transport import joining
from proconsul.federation.transport.joining import PrimaryGatewayRefresher, WanJoiner
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.federation.transport.names import (
    NodeNameError,
    split_wan_name,
    wan_join_address,
)
from proconsul.runtime.wakeup import Signal
from proconsul.util.errors import ProconsulError
from tests.support.federation_support import gateway_node
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time(deadline_s=20)


type Address = tuple[str, int]


# -- names ---------------------------------------------------------------------------------------


def test_wan_names_split_at_the_last_dot() -> None:
    assert split_wan_name("s1.dc2") == ("s1", "dc2")
    assert split_wan_name("a.b.dc2") == ("a.b", "dc2")
    assert split_wan_name("*.dc1") == ("*", "dc1")


@pytest.mark.parametrize("name", ["", "s1", ".dc1", "s1.", "."])
def test_wan_names_without_datacenter(name: str) -> None:
    with pytest.raises(NodeNameError, match="does not encode a datacenter"):
        split_wan_name(name)


def test_server_names() -> None:
    assert server_name("dc2", "consul.", "s1") == "s1.server.dc2.consul"
    assert server_name("dc2", "x.y") == "server.dc2.x.y"
    assert wan_join_address("dc1") == "*.dc1/192.0.2.2:8302"


# -- flood ---------------------------------------------------------------------------------------


def test_datacenters_that_the_wan_pool_lacks_are_found() -> None:
    lan = [LanServer("s1", ("10.0.0.1", 8302)), LanServer("s2", ("2001:db8::2", 8302))]
    assert missing(lan, {"s1.dc1", "s2.dc2"}, "dc1") == ["s2.dc1/[2001:db8::2]:8302"]
    assert missing(lan, set(), "dc1")[0] == "s1.dc1/10.0.0.1:8302"
    assert missing(lan, {"s1.dc1", "s2.dc1"}, "dc1") == []


async def test_one_failed_join_does_not_keep_the_others() -> None:
    async def join(addresses: Sequence[str]) -> int:
        if addresses == ["bad"]:
            raise ProconsulError("no")
        return len(addresses)

    assert await flood_join(["a", "bad", "b"], join) == 2


# -- retry join ----------------------------------------------------------------------------------


@dataclass
class FakeResolver:
    """What entries resolve to."""

    found: dict[str, list[Any]] = field(default_factory=dict)
    calls: int = 0

    async def join_addresses(self, entries: Sequence[str]) -> list[str]:
        self.calls += 1
        return [address for entry in entries for address in self.found.get(entry, [])]

    async def gateway_addresses(self, entries: Sequence[str]) -> list[Address]:
        return await self.join_addresses(entries)  # type: ignore[return-value]


async def test_retry_join_until_it_works() -> None:
    resolver = FakeResolver({})
    joined: list[Sequence[str]] = []

    async def join(addresses: Sequence[str]) -> int:
        joined.append(addresses)
        if len(joined) < 3:
            raise ProconsulError("refused")
        return 1

    task = asyncio.create_task(retry_join("LAN", ["name"], join, resolver, interval_s=0.001))
    await until(lambda: resolver.calls > 2)
    resolver.found = {"name": ["10.0.0.1"]}
    await task
    assert joined == [["10.0.0.1"]] * 3


async def test_retry_join_gives_up_after_its_attempts() -> None:
    resolver = FakeResolver({})

    async def join(addresses: Sequence[str]) -> int:
        raise AssertionError(addresses)

    with pytest.raises(RetryJoinError, match="max join WAN retry exhausted, exiting"):
        await retry_join("WAN", ["x"], join, resolver, interval_s=0.001, attempts_max=2)
    assert resolver.calls == 3
    await retry_join("WAN", [], join, resolver, interval_s=0.001)


@pytest.mark.virtual_time
async def test_the_first_retries_come_soon_unless_they_are_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def join(_addresses: Sequence[str]) -> int:
        raise ProconsulError("refused")

    async def waits(interval_s: float, **bounds: int) -> list[float]:
        waited: list[float] = []

        async def sleep(delay: float) -> None:
            waited.append(delay)
            if len(waited) == 6:
                raise asyncio.CancelledError

        monkeypatch.setattr("asyncio.sleep", sleep)
        resolver = FakeResolver({"name": ["10.0.0.1"]})
        with pytest.raises((asyncio.CancelledError, RetryJoinError)):
            await retry_join("LAN", ["name"], join, resolver, interval_s=interval_s, **bounds)
        return waited

    assert await waits(5.0) == [0.5, 1.0, 2.0, 4.0, 5.0, 5.0]
    assert await waits(5.0, attempts_max=2) == [5.0, 5.0]


# -- the WAN's joiner ----------------------------------------------------------------------------


@dataclass
class Joins:
    """A pool that refuses some datacenters."""

    refused: set[str] = field(default_factory=set)
    tried: list[str] = field(default_factory=list)

    async def join(self, addresses: Sequence[str]) -> int:
        (address,) = addresses
        datacenter = address.partition("/")[0].removeprefix("*.")
        self.tried.append(datacenter)
        if datacenter in self.refused:
            raise ProconsulError("no way")
        return 1


@asynccontextmanager
async def joining_wan(
    wanted: Callable[[], Sequence[str]],
    joins: Joins,
) -> AsyncIterator[Signal]:
    changed = Signal()
    task = asyncio.create_task(WanJoiner(wanted, joins.join, changed).run())
    try:
        yield changed
    finally:
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task


@pytest.fixture
def slow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "RETRY_S_MIN", 60.0)
    monkeypatch.setattr(joining, "RETRY_S_MAX", 60.0)
    monkeypatch.setattr(joining, "WAN_CHECK_S", 60.0)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "RETRY_S_MIN", 0.004)
    monkeypatch.setattr(joining, "RETRY_S_MAX", 0.01)
    monkeypatch.setattr(joining, "WAN_CHECK_S", 0.01)


@pytest.mark.virtual_time
@pytest.mark.parametrize("count", [1, 20])
async def test_joins_of_absent_spokes_share_one_rate(count: int) -> None:
    names = [f"dc{number}" for number in range(count)]
    joins = Joins(set(names))
    joiner = WanJoiner(lambda: names, joins.join, Signal(), distant=lambda: names)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(joiner.run(), 200)
    assert set(joins.tried) == set(names)
    assert len(joins.tried) <= 200 / joining.DISTANT_S_MIN


@pytest.mark.usefixtures("slow")
async def test_changed_gateways_cut_the_wait_short() -> None:
    joins = Joins({"dc1", "dc3"})
    async with joining_wan(lambda: ["dc1", "dc3"], joins) as changed:
        await until(lambda: len(joins.tried) == 2)
        await asyncio.sleep(0.01)
        assert joins.tried == ["dc1", "dc3"]
        joins.refused = set()
        changed.fire()
        await until(lambda: len(joins.tried) == 4)


@pytest.mark.usefixtures("quick")
async def test_a_lost_primary_is_joined_again() -> None:
    wanted = ["dc1"]
    joins = Joins({"dc1"})
    async with joining_wan(lambda: list(wanted), joins):
        await until(lambda: len(joins.tried) >= 3)
        joins.refused = set()
        before = len(joins.tried)
        await until(lambda: len(joins.tried) > before)
        wanted.clear()
        count = len(joins.tried)
        await asyncio.sleep(0.05)
        assert len(joins.tried) <= count + 1
        wanted.append("dc1")
        count = len(joins.tried)
        await until(lambda: len(joins.tried) > count)


async def test_a_success_after_failures_is_not_followed_by_a_storm(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The member may take a while to show up as alive."""
    monkeypatch.setattr(joining, "RETRY_S_MIN", 0.002)
    monkeypatch.setattr(joining, "WAN_CHECK_S", 60.0)
    joins = Joins({"dc1"})
    async with joining_wan(lambda: ["dc1"], joins):
        await until(lambda: len(joins.tried) == 2)
        joins.refused = set()
        await until(lambda: len(joins.tried) == 3)
        await asyncio.sleep(0.05)
        assert len(joins.tried) == 3


# -- the refresher -------------------------------------------------------------------------------


@asynccontextmanager
async def refreshing(
    resolver: FakeResolver,
    interval_s: float = 0.003,
) -> AsyncIterator[tuple[PrimaryGatewayRefresher, GatewayLocator, dict[str, bool]]]:
    locator = GatewayLocator("dc2", "dc1", random.Random(1))
    flags = {"needs_help": False}
    refresher = PrimaryGatewayRefresher(
        ["gw.example"], resolver, locator, interval_s, lambda: flags["needs_help"]
    )
    task = asyncio.create_task(refresher.run())
    try:
        yield refresher, locator, flags
    finally:
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task


def addresses_of(locator: GatewayLocator) -> list[Address]:
    return [gateway.address for gateway in locator.known("dc1")]


async def test_gateways_replaced_together_are_found_whenever_the_normal_state_is_left() -> None:
    resolver = FakeResolver({})
    async with refreshing(resolver) as (_, locator, flags):
        await until(lambda: resolver.calls >= 3)
        assert addresses_of(locator) == []
        resolver.found = {"gw.example": [("192.0.2.1", 8443)]}
        await until(lambda: addresses_of(locator))
        locator.update([], [gateway_node(("10.2.0.1", 1))])
        calls = resolver.calls
        await asyncio.sleep(0.02)
        assert resolver.calls <= calls + 1, "in the normal state nobody is bothered"
        resolver.found = {"gw.example": [("192.0.2.9", 8443)]}
        flags["needs_help"] = True
        await until(lambda: ("192.0.2.9", 8443) in addresses_of(locator))
        resolver.found = {}
        calls = resolver.calls
        await until(lambda: resolver.calls > calls + 1)
        assert ("192.0.2.9", 8443) in addresses_of(locator), "better old ones than none"


async def test_reloaded_entries_are_used_immediately() -> None:
    resolver = FakeResolver({"gw.example": [("192.0.2.1", 1)], "other.example": [("192.0.2.2", 2)]})
    async with refreshing(resolver, interval_s=60.0) as (refresher, locator, _):
        await until(lambda: addresses_of(locator) == [("192.0.2.1", 1)])
        refresher.reload(["other.example"])
        await until(lambda: addresses_of(locator) == [("192.0.2.2", 2)])
        refresher.reload([])
        await until(lambda: addresses_of(locator) == [])
        refresher.reload(["gw.example"])
        await until(lambda: addresses_of(locator) == [("192.0.2.1", 1)])


async def test_the_need_is_noticed_long_before_the_interval_is_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.federation.transport.joining.NEED_CHECK_S", 0.003)
    resolver = FakeResolver({"gw.example": [("192.0.2.1", 1)]})
    async with refreshing(resolver, interval_s=60.0) as (_, locator, flags):
        await until(lambda: addresses_of(locator) == [("192.0.2.1", 1)])
        resolver.found = {"gw.example": [("192.0.2.2", 2)]}
        flags["needs_help"] = True
        await until(lambda: addresses_of(locator) == [("192.0.2.2", 2)])
