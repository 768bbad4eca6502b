"""Only changes travel, a site commits only states that the primary had, and revocations do not wait."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from copy import replace
from functools import partial
from itertools import count
from typing import Any

import pytest

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl import types as t
from proconsul.domain.base import decode
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse, RowKind, TreeChanges
from proconsul.domain.kv.sharing import SharedPrefix
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.federation.sync import publisher
from proconsul.federation.sync.feed import Feed, Offer, OfferedTree
from proconsul.federation.sync.history import RowHistory
from proconsul.federation.sync.publisher import SiteProgress
from proconsul.federation.sync.tree import empty_tree
from proconsul.mesh.intentions.migration import migrate
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.state import gateways
from proconsul.state.config_entries import replace_unchecked
from proconsul.state.errors import StateError
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.table import POLICIES
from tests.support.previous_build import TOO_OLD
from tests.support.replication_support import Datacenter, Pair, federated
from tests.support.replication_support import both_ways as both_ways  # noqa: PLC0414 - a fixture

pytestmark = pytest.mark.virtual_time

ACL_KINDS = ("policy", "role", "token")
LARGE_RULES = "#" * 2000


class Observer:
    """Records the states of both datacenters, the secondary's commands, and the rows that it is sent."""

    def __init__(self, pair: Pair) -> None:
        self.states: dict[str, list[dict[Any, Any]]] = {"dc1": [pair.primary.rows()], "dc2": []}
        self.commands: list[MessageType] = []
        self.sent: list[str] = []
        self.responses = 0
        apply = pair.secondary.apply

        async def recorded_apply(type_: MessageType, request: Any, **options: Any) -> Any:
            self.commands.append(type_)
            return await apply(type_, request, **options)

        def record_response(method: str, response: bytes) -> None:
            if method == methods.REPLICATION_CHANGES.name:
                self.responses += 1
                for tree in decode(response, ChangesResponse).shares or ():
                    self.sent += (row.key for row in tree.rows or ())

        pair.on_commit = lambda dc: self.states[dc.datacenter].append(dc.rows())
        pair.secondary.apply = recorded_apply  # type: ignore[method-assign]
        pair.on_response = record_response

    def foreign_states(self, *kinds: str) -> list[dict[Any, Any]]:
        """Returns the states of these kinds that only the secondary has had."""
        primary, secondary = (
            [{key: row for key, row in state.items() if key[0] in kinds} for state in states]
            for states in self.states.values()
        )
        return [state for state in secondary if state not in primary]


@pytest.fixture
def small_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publisher, "RESPONSE_BYTES", 1000)


@asynccontextmanager
async def disconnected(pair: Pair) -> AsyncIterator[None]:
    pair.cut()
    yield
    pair.is_cut = False
    pair.secondary.primary_appeared.fire()


async def write_policy(primary: Datacenter, name: str, **fields: Any) -> t.ACLPolicy:
    return await primary.rpc(methods.ACL_POLICY_SET, policy=t.ACLPolicy(name=name, **fields))


async def write_token(primary: Datacenter, **fields: Any) -> t.ACLToken:
    return await primary.rpc(methods.ACL_TOKEN_SET, acl_token=t.ACLToken(**fields), create=True)


def has_token(datacenter: Datacenter, token: t.ACLToken) -> bool:
    return datacenter.store.acl.token_by_secret(token.secret_id).value is not None


async def split(primary: Datacenter, *subsets: str) -> None:
    await primary.write("service-resolver", "web", Subsets={name: {} for name in subsets})
    splits = [{"Weight": 50, "ServiceSubset": name} for name in subsets]
    await primary.write("service-splitter", "web", Splits=splits)


async def test_entries_and_intentions_without_a_valid_order_arrive_in_one_command() -> None:
    async with federated() as pair:
        primary = pair.primary
        await primary.write("service-defaults", "web", Protocol="http")
        await split(primary, "v1", "v2")
        await pair.converged()
        observer = Observer(pair)
        async with disconnected(pair):
            await primary.delete("service-splitter", "web")
            await split(primary, "v2", "v3")
            await primary.deny("till", "web")
        await pair.converged()
        assert observer.commands == [MessageType.BATCH]


