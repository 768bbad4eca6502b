"""The limits, the copies and the descriptions of who did what (docs/design/diagnosis.md)."""

import asyncio
from pathlib import Path
from random import Random
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.app.server import Server
from proconsul.audit.differences import difference
from proconsul.diagnostics.sites.history import keeper, observing
from proconsul.diagnostics.sites.history.change_reading import change_entries
from proconsul.diagnostics.sites.history.change_store import ChangeStore
from proconsul.diagnostics.sites.history.describing import CONCURRENT, redacted
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import EVERYTHING, NOBODY
from proconsul.domain.acl.people import description_of
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.diagnosis.history import HistoryRequest
from proconsul.domain.enrolment.invitations import RedeemRequest
from proconsul.domain.errors import EnrolmentRefusedError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import service_intentions as si
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.rpc import methods as m
from proconsul.rpc.dialer import Destination
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl.system import AclSystem
from proconsul.server.acl.tokens import Tokens
from tests.support.promotion_support import MASTER, federation
from tests.unit.diagnostics.sites.history.test_peer_history import two_servers


def change(at_ns: int, author: str, pool: str = c.CONFIGURATION) -> c.RecordedChange:
    return c.RecordedChange(at_ns, 0, pool, c.ChangeAuthor(group=author), "ConfigEntry.Apply")


async def recorded(server: Server, action: str) -> list[c.ChangeEntry]:
    report = await server.call(m.FEDERATION_FINDING_HISTORY, HistoryRequest(token=MASTER))
    return [row for row in report.changes if row.action == action]


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("person=carl expires_s=1901232000", "person=carl expires=2030-04-01T00:00:00Z"),
        ("identities=[contractor] only_new=True", "identities=[contractor] (only new)"),
        ("branch=True outbound_only=True uses=1", "(branch, outbound only) uses=1"),
        ("node=box address=[192.0.2.1, 8301]", "node=box address=192.0.2.1:8301"),
        ("address=[2001:db8::1, 8301]", "address=[2001:db8::1]:8301"),
        ("name=a=True expires_s=9999999999999", "name=a=True expires_s=9999999999999"),
    ],
)
def test_a_summary_spells_times_flags_and_addresses_for_people(stored: str, shown: str) -> None:
    row = c.RecordedChange(
        1, 0, c.CONFIGURATION, c.ChangeAuthor(), c.COMMIT, "success", details=stored
    )
    (entry,) = change_entries([row], EVERYTHING)
    assert entry.summary == f"changed the membership: {shown}"


def test_each_write_that_controls_access_is_recorded_or_listed_here() -> None:
    writes = {row for row in m.METHODS.values() if row.controls_access and not row.is_read}
    assert {row.name for row in writes - observing.POOLS.keys()} == {
        # These are routine, or servers and machines call them by themselves.
        "ACL.Login", "ACL.ReplicationStatus", "AgentCA.Readmit", "AgentCA.Renew",
        "ConnectCA.SignIntermediate", "Federation.CatchUp", "Machines.ClaimTokens", "Machines.Declare",
        "Machines.Retire", "Machines.ReturnTokens", "Machines.Withdraw",
        # A sign-in is noted where its token is issued. A branch records its logouts itself.
        "ACL.OIDCCallback", "ACL.BranchLogout", "Entrance.FinishSignIn",
        # These change neither intentions, config entries, ACLs nor the membership.
        "ConnectCA.ConfigurationSet", "Federation.DiscardConflicts", "Peering.Delete", "Peering.Establish",
        "Peering.GenerateToken", "Federation.TestAlerts", "Entrance.Record",
    }  # fmt: skip


def merged(*parts: c.ChangePool) -> c.ChangePool:
    pool = c.KeptChanges(parts[0].name)
    for part in parts:
        pool.add(part)
    return pool.part()


