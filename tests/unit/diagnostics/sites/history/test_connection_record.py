"""What a server keeps of the record of connections, what it deletes, and what a reader then sees."""

import csv
import io
import json
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.diagnostics.sites.history.connections import retention
from proconsul.diagnostics.sites.history.connections.selection import ConnectionSelection
from proconsul.diagnostics.sites.history.connections.store import ConnectionStore
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import PolicyRules
from proconsul.domain.diagnosis import connection_report as r
from proconsul.domain.diagnosis import connections as c
from proconsul.domain.errors import DomainError
from proconsul.runtime import regular_file

NOW_S = 1_800_000_000
NOW_NS = NOW_S * c.SECOND_NS
ANSWERED = c.ConnectionOutcome.ANSWERED
READER = Authorizer(PolicyRules(), default_allow=True)


def ago(seconds: int) -> int:
    return NOW_NS - seconds * c.SECOND_NS


def row(began_ns: int, number: int = 0, **changes: Any) -> c.RecordedConnection:
    started = c.RecordedConnection(number, "contractor", "SHA256:k", "a:1", "plc.f1", 502, began_ns)
    return replace(started, **{"outcome": ANSWERED, "ended_ns": began_ns + 1} | changes)


def page(
    age_s: int, person: str = "carl", entrance: str = "e1", **changes: Any
) -> c.ConnectionPage:
    return c.ConnectionPage(person, ago(age_s), (row(ago(age_s), **changes),), entrance)


def heard(age_s: int = 0, *, run_s: int = 9000, spool_s: int = 9000) -> c.EntranceLog:
    return c.EntranceLog("e1", (ago(run_s),), (c.SpoolPeriod(ago(spool_s), ago(age_s)),))


async def opened(directory: Path | None) -> ConnectionStore:
    store = ConnectionStore(directory)
    await store.load()
    return store


async def read(
    store: ConnectionStore, reader: Authorizer = READER, **query: Any
) -> r.ConnectionReport:
    selection = ConnectionSelection(store, "hub", r.ConnectionQuery(**query), reader, NOW_NS)
    return await selection.report({})


async def test_no_later_version_changes_a_start_an_answer_or_an_end(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    for version in (
        page(60, ended_ns=0),
        page(60, host="other.f1", outcome=c.ConnectionOutcome.REFUSED, sent_bytes=7),
        page(60, sent_bytes=0, ended_ns=ago(1)),
        page(60, ended_ns=0),
    ):
        await store.add([], [version])
    for kept in store, await opened(tmp_path):
        assert await kept.read(page(60).key) == page(60, sent_bytes=7)
    for path in tmp_path.rglob("*-carl.*"):
        assert json.loads(path.read_text().splitlines()[0])["FormatVersion"] == 1


async def test_a_redirected_call_is_found_by_the_device_and_by_the_name_that_she_has_used() -> None:
    store = await opened(None)
    await store.add([], [page(60, ended_ns=0), page(60, reached="robot.f2")])
    for target in ("robot.f2", "plc.f1"):
        [entry] = (await read(store, target=target)).connections
        assert (entry.target, entry.reason) == ("robot.f2:502", "called as plc.f1")


async def test_an_end_is_unknown_after_a_restart_and_while_the_entrance_is_silent() -> None:
    store = await opened(None)
    await store.add([heard(100)], [page(500, ended_ns=0), page(200, ended_ns=0, outcome=None)])
    report = await read(store)
    assert [entry.end for entry in report.connections] == ["unknown", "unknown"]
    assert [(gap.entrance, gap.began) for gap in report.gaps] == [("e1", "2027-01-15T07:58:20Z")]

    await store.add([heard(run_s=300)], [])
    report = await read(store)
    assert [(entry.end, entry.outcome, entry.bytes_sent) for entry in report.connections] == [
        ("open", "", None),
        ("unknown", "answered", None),
    ]
    assert not report.gaps
    assert [entry.end for entry in (await read(store, since_s=NOW_S - 60)).connections] == ["open"]


async def test_a_lost_spool_is_a_gap() -> None:
    store = await opened(None)
    await store.add([heard(600), heard(spool_s=120)], [])
    [gap] = (await read(store)).gaps
    assert (gap.began, gap.until) == ("2027-01-15T07:50:00Z", "2027-01-15T07:58:00Z")
    assert not (await read(store, since_s=NOW_S - 60)).gaps


async def test_a_flood_evicts_only_its_own_rows_and_leaves_a_gap_on_every_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "PERSON_BYTES_MAX", 3 * retention.PAGE_BYTES_MIN)
    store = await opened(tmp_path)
    other = await opened(None)
    first = [page(900, "ada"), page(800, host="safe.f1"), page(700, entrance="e2")]
    for server in store, other:
        await server.add([heard()], first)
    await store.add([], [page(age_s) for age_s in range(100, 105)])
    await other.add(store.news(0).logs, [])
    await store.add([], first)  # The other server may have sent them before it knew.

    for server in store, await opened(tmp_path), other:
        report = await read(server, until_s=NOW_S - 103)
        assert [(entry.person, entry.entrance) for entry in report.connections] == [
            ("carl", "e2"),
            ("ada", "e1"),
        ]
        [gap] = (gap for gap in report.gaps if gap.person)
        assert (gap.person, gap.began) == ("carl", "2027-01-15T07:46:40Z")
        assert gap.reason.endswith("answered: plc.f1, safe.f1")
    assert len(list(tmp_path.rglob("e1.pages/*-carl.json"))) == 3
    assert not any(gap.person for gap in (await read(store, person="ada")).gaps)