async def test_policies_that_exchange_their_names_arrive_together_with_their_token() -> None:
    async with federated() as pair:
        primary = pair.primary
        first = await write_policy(primary, "a")
        second = await write_policy(primary, "b")
        await pair.converged()
        observer = Observer(pair)
        async with disconnected(pair):
            for policy, name in ((first, "c"), (second, "a"), (first, "b")):
                await write_policy(primary, name, id=policy.id)
            await write_token(primary, policies=[t.ACLLink(first.id)])
        await pair.converged()
        assert observer.commands == [MessageType.BATCH]


@pytest.mark.usefixtures("both_ways")
async def test_a_policy_gives_up_its_name_although_another_one_is_named_after_its_id() -> None:
    async with federated() as pair:
        primary = pair.primary
        first = await write_policy(primary, "a")
        second = await write_policy(primary, "b")
        await write_policy(primary, first.id)
        await pair.converged()
        async with disconnected(pair):
            await write_policy(primary, "c", id=first.id)
            await write_policy(primary, "a", id=second.id)
        await pair.converged()


async def test_one_change_sends_one_row_and_needs_no_guarded_command() -> None:
    async with federated() as pair:
        await pair.primary.new_token("")
        await pair.primary.write("service-defaults", "db")
        await pair.converged()
        observer = Observer(pair)
        token = await write_token(pair.primary)
        await pair.converged()
        await pair.primary.write("service-defaults", "web")
        await pair.converged()
        assert observer.sent == [
            f"acl-tokens/{token.accessor_id}",
            "config-entries/service-defaults\0web",
        ]
        assert observer.commands == [MessageType.ACL_TOKEN_SET, MessageType.CONFIG_ENTRY]


async def test_a_local_token_wakes_no_site() -> None:
    async with federated() as pair:
        observer = Observer(pair)
        await write_token(pair.primary)
        await pair.converged()
        await asyncio.sleep(1)
        before = observer.responses
        await write_token(pair.primary, local=True)
        await asyncio.sleep(5)
        assert observer.responses == before > 0


async def test_a_new_leader_of_the_site_gets_no_row_that_it_has() -> None:
    async with federated() as pair:
        await pair.primary.new_token("")
        await pair.primary.write("proxy-defaults", "global", Config={"protocol": "http", "n": 1.5})
        await pair.primary.deny("till", "web")
        await pair.converged()
        await pair.secondary.stop()
        observer = Observer(pair)
        await pair.secondary.start()
        await pair.converged()
        assert observer.responses
        assert observer.sent == observer.commands == []


async def test_a_burst_of_writes_reaches_the_site_in_few_commits() -> None:
    async with federated() as pair:
        pair.delay = lambda: asyncio.sleep(0.005)  # type: ignore[method-assign]
        observer = Observer(pair)
        for number in range(100):
            await pair.primary.write("service-defaults", f"web{number}")
        await pair.converged()
        assert len(observer.commands) <= 3


@pytest.mark.usefixtures("small_responses")
async def test_a_site_completes_states_while_the_writes_are_faster_than_its_link() -> None:
    async with federated() as pair, TaskScope("writes") as scope:
        observer = Observer(pair)

        async def write_constantly() -> None:
            for number in count():
                await write_policy(pair.primary, f"p{number}", rules=LARGE_RULES)

        _ = scope.spawn("policies", write_constantly())
        await asyncio.sleep(4)
        assert len(observer.states["dc2"]) >= 2
        assert pair.secondary.rows() != pair.primary.rows()
        assert not observer.foreign_states(*ACL_KINDS)