def test_a_busy_author_evicts_only_its_own_entries() -> None:
    of_ada = [change(at_ns, "ada") for at_ns in range(1, 6)]
    of_script = [change(at_ns, "script") for at_ns in range(10, 9010)]
    pool = merged(c.ChangePool(c.CONFIGURATION, (*of_ada, *of_script)))
    assert pool.changes == (*of_ada, *of_script[-995:])
    assert pool.dropped_until_ns == of_script[-996].at_ns


@settings(max_examples=30)
@given(
    st.lists(st.sampled_from("aaabc"), min_size=60, max_size=120), st.randoms(use_true_random=True)
)
def test_the_order_of_merging_does_not_matter(authors: list[str], rng: Random) -> None:
    rows = [change(at_ns, author, "branch-x") for at_ns, author in enumerate(authors, start=1)]
    whole = merged(c.ChangePool("branch-x", tuple(rows)))
    pool = merged(
        *(c.ChangePool("branch-x", (row,)) for row in rng.sample(rows * 2, 2 * len(rows)))
    )
    assert (pool, len(pool.changes)) == (whole, c.BRANCH_CAPACITY)


async def test_a_copy_gets_all_entries_in_batches_and_an_idle_store_writes_nothing(
    tmp_path: Path,
) -> None:
    source = ChangeStore(None)
    for name in (c.ACLS, c.CALLS):
        source.add(c.ChangePool(name, tuple(change(at, "ada", name) for at in range(1, 1200))))
    copy = ChangeStore(tmp_path)
    version = 0
    while version < source.version:
        parts, version = source.since(version)
        for part in parts:
            copy.add(part)
    await copy.save()
    restarted = ChangeStore(tmp_path)
    await restarted.load()
    assert restarted.pools == source.pools
    for path in (tmp_path / "history/changes").iterdir():
        path.unlink()
    restarted.add(source.pools[c.ACLS])
    await restarted.save()
    assert (list((tmp_path / "history/changes").iterdir()), source.since(version)[0]) == ([], ())


async def record(store: ChangeStore, name: str, *times_ns: int) -> None:
    store.add(c.ChangePool(name, tuple(change(at_ns, "ada", name) for at_ns in times_ns)))
    await store.save()


async def reopened(data_dir: Path) -> ChangeStore:
    store = ChangeStore(data_dir)
    await store.load()
    return store


async def test_a_change_in_a_full_pool_writes_only_its_own_bytes(tmp_path: Path) -> None:
    store = ChangeStore(tmp_path)
    await record(store, c.ACLS, *range(1, 1001))
    file = tmp_path / "history/changes/acls.json"
    before = file.stat()
    for at_ns in (1001, 1002, 1003):
        await record(store, c.ACLS, at_ns)
    assert (file.stat().st_ino, file.stat().st_mtime_ns) == (before.st_ino, before.st_mtime_ns)
    assert file.with_suffix(".journal").stat().st_size < before.st_size / 200
    assert (await reopened(tmp_path)).pools == store.pools
    assert store.pools[c.ACLS].dropped_until_ns == 3


async def test_the_journal_is_compacted_before_it_outgrows_its_file(tmp_path: Path) -> None:
    store = ChangeStore(tmp_path)
    file = tmp_path / "history/changes/branch-x.json"
    for first_ns in range(1, 200, 10):
        await record(store, "branch-x", *range(first_ns, first_ns + 10))
        assert sum(path.stat().st_size for path in file.parent.iterdir()) <= 2 * file.stat().st_size
        assert (await reopened(tmp_path)).pools == store.pools


@pytest.mark.parametrize("crash", ["in an append", "in a compaction"])
async def test_a_crash_loses_no_saved_change(tmp_path: Path, crash: str) -> None:
    store = ChangeStore(tmp_path)
    await record(store, c.ACLS, *range(1, 11))
    await record(store, c.ACLS, 11)
    journal = tmp_path / "history/changes/acls.journal"
    line = journal.read_bytes()
    if crash == "in an append":
        journal.write_bytes(line + line[:40])
    else:
        await record(await reopened(tmp_path), c.ACLS, 12)
        assert not journal.exists()
        journal.write_bytes(line)
    restarted = await reopened(tmp_path)
    await record(restarted, c.ACLS, 12)
    await record(restarted, c.ACLS, 13)
    kept = (await reopened(tmp_path)).pools[c.ACLS].changes
    assert [row.at_ns for row in kept] == list(range(1, 14))
    assert not list(tmp_path.rglob("*unreadable*"))


