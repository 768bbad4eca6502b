"""How a read of a group blocks, and what it returns while members fail (docs/design/branches.md)."""

import asyncio
import math
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import UNSET

from proconsul.acl.remote_rows import AclRemoteError
from proconsul.domain import options as o
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import (
    DatacenterNotAvailableError,
    DomainError,
    NoLeaderError,
    PermissionDeniedError,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import DatacenterGroupConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.federation.groups import reads, rows
from proconsul.federation.groups.follower import MemberRoutes
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.util.steps import Steps
from tests.support.listed_machines import leader_with

pytestmark = pytest.mark.virtual_time

SERVICES = rows.GroupSubject(methods.CATALOG_LIST_SERVICES, o.DCSpecificRequest())
GROUPS: dict[str, dict[str, Any]] = {
    "both": {"datacenters": ["dc1", "dc2"]},
    "first": {"datacenters": ["dc1"]},
    "shops": {"datacenters": ["shop"], "branch_services": ["till"]},
}
FAILED = DomainError("no route")
DENIED = PermissionDeniedError()
WAIT_S = 60


def listing(*names: str, **fields: Any) -> c.IndexedServices:
    return c.IndexedServices(
        **{"services": {name: [] for name in names}, "index": 1, "known_leader": True} | fields
    )


class GroupReader:
    """Reads the services of the `GROUPS`. Each member answers with its entry in `responses`."""

    def __init__(self, server: Any, scope: TaskScope) -> None:
        self.responses: dict[str, Any] = {
            "dc1": listing("web"),
            "dc2": listing("db"),
            "shop": listing("till", "web"),
        }
        self.needs_leader = False
        """If True, the blocking queries of a member without a leader fail instead of waiting."""
        self.merges = 0
        self.changed = Signal()
        unused: Any = None
        self.tokens: Any = SimpleNamespace(enabled=False)
        routes = MemberRoutes(self._respond, lambda _: False, unused, scope, -math.inf)
        self._reads = reads.GroupReads(server, routes, self.tokens, unused)

    async def change(self, **responses: Any) -> None:
        """Returns once the followers have noticed the new responses."""
        self.responses |= responses
        self.changed.fire()
        await asyncio.sleep(2 * reads.MERGED_S)

    async def read(
        self, group: str = "both", subject: rows.GroupSubject = SERVICES, **options: Any
    ) -> Any:
        request = o.DCSpecificRequest(datacenter=group, **options)
        return await self._reads.read("services", subject, request, self._merge)

    async def _respond(self, _method: Method, request: Any) -> Any:
        if request.min_query_index:
            if self.needs_leader and not self.responses[request.datacenter].known_leader:
                raise NoLeaderError
            await self.changed.wait(None)
        if isinstance(response := self.responses[request.datacenter], Exception):
            raise response
        return response

    def _merge(self, parts: list[rows.Contribution]) -> Steps[c.IndexedServices]:
        self.merges += 1
        yield
        return c.IndexedServices(services=dict(row for part in parts for row in part.rows))


@pytest.fixture
async def reader() -> AsyncIterator[GroupReader]:
    server = await leader_with(Roles().with_branch("shop"))
    for name, fields in GROUPS.items():
        entry = DatacenterGroupConfigEntry(name=name, **fields).normalize()
        await server.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", entry))
    async with TaskScope("groups") as scope:
        yield GroupReader(server, scope)


@pytest.mark.parametrize(
    ("ahead", "change_s", "waited_s"),
    [(-1, 999, 0), (0, 999, WAIT_S), (0, 7, 7), (1, 999, reads.UNKNOWN_INDEX_S)],
    ids=["older index", "no change", "change", "unknown index"],
)
async def test_a_read_blocks_only_while_its_index_is_current(
    reader: GroupReader, ahead: int, change_s: float, waited_s: float
) -> None:
    loop = asyncio.get_running_loop()
    index = (await reader.read()).index
    began = loop.time()
    reading = asyncio.ensure_future(
        reader.read(min_query_index=index + ahead, max_query_time_ns=WAIT_S * 10**9)
    )
    _, waiting = await asyncio.wait([reading], timeout=change_s)
    if waiting:
        reader.responses["dc2"] = listing("api")
        reader.changed.fire()
    await reading
    assert loop.time() - began == pytest.approx(waited_s, rel=0.1, abs=0.01)


@pytest.mark.parametrize(("is_verified", "services"), [(True, ["web", "db"]), (False, ["web"])])
async def test_only_a_verified_token_gets_the_last_rows_of_a_silent_member(
    reader: GroupReader, is_verified: bool, services: list[str]
) -> None:
    async def linked_rows(_token: str) -> None:
        raise AclRemoteError("the primary does not respond")

    reader.tokens.enabled = not is_verified
    reader.tokens.linked_rows = linked_rows
    assert (await reader.read()).missing_members == ()
    await reader.change(dc2=FAILED)
    response = await reader.read()
    assert (list(response.services), response.missing_members) == (services, ("dc2",))


async def test_a_member_that_has_never_responded_is_only_named(reader: GroupReader) -> None:
    await reader.change(dc2=FAILED)
    response = await reader.read()
    assert (list(response.services), response.missing_members) == (["web"], ("dc2",))


@pytest.mark.parametrize(
    ("first", "second", "error"),
    [
        (DENIED, DENIED, PermissionDeniedError),
        (DENIED, FAILED, DatacenterNotAvailableError),
        (FAILED, DENIED, DatacenterNotAvailableError),
    ],
)
async def test_a_read_without_any_rows_is_denied_only_if_all_members_deny_it(
    reader: GroupReader, first: Exception, second: Exception, error: type[Exception]
) -> None:
    await reader.change(dc1=first, dc2=second)
    with pytest.raises(error):
        await reader.read()


async def test_a_read_that_concerns_no_member_is_empty(reader: GroupReader) -> None:
    nodes = rows.GroupSubject(methods.CATALOG_LIST_NODES, o.DCSpecificRequest())
    assert (await reader.read("shops", nodes)).services == {}


@pytest.mark.parametrize("is_consistent", [False, True])
@pytest.mark.parametrize(("group", "services"), [("shops", ["till"]), ("both", ["web", "db"])])
async def test_only_a_branch_is_limited_to_the_listed_services(
    reader: GroupReader, group: str, services: list[str], is_consistent: bool
) -> None:
    assert list((await reader.read(group, require_consistent=is_consistent)).services) == services


async def test_a_consistent_read_limits_the_bytes_of_branches_too(
    reader: GroupReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "BRANCH_BYTES_MAX", 1)
    assert (await reader.read(require_consistent=True)).services
    with pytest.raises(DatacenterNotAvailableError, match="a branch may contribute at most"):
        await reader.read("shops", require_consistent=True)


async def test_a_consistent_read_has_the_index_of_the_view_only_with_its_rows(
    reader: GroupReader,
) -> None:
    index = (await reader.read()).index
    assert (await reader.read(require_consistent=True)).index == index
    reader.responses["dc2"] = listing("api")
    assert (await reader.read(require_consistent=True)).index > index


@pytest.mark.parametrize("is_filtered", [True, UNSET])
async def test_a_response_is_marked_if_any_member_has_filtered_its_rows(
    reader: GroupReader, is_filtered: Any
) -> None:
    await reader.change(dc2=listing("db", is_filtered=is_filtered))
    assert (await reader.read()).is_filtered is is_filtered


@pytest.mark.parametrize(
    ("dc2", "needs_leader", "missing", "stale"),
    [
        (listing("db"), False, (), (True, 0)),
        (listing("db", known_leader=False, last_contact_ns=7), False, (), (False, 7)),
        (listing("db", known_leader=False), True, ("dc2",), (False, 0)),
    ],
    ids=["leader", "election", "no quorum"],
)
async def test_a_stale_read_reports_the_age_of_a_member_without_a_leader_instead_of_missing_it(
    reader: GroupReader,
    dc2: c.IndexedServices,
    needs_leader: bool,
    missing: tuple[str, ...],
    stale: tuple[bool, int],
) -> None:
    reader.responses["dc2"] = dc2
    reader.needs_leader = needs_leader
    await reader.read()
    await reader.change()
    response = await reader.read()
    assert (response.missing_members, response.known_leader) == (missing, True)
    response = await reader.read(allow_stale=True)
    assert response.missing_members == ()
    assert (response.known_leader, response.last_contact_ns) == stale


@pytest.mark.parametrize(("limit", "value"), [("MERGED_MAX", 2), ("MERGED_ROWS_MAX", 1)])
@pytest.mark.parametrize(("filters", "merges"), [("aba", 2), ("abca", 4)])
async def test_equal_requests_share_a_response_within_the_limits(
    reader: GroupReader,
    monkeypatch: pytest.MonkeyPatch,
    limit: str,
    value: int,
    filters: str,
    merges: int,
) -> None:
    monkeypatch.setattr(reads, limit, value)
    for each in filters:
        await reader.read("first", filter=each)
    assert reader.merges == merges


@pytest.mark.parametrize(("expression", "merges"), [("a", 1), ("ab", 2)])
async def test_the_response_to_a_large_request_is_not_kept(
    reader: GroupReader, monkeypatch: pytest.MonkeyPatch, expression: str, merges: int
) -> None:
    largest = o.DCSpecificRequest(datacenter="both", filter="a")
    monkeypatch.setattr(reads, "REQUEST_BYTES_MAX", len(encode(largest)))
    for _ in range(2):
        await reader.read(filter=expression)
    assert reader.merges == merges