@pytest.mark.usefixtures("small_responses")
async def test_only_the_deletion_of_a_token_overtakes_a_long_transfer() -> None:
    async with federated() as pair:
        primary = pair.primary
        deleted, reused, kept = [await write_token(primary) for _ in range(3)]
        await pair.converged()
        async with disconnected(pair):
            for number in range(60):
                await write_policy(primary, f"p{number}", rules=LARGE_RULES)
            brief = await write_token(primary)
        observer = Observer(pair)
        await asyncio.sleep(1)
        for token in (deleted, reused, brief):
            await primary.rpc(methods.ACL_TOKEN_DELETE, token_id=token.accessor_id)
        await write_token(primary, accessor_id=reused.accessor_id)
        await asyncio.sleep(2)
        assert pair.secondary.rows().keys() < observer.states["dc1"][0].keys()
        assert not pair.secondary.store.acl.stored_by_name(POLICIES, "p0")
        assert [has_token(pair.secondary, row) for row in (deleted, reused, kept)] == [0, 0, 1]
        observer.states["dc2"].clear()
        await pair.converged()
        ended = {("token", row.accessor_id, row.secret_id) for row in (deleted, reused, brief)}
        assert not any(ended & state.keys() for state in observer.states["dc2"])


@pytest.mark.usefixtures("small_responses")
async def test_a_broken_connection_does_not_make_a_transfer_start_again() -> None:
    async with federated() as pair:
        async with disconnected(pair):
            for number in range(30):
                await write_policy(pair.primary, f"p{number}", rules=LARGE_RULES)
        observer = Observer(pair)
        async with asyncio.timeout(60):  # The secondary may still be in its backoff.
            while len(observer.sent) <= 5:  # noqa: ASYNC110 - the time is virtual
                await asyncio.sleep(0.05)
        assert len(observer.sent) < 25
        async with disconnected(pair):
            await asyncio.sleep(1)
        await pair.converged()
        assert len(observer.sent) == 30


@pytest.mark.usefixtures("small_responses")
async def test_the_tokens_of_another_cluster_delete_none_early() -> None:
    async with federated() as pair:
        token = await write_token(pair.primary)
        await pair.converged()
        real = pair.primary
        other = Pair(seed=1, acl={}).primary
        await other.start()
        for number in range(40):
            await write_policy(other, f"p{number}", rules=LARGE_RULES)
        pair.primary = other
        await asyncio.sleep(330)  # The waiting request ends, and the next one goes to `other`.
        assert "another cluster" in pair.secondary.problems()["acl-tokens"]
        observer = Observer(pair)
        await other.stop()
        pair.primary = real
        for number in range(10):
            await write_policy(real, f"p{number}", rules=LARGE_RULES)
        pair.secondary.primary_appeared.fire()
        await pair.converged()
        key = "token", token.accessor_id, token.secret_id
        assert all(key in state for state in observer.states["dc2"])


async def test_a_row_that_cannot_be_stored_holds_up_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with federated() as pair:

        def refuse(tx: Any, _existing: Any, entry: Any, _index: int) -> None:
            if tx.t is pair.secondary.store.tables and entry.name == "full":
                raise StateError("no address is left")

        with monkeypatch.context() as patch:
            patch.setattr(gateways, "entry_written", refuse)
            async with disconnected(pair):
                await pair.primary.write("service-defaults", "full")
                await pair.primary.deny("till", "web")
            await asyncio.sleep(2)
            assert pair.secondary.store.intentions.stored().value.rows
            assert "service-defaults/full: no address" in pair.secondary.problems()["intentions"]
            mark = await pair.primary.publisher.mark(RowKind.ENTRIES)
            assert await pair.primary.publisher.progress("dc2", mark) is SiteProgress.INCOMPLETE
        await pair.converged()


async def test_a_site_uses_lists_only_while_a_server_of_the_primary_needs_them() -> None:
    async with federated() as pair:
        observer = Observer(pair)
        for release, name in ((TOO_OLD, "listed"), (THIS_BUILD, "sent")):
            pair.primary_release = release
            await asyncio.sleep(3)
            await pair.primary.write("service-defaults", name)
            await pair.converged()
        assert observer.sent == ["config-entries/service-defaults\0sent"]