async def test_a_change_that_could_not_be_saved_is_saved_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.federation.status.history.files.RETRY_S", 0.0)
    store = ChangeStore(tmp_path)
    await record(store, c.ACLS, *range(1, 11))
    with monkeypatch.context() as full_disk:
        full_disk.setattr("tempfile.mkstemp", mock.Mock(side_effect=OSError("no space")))
        await record(store, c.ACLS, 11)
    assert (await reopened(tmp_path)).pools != store.pools
    await store.save()
    assert (await reopened(tmp_path)).pools == store.pools


def test_the_difference_of_a_huge_entry_is_bounded_and_shows_a_change_at_its_end() -> None:
    def entry(last: si.SourceIntention) -> si.ServiceIntentionsConfigEntry:
        sources = [si.SourceIntention(f"{at}{'x' * 200}", "allow") for at in range(5000)]
        return si.ServiceIntentionsConfigEntry(name="db", sources=[*sources, last])

    before = entry(si.SourceIntention("web", "deny"))
    assert difference(before, entry(si.SourceIntention("web", "deny", description="why"))) == [
        "~ sources: name=web action=deny (its description changed)"
    ]
    draft = c.RecordedChange(
        1, 0, "", c.ChangeAuthor(), "", difference=tuple(difference(None, before))
    )
    lines = redacted(draft, "", lambda _: False).difference
    assert sum(map(len, lines)) < 3100
    assert lines[-1] == f"? {5002 - len(lines)} more lines were not kept"


async def test_only_the_login_of_a_person_is_recorded_and_a_graceful_stop_saves_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keeper, "BATCH_S", 3600.0)
    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        method = t.ACLAuthMethod("sso", "jwt")
        await server.context.apply(
            MessageType.ACL_AUTH_METHOD_SET, r.ACLAuthMethodBatchSetRequest([method])
        )
        await datacenters.write("dc1", "web")
        assert not await recorded(server, c.SIGN_IN)
        tokens = Tokens(AclSystem(server.context, server.acl))
        for description in ("token created via login", description_of("ada")):
            token = t.ACLToken(
                description=description, service_identities=[t.ACLServiceIdentity("web")]
            )
            issued = await tokens.issue(token, "sso")
        await datacenters.restart("dc1")
        (entry,) = await recorded(datacenters.servers["dc1"], c.SIGN_IN)
        assert (entry.author, entry.accessor) == ("ada", issued.accessor_id)
        assert "auth_method=sso" in entry.summary
        assert issued.secret_id not in str(entry)


async def test_strangers_cause_one_entry_and_a_branch_fills_only_its_own_pool(
    tmp_path: Path,
) -> None:
    async def refuse(_request: RedeemRequest, _call: Call) -> None:
        raise EnrolmentRefusedError("the invitation is unknown")

    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        observer = observing.ChangeObserver(server.context, server.acl)
        redeem = observer.observe(Endpoint(m.INVITATION_REDEEM, Cost.WRITE, refuse)).handler
        for number in range(300):
            with pytest.raises(EnrolmentRefusedError):
                await redeem(
                    RedeemRequest(f"guess {number}"), Call(NOBODY, None, "shop" * (number % 2))
                )
        queued = {name: len(events) for name, events in server.context.changes.pending.items()}
        assert (queued[c.REFUSALS], queued["branch-shop"]) == (1, 1)
        entries = await recorded(server, m.INVITATION_REDEEM.name)
        assert {(row.author, row.outcome) for row in entries} == {(observing.STRANGER, "denied")}
        assert "guess" not in str(entries)