async def test_a_full_entrance_evicts_from_the_person_with_the_most(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in "PERSON_BYTES_MAX", "ENTRANCE_BYTES_MAX":
        monkeypatch.setattr(retention, name, 4 * retention.PAGE_BYTES_MIN)
    store = await opened(None)
    await store.add([], [page(900, "ada"), page(30), page(20), page(10), page(5, "bob")])
    assert {key.opened_ns for key in store.pages} == {ago(900), ago(20), ago(10), ago(5)}


async def test_rows_are_deleted_after_a_year_but_not_by_a_wrong_clock(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    await store.add([], [page(367 * 86_400), page(365 * 86_400), page(0)])
    assert len((await read(store)).connections) == 2
    await store.expire(NOW_NS + 3000 * c.DAY_NS)
    await store.add([], [page(-3000 * 86_400, "thief")])
    await store.expire(NOW_NS)
    kept = {key.opened_ns for key in (await opened(tmp_path)).pages if key.person == "carl"}
    assert kept == {ago(365 * 86_400), ago(0)}


async def test_a_damaged_page_is_kept_aside_and_is_a_gap_until_a_copy_arrives(
    tmp_path: Path,
) -> None:
    await (await opened(tmp_path)).add([heard()], [page(60, "a.json")])
    [path] = tmp_path.rglob("*-a.json.json")
    path.write_text('{"FormatVersion": 2}')
    for _ in range(2):
        store = await opened(tmp_path)
        assert [gap.person for gap in (await read(store)).gaps] == ["a.json"]
    await store.add([], [page(60, "a.json")])
    report = await read(store)
    assert (len(report.connections), report.gaps) == (1, ())
    assert [kept.read_text() for kept in tmp_path.rglob("*.unreadable-*")] == [
        '{"FormatVersion": 2}'
    ]


async def test_a_page_that_cannot_be_read_for_now_is_not_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def exhausted(_path: Path) -> bytes:
        raise OSError(24, "Too many open files")

    await (await opened(tmp_path)).add([], [page(60)])
    store = await opened(tmp_path)
    with monkeypatch.context() as patched:
        patched.setattr(regular_file, "read", exhausted)
        with pytest.raises(DomainError, match="Too many open files"):
            await store.add([], [page(60, number=1)])
    await store.add([], [page(60, number=1)])
    assert len((await read(await opened(tmp_path))).connections) == 2


@pytest.mark.parametrize(
    "bad",
    [page(1, "../carl"), page(1, number=256), page(1, host="x" * 257), page(1, ended_ns=1 << 63)],
)
async def test_a_page_that_no_entrance_writes_is_refused(bad: c.ConnectionPage) -> None:
    with pytest.raises(DomainError):
        await (await opened(None)).add([], [bad])


async def test_rows_are_found_by_person_target_and_time() -> None:
    store = await opened(None)
    long = page(900, "ada", host="plc", is_local=True, ended_ns=ago(10))
    await store.add([], [long, page(500), page(400, host="plc2.f1"), page(300, host="::1")])

    async def targets(**query: Any) -> list[str]:
        return [entry.target for entry in (await read(store, **query)).connections]

    assert await targets(target="plc") == ["plc.f1:502", "plc.hub:502"]
    assert await targets(target="plc.hub") == await targets(person="ada") == ["plc.hub:502"]
    assert await targets(target="plc.f1:502") == ["plc.f1:502"]
    assert await targets(target="plc.f1:50") == []
    assert await targets(since_s=NOW_S - 450, until_s=NOW_S - 400) == ["plc2.f1:502", "plc.hub:502"]
    assert await targets(limit=1) == ["[::1]:502", "plc2.f1:502"]


async def test_a_reader_without_service_read_sees_no_row_but_a_gap() -> None:
    store = await opened(None)
    dropped = c.DroppedRows("ada", 1, ago(9), ago(8), ("secret.f1",))
    await store.add([replace(heard(), dropped=(dropped,))], [page(60)])
    report = await read(store, Authorizer(PolicyRules(), default_allow=False))
    assert not report.connections
    assert "service:read" in report.gaps[0].reason
    assert "secret" not in str(report)


@pytest.mark.parametrize(
    ("name", "cell"),
    [
        ("o'neill@example.com", "o'neill@example.com"),
        ("=cmd|' /C calc'!A0", "'=cmd|' /C calc'!A0"),
        ("@SUM(1)", "'@SUM(1)"),
        ("\t-1", "'?-1"),
        ('a;=1;"+2', "a;'=1;'\"+2"),
        ('a,"b"\r\nc', 'a,"b"??c'),
        ("007", "'007"),
        ("mar-1", "'mar-1"),
        ("true", "'true"),
    ],
)
async def test_names_stay_text_in_a_spreadsheet(name: str, cell: str) -> None:
    store = await opened(None)
    await store.add([], [page(60, reason="=1")])
    [entry] = (await read(store)).connections
    entry = replace(entry, person=name, target=name, identity=name, entrance=name, datacenter=name)
    gap = r.ConnectionGap("", "", name, "+1", name, name)
    first, second = csv.DictReader(io.StringIO(r.connections_csv([entry], [gap])))
    assert {first[column] for column in ("Person", "Entrance", "Datacenter")} == {cell}
    assert {second[column] for column in ("Person", "Target", "Identity", "Entrance")} == {cell}
    assert (first["Kind"], first["Reason"], second["Reason"]) == ("gap", "'+1", "'=1")