async def test_a_site_that_does_not_know_the_primarys_release_notices_its_upgrade_at_a_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with federated() as pair:
        observer = Observer(pair)
        to_primary = pair.to_primary
        refused = []

        async def to_older_primary(method: str, body: bytes) -> bytes:
            if method == methods.REPLICATION_CHANGES.name:
                refused.append(method)
                raise remote_error(str(UnknownMethodError(f"service {method}")))
            return await to_primary(method, body)

        monkeypatch.setattr(pair, "to_primary", to_older_primary)
        await pair.restart_secondary()
        await asyncio.sleep(30)
        refused.clear()
        await asyncio.sleep(60)
        assert not refused
        monkeypatch.undo()
        for name in ("listed", "sent"):
            await pair.primary.write("service-defaults", name)
            await asyncio.sleep(5)
        assert "config-entries/service-defaults\0sent" in observer.sent


async def test_a_site_without_token_replication_is_not_said_to_have_a_token() -> None:
    async with federated(acl={"enable_token_replication": False}) as pair:
        await asyncio.sleep(1)
        changes = pair.primary.publisher
        found = [
            await changes.progress("dc2", await changes.mark(kind))
            for kind in (RowKind.POLICIES, RowKind.TOKENS)
        ]
        assert found == [SiteProgress.ARRIVED, SiteProgress.NOT_COPIED]


async def test_a_source_whose_protocol_the_site_lacks_is_denied_and_reported() -> None:
    async with federated() as pair:
        primary: Any = pair.primary
        await migrate(primary)
        permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
        await primary.write("service-defaults", "db", Protocol="http")
        await primary.write(
            "service-intentions", "db", Sources=[{"Name": "web", "Permissions": permissions}]
        )
        await pair.converged()
        # A branch's view can lack what an intention needs. An unchecked deletion has the same effect.
        primary.index += 1
        primary.store.write(
            primary.index, lambda tx: replace_unchecked(tx, "service-defaults", "db", None)
        )
        await asyncio.sleep(2)
        entry = pair.secondary.store.intentions.entry("db")
        assert entry
        assert [(row.action, row.permissions) for row in entry.sources or ()] == [("deny", None)]
        assert "incompatible with L7" in pair.secondary.problems()["intentions"]
        await primary.write("service-defaults", "db", Protocol="http")
        await pair.converged()


async def test_a_site_gets_no_more_of_a_state_with_a_tree_that_it_has_lost() -> None:
    def offer_of(*prefixes: str) -> Callable[[], Awaitable[Offer]]:
        tree = empty_tree(SortedRows[Any]())
        headers = (TreeChanges(SharedPrefix(prefix)) for prefix in prefixes)
        trees = [OfferedTree(header, tree, RowHistory(tree)) for header in headers]
        return partial(asyncio.sleep, 0, Offer("".join(prefixes), 1, trees))

    async with federated() as pair:
        context: Any = pair.primary
        feed = Feed(context, response_bytes=1)
        first = await feed.respond("shop", ChangesRequest(), offer_of("prices/", "wages/"))
        second = await feed.respond("shop", ChangesRequest(target=first.tag), offer_of("prices/"))
        feed.reset()
        assert [tree.share.prefix for tree in second.shares or ()] == ["prices/"]


@pytest.mark.parametrize("source", ["till", "office"])
async def test_a_changed_intention_keeps_its_row_unless_it_gets_other_services(
    source: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "proconsul")
    async with federated() as pair:
        intention = Intention(source_name="till", destination_name="web", action="deny")
        row_id = await pair.primary.rpc(methods.INTENTION_APPLY, op="create", intention=intention)
        await pair.converged()
        changed = replace(intention, id=row_id, source_name=source, action="allow")
        await pair.primary.rpc(methods.INTENTION_APPLY, op="update", intention=changed)
        await pair.converged()
    assert ("till => web (deny)" in caplog.text) == (source != "till")
