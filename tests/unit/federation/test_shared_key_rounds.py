"""Rounds of replication of shared keys, between a primary and a site in memory.

See docs/design/replication.md.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.base import bytes_of
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse, KnownRows
from proconsul.domain.kv import sharing as s
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.federation.shared_keys.copies import Copies
from proconsul.federation.shared_keys.endpoints import settle_records
from proconsul.federation.shared_keys.originals import LAG_S, Originals
from proconsul.rpc.table import Call
from proconsul.runtime.backoff import RateLimiter
from proconsul.runtime.scope import TaskScope
from proconsul.server.kv.shares import CopyCommand, changing_shares
from proconsul.server.replication.replicator import (
    ReplicationSource,
    ReplicationStatus,
    RoundProgress,
)
from tests.support.endpoint_support import ServerInMemory

pytestmark = pytest.mark.virtual_time


class KeySharing:
    """The primary dc1 and the site dc2. Nothing is copied unless a test asks for it."""

    def __init__(self) -> None:
        self.primary: Any = ServerInMemory()
        self.originals = Originals(self.primary, lambda: {"dc2"}, lambda: self.primary.index)
        self.requests: list[ChangesRequest] = []
        site: Any = ServerInMemory("dc2")
        source = ReplicationSource(str, site.primary_appeared)
        site.primary = SimpleNamespace(datacenter="dc1", read=self._read, source=lambda: source)
        self.site = site
        self.copies = Copies(site, partial(settle_records, site))

    async def _read(self, _method: object, request: ChangesRequest) -> ChangesResponse:
        self.requests.append(request)
        return await self.originals.changes(request, Call(AllowAll(), None))

    async def share(self, op: str = "upsert", **fields: Any) -> None:
        """Writes the entry for `app/` in both datacenters."""
        request = entry_request(op, **fields)
        async with changing_shares(self.primary, [request.entry]):
            await self.primary.apply(MessageType.CONFIG_ENTRY, request)
        await self.site.apply(MessageType.CONFIG_ENTRY, request)

    async def write(self, key: str, value: bytes = b"central") -> None:
        """Writes a key in the primary, and lets its leader notice that."""
        await write(self.primary, key, value)
        await self.offered("bystander")

    async def offered(self, site: str, branch: str = "", **fields: Any) -> dict[str, bool]:
        """Returns the prefixes that a caller gets, each with True if it is suspended."""
        request = ChangesRequest(site=site, **fields)
        response = await self.originals.changes(request, Call(AllowAll(), None, branch))
        return {row.share.prefix: row.is_suspended for row in response.shares or ()}

    async def copy(self, *, is_first: bool = False) -> None:
        _, response = await self.copies.fetch(0, "")
        progress = RoundProgress(ReplicationStatus(), RateLimiter(1000, 100), logging.getLogger())
        await self.copies.commit(response, 0 if is_first else 1, progress)

    def copied(self) -> dict[str, bytes]:
        return {key: bytes_of(row.raw_value) for key, row in self.site.store.tables.kvs.items()}

    def lagging(self) -> list[str]:
        return [finding.datacenter for finding in self.originals.findings()]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with TaskScope("sharing") as scope:
            scope.spawn("originals", self.originals.follow())
            scope.spawn("copies", self.copies.run())
            await asyncio.sleep(5)
            yield


def entry_request(op: str = "upsert", **fields: Any) -> ConfigEntryRequest:
    usual = {"Kind": "shared-keys", "Name": "app", "Prefix": "app/", "Datacenters": ["dc2"]}
    return ConfigEntryRequest(op, "dc1", from_map(usual | fields).normalize())


async def write(server: Any, key: str, value: bytes = b"local", op: str = "set") -> None:
    await server.apply(MessageType.KVS, KVSRequest(op=op, dir_ent=DirEntry.of(key, value)))


async def store_record(server: Any, record: s.SharedPrefix) -> None:
    command = CopyCommand()
    command.store(record)
    await command.commit(server)


@pytest.fixture
async def sharing() -> KeySharing:
    """The site has a copy of `app/a`, and has told the primary so."""
    await asyncio.sleep(100)
    pair = KeySharing()
    await pair.share()
    await pair.write("app/a")
    await pair.copy(is_first=True)
    await pair.copy()
    return pair


async def test_a_copy_follows_writes_and_deletions_and_spares_other_keys(
    sharing: KeySharing,
) -> None:
    await write(sharing.site, "own")
    await sharing.write("app/b")
    await write(sharing.primary, "app/a", op="delete")
    await sharing.copy()
    assert sharing.copied() == {"app/b": b"central", "own": b"local"}


async def test_only_a_first_round_stores_a_later_position_of_the_same_keys(
    sharing: KeySharing,
) -> None:
    await sharing.write("app/a", b"other")
    await sharing.write("app/a")
    before = sharing.site.index
    await sharing.copy()
    assert sharing.site.index == before
    await sharing.copy(is_first=True)
    assert sharing.site.store.tables.shared_prefixes["app/"].version.index == sharing.primary.index


async def test_any_round_stores_a_new_term_of_the_same_keys(sharing: KeySharing) -> None:
    records = sharing.site.store.tables.shared_prefixes
    await store_record(sharing.site, replace(records["app/"], version=s.KeysVersion("dc3")))
    await sharing.copy()
    assert sharing.site.store.tables.shared_prefixes["app/"].version.primary == "dc1"


async def test_a_prefix_without_keys_becomes_read_only_too() -> None:
    sharing = KeySharing()
    await sharing.share()
    await sharing.copy()
    assert list(sharing.site.store.tables.shared_prefixes) == ["app/"]


async def test_an_ended_sharing_leaves_the_keys_as_local_ones(sharing: KeySharing) -> None:
    await sharing.share("delete")
    await sharing.copy()
    assert not sharing.site.store.tables.shared_prefixes
    assert sharing.copied() == {"app/a": b"central"}


async def test_a_suspended_prefix_keeps_its_copy_without_a_write(
    sharing: KeySharing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s, "KEYS_MAX", 1)
    await sharing.write("app/b")
    before = sharing.site.index
    await sharing.copy()
    assert (sharing.copied(), sharing.site.index) == ({"app/a": b"central"}, before)


@pytest.mark.parametrize(("overwrites", "value"), [(False, b"local"), (True, b"central")])
async def test_a_key_that_the_site_wrote_after_its_copy_ended_is_replaced_only_on_request(
    sharing: KeySharing,
    overwrites: bool,
    value: bytes,
) -> None:
    await sharing.share("delete")
    await sharing.copy()
    await write(sharing.site, "app/a")
    await sharing.share(OverwriteLocalKeys=overwrites)
    await sharing.copy()
    assert sharing.copied() == {"app/a": value}


@pytest.mark.parametrize("in_primary", [False, True])
async def test_a_wider_prefix_spares_older_local_keys_and_its_copied_part_follows(
    in_primary: bool,
) -> None:
    sharing = KeySharing()
    await write(sharing.site, "app/us/tea")
    await sharing.share(Prefix="app/eu/")
    await sharing.write("app/eu/tea")
    await sharing.copy()
    await sharing.share()
    await sharing.write("app/eu/tea", b"new")
    await sharing.write("app/us/tea" if in_primary else "app/us/coffee")
    await sharing.copy()
    assert sharing.copied() == {"app/eu/tea": b"new", "app/us/tea": b"local"}


@pytest.mark.parametrize(
    ("primary", "former", "was_original"),
    [("dc1", None, False), ("dc2", None, True), ("dc1", ["dc2"], True), ("dc1", ["dc3"], False)],
)
async def test_a_site_reports_whether_it_has_had_the_originals(
    primary: str, former: list[str] | None, was_original: bool
) -> None:
    sharing = KeySharing()
    record = s.SharedPrefix("app/", version=s.KeysVersion(primary), former_primaries=former)
    await store_record(sharing.site, record)
    await sharing.copies.fetch(0, "")
    assert [row.was_original for row in sharing.requests[0].known] == [was_original]


@pytest.mark.parametrize(
    ("named", "primaries", "asks"), [("dc2", (), True), ("dc3", (), False), ("dc3", ("dc2",), True)]
)
async def test_only_a_named_site_or_a_former_primary_asks_and_only_until_the_sharing_ends(
    named: str, primaries: tuple[str, ...], asks: bool
) -> None:
    sharing = KeySharing()
    await sharing.site.membership.commit(Roles(primaries=primaries))
    await sharing.share(Datacenters=[named])
    async with sharing.running():
        assert bool(sharing.requests) == asks
        await sharing.share("delete")
        await asyncio.sleep(5)
        assert not sharing.copies.replicator.status.running


async def test_a_blocked_site_asks_again_only_once_all_conflicting_keys_are_gone() -> None:
    sharing = KeySharing()
    for key in ("app/own", "app/other"):
        await write(sharing.site, key)
    await sharing.share()
    await sharing.write("app/a")
    async with sharing.running():
        sharing.requests.clear()
        await write(sharing.site, "app/other", op="delete")
        await asyncio.sleep(5)
        assert not sharing.requests
        await write(sharing.site, "app/own", op="delete")
        await asyncio.sleep(5)
        assert sharing.copied() == {"app/a": b"central"}


async def test_a_branch_gets_no_keys_by_naming_another_site(sharing: KeySharing) -> None:
    assert await sharing.offered("dc2")
    assert not await sharing.offered("dc2", branch="shop")


async def test_having_had_the_originals_gives_no_keys_of_a_served_prefix(
    sharing: KeySharing,
) -> None:
    assert not await sharing.offered("dc3", known=[KnownRows("app/", was_original=True)])


@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize("limit", ["KEYS_MAX", "BYTES_MAX"])
async def test_a_prefix_is_suspended_once_it_exceeds_a_limit(
    limit: str, excess: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    sharing = KeySharing()
    await sharing.share()
    await write(sharing.primary, "app/a")
    row = sharing.primary.store.tables.kvs.get("app/a")
    used = 1 if limit == "KEYS_MAX" else len(row.key) + len(row.raw_value) + s.ROW_OVERHEAD_BYTES
    monkeypatch.setattr(s, limit, used - excess)
    assert await sharing.offered("dc2") == {"app/": bool(excess)}


async def test_an_entry_without_a_record_of_complete_keys_is_suspended() -> None:
    sharing = KeySharing()
    await sharing.primary.apply(MessageType.CONFIG_ENTRY, entry_request())
    assert await sharing.offered("dc2") == {"app/": True}


@pytest.mark.parametrize("change", [{"is_original": False}, {"version": s.KeysVersion("dc1", 7)}])
async def test_nothing_is_served_before_the_records_are_originals_of_this_term(
    sharing: KeySharing, change: dict[str, Any]
) -> None:
    record = sharing.primary.store.tables.shared_prefixes["app/"]
    await store_record(sharing.primary, replace(record, **change))
    with pytest.raises(DomainError, match="just taking the shared keys over"):
        await sharing.offered("dc2")


async def assert_lags_after(sharing: KeySharing, seconds: float) -> None:
    await asyncio.sleep(seconds - 1)
    assert not sharing.lagging()
    await asyncio.sleep(1)
    assert sharing.lagging() == ["dc2"]


async def test_a_site_lags_from_the_first_change_that_it_lacks(sharing: KeySharing) -> None:
    await asyncio.sleep(2 * LAG_S)
    assert not sharing.lagging()
    await sharing.write("app/b")
    await asyncio.sleep(5)
    await sharing.write("app/c")
    await assert_lags_after(sharing, LAG_S - 5)


async def test_a_site_that_keeps_completing_copies_does_not_lag_under_constant_writes(
    sharing: KeySharing,
) -> None:
    for number in range(5):
        await sharing.write(f"app/{number}")
        await sharing.copy()
        await asyncio.sleep(4)
        assert not sharing.lagging()


async def test_a_site_that_has_lost_its_copy_lags_from_its_first_report_of_that(
    sharing: KeySharing,
) -> None:
    await asyncio.sleep(2 * LAG_S)
    for _ in range(2):
        await sharing.offered("dc2")
        await asyncio.sleep(2)
    await assert_lags_after(sharing, LAG_S - 4)


@pytest.mark.parametrize(
    ("fields", "lagging"),
    [({"Datacenters": ["dc9"]}, [""]), ({"Datacenters": None, "AllBranches": True}, [])],
)
async def test_a_name_that_has_not_joined_is_reported_as_such(
    fields: dict[str, Any], lagging: list[str]
) -> None:
    sharing = KeySharing()
    await sharing.share(**fields)
    await sharing.write("app/a")
    await asyncio.sleep(LAG_S)
    assert sharing.lagging() == lagging
    assert all("no such datacenter" in str(row) for row in sharing.originals.findings())


async def test_a_copy_ends_if_the_primary_was_downgraded_after_the_sharing_had_ended(
    sharing: KeySharing,
) -> None:
    sharing.site.primary.read = mock.AsyncMock(side_effect=UnknownMethodError("KVS.SharedChanges"))
    with pytest.raises(UnknownMethodError):
        await sharing.copy()
    await sharing.share("delete")
    await sharing.copy()
    assert not sharing.site.store.tables.shared_prefixes


async def test_a_request_with_the_present_tag_gets_no_prefixes(sharing: KeySharing) -> None:
    _, response = await sharing.copies.fetch(0, "")
    assert not await sharing.offered("dc2", tag=response.tag)