async def test_writes_that_overlap_or_may_have_happened_say_so(tmp_path: Path) -> None:
    async def time_out(_request: r.ACLRoleSetRequest, _call: Call) -> None:
        raise TimeoutError

    async with federation(tmp_path, 1) as datacenters:
        server = datacenters.servers["dc1"]
        role = await datacenters.rpc("dc1", m.ACL_ROLE_SET, role=t.ACLRole(name="first"))
        await asyncio.gather(
            *(
                datacenters.rpc("dc1", m.ACL_ROLE_SET, role=t.ACLRole(role.id, name))
                for name in "ab"
            )
        )
        observer = observing.ChangeObserver(server.context, server.acl)
        write = observer.observe(Endpoint(m.ACL_ROLE_SET, Cost.WRITE, time_out)).handler
        with pytest.raises(TimeoutError):
            await write(r.ACLRoleSetRequest(role=role, token=MASTER), Call(NOBODY, None))
        created, *overlapping, unknown = await recorded(server, m.ACL_ROLE_SET.name)
        assert CONCURRENT not in str(created)
        assert [row.difference[0] for row in overlapping] == [f"? {CONCURRENT}"] * 2
        assert unknown.outcome == "unknown"


async def test_a_write_does_not_wait_for_a_hanging_disk_and_routine_handlers_stay_as_they_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_saving = asyncio.Event()
    may_finish = asyncio.Event()

    async def hang(*_arguments: object) -> None:
        is_saving.set()
        await may_finish.wait()

    monkeypatch.setattr(keeper, "BATCH_S", 0.0)
    monkeypatch.setattr(ChangeStore, "save", hang)
    async with federation(tmp_path, 1) as datacenters, asyncio.timeout(10):
        server = datacenters.servers["dc1"]
        await datacenters.write("dc1", "web")
        await is_saving.wait()
        await datacenters.write("dc1", "db")
        may_finish.set()
        entries = await recorded(server, m.CONFIG_ENTRY_APPLY.name)
        assert [row.name for row in entries] == ["web", "db"]
        observer = observing.ChangeObserver(server.context, server.acl)
        for method in (m.KVS_APPLY, m.TXN_APPLY, m.CATALOG_REGISTER, m.ACL_LOGIN):
            assert observer.observe(Endpoint(method, Cost.WRITE, hang)).handler is hang


async def test_a_server_that_refuses_the_history_is_left_alone_and_still_copies_ours(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keeper, "BATCH_S", 0.0)
    async with two_servers(tmp_path) as (leader, follower):
        send = leader.routes.send
        refusals = []

        async def refuse(to: Destination, name: str, body: bytes, deadline: float) -> bytes:
            if name == m.STATUS_HISTORY.name:
                refusals.append(name)
                raise PermissionDeniedError("its servers do not set verify_server_hostname")
            return await send(to, name, body, deadline)

        monkeypatch.setattr(leader.routes, "send", refuse)
        await recorded(leader, "")
        for name in ("web", "db"):
            request = ConfigEntryRequest(
                op="upsert", datacenter="dc1", entry=make("service-defaults", name)
            )
            await leader.call(m.CONFIG_ENTRY_APPLY, request)
            await recorded(leader, "")
        assert len(refusals) == 1
        assert [row.name for row in await recorded(follower, "ConfigEntry.Apply")] == ["web", "db"]


async def test_only_the_oldest_former_branches_lose_their_entries(tmp_path: Path) -> None:
    store = ChangeStore(tmp_path)
    names = [c.ACLS, *(f"branch-shop{number}" for number in range(67))]
    for at_ns, name in enumerate(names, start=1):
        store.add(c.ChangePool(name, (change(at_ns, "", name),)))
    await store.save()
    await store.forget_former_branches({"shop0"})
    restarted = ChangeStore(tmp_path)
    await restarted.load()
    assert set(names) - restarted.pools.keys() == {"branch-shop1", "branch-shop2"}
    assert {part.name for part in store.since(0)[0]} == restarted.pools.keys()
