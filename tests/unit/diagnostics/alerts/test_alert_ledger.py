"""No restore, crash or new leader loses a recovery, and an expiry is announced once."""

import asyncio
import json
import random
from copy import replace
from pathlib import Path

import pytest

from proconsul.diagnostics.alerts import endpoints
from proconsul.diagnostics.alerts.knowledge import ReceiverKnowledge, filled_page
from proconsul.diagnostics.alerts.problems import ProblemKey
from proconsul.diagnostics.sites.watch import NoReport
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.base import encode
from proconsul.domain.diagnosis import alert_ledger as stored
from proconsul.domain.diagnosis.causes import health, snapshots, units
from proconsul.domain.diagnosis.findings import FindingRow, Severity
from proconsul.domain.diagnosis.site_report import (
    CallPath,
    DownService,
    FindingsReport,
    ReportLimits,
    SiteReport,
)
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE, CertifiedPerson
from proconsul.rpc.table import Call
from tests.support.endpoint_support import ServerInMemory
from tests.unit.diagnostics.alerts.primary import HEALTHY, SERVERS, URLS, Primary

pytestmark = pytest.mark.virtual_time

PLC = DownService("plc", "box", "application", 1, "10.0.0.5:502")
DEAD_PLC = replace(HEALTHY, down=(PLC,))
DOWN = "Problem: in shop, plc is down"
UP = "Ended: in shop, plc is down"
DAY_NS = 24 * 3600 * 10**9


@pytest.fixture
async def primary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Primary:
    return Primary(tmp_path, monkeypatch)


@pytest.mark.parametrize("leader", ["s1", "s2"], ids=["restore or restart", "another leader"])
async def test_the_next_term_sends_the_recovery_from_the_files(
    primary: Primary, leader: str
) -> None:
    primary.reports["shop"] = DEAD_PLC
    async with primary:
        assert await primary.during(80) == [DOWN]
        await primary.step_down()
        for name in SERVERS:
            primary.crash(name)
        primary.unreachable = {"s1"}
        primary.reports["shop"] = HEALTHY
        await primary.lead(leader)
        assert await primary.during(80) == [UP]
        await primary.lead(leader)
        assert await primary.during(80) == []


@pytest.mark.ci
async def test_a_leader_that_dies_during_a_delivery_loses_no_recovery(primary: Primary) -> None:
    primary.reports["shop"] = DEAD_PLC
    primary.chat.mode = "hangs"
    async with primary:
        assert await primary.during(75) == [DOWN]
        await primary.lead("s2")
        primary.crash("s1", loses_disk=True)
        primary.reports["shop"] = HEALTHY
        primary.chat.mode = "accepts"
        assert await primary.during(80) == [UP]


@pytest.mark.ci
async def test_a_page_that_only_the_last_leader_has_counts_when_it_returns(
    primary: Primary,
) -> None:
    primary.reports["shop"] = DEAD_PLC
    primary.unreachable = {"s1"}
    async with primary:
        assert await primary.during(80) == [DOWN]
        primary.reports["shop"] = HEALTHY
        await primary.lead("s2")
        assert await primary.during(100) == []
        primary.unreachable = set()
        assert await primary.during(150) == [UP]


@pytest.mark.ci
@pytest.mark.parametrize(("mode", "later"), [("refuses", []), ("hangs", [UP])])
async def test_an_end_is_sent_only_if_the_problem_may_have_arrived(
    primary: Primary, mode: str, later: list[str]
) -> None:
    primary.reports["shop"] = DEAD_PLC
    primary.chat.mode = mode
    async with primary:
        await primary.during(70)
        primary.chat.mode = "refuses"
        primary.reports["shop"] = HEALTHY
        await primary.during(100)
        primary.chat.mode = "accepts"
        assert await primary.during(300) == later


@pytest.mark.ci
async def test_nothing_is_written_or_copied_without_news(primary: Primary) -> None:
    async with primary:
        await primary.during(300)
        assert (primary.calls, [*primary.directory.iterdir()]) == (2, [])
        primary.reports["shop"] = DEAD_PLC
        assert await primary.during(120) == [DOWN]
        calls = primary.calls
        content = primary.file("s3").read_text()
        await primary.during(300)
        assert (primary.calls, primary.file("s3").read_text()) == (calls, content)
    assert json.loads(content)["FormatVersion"] == 1
    assert "plc is down" in content
    assert not [url for url in URLS if url.partition("://")[2] in content]


async def test_a_damaged_file_is_kept_and_stops_no_alert(primary: Primary) -> None:
    primary.file("s1").parent.mkdir(parents=True)
    primary.file("s1").write_text('{"Pages": [{"Probl')
    primary.reports["shop"] = DEAD_PLC
    async with primary:
        assert await primary.during(80) == [DOWN]
    assert len([*primary.file("s1").parent.glob("alerts.json*")]) == 2


@pytest.mark.ci
async def test_the_ledger_is_bounded_and_no_site_crowds_out_another() -> None:
    keys = [*(ProblemKey("a", "service", f"{n}" * 99) for n in range(3000)), ProblemKey("z")]
    page = filled_page(stored.AlertPage(), {"r": ReceiverKnowledge(dict.fromkeys(keys, "label"))})
    assert len(encode(page)) <= stored.PAGE_BYTES_MAX
    assert {row.site for row in page.problems} == {"a", "z"}
    assert len(page.problems) < len(keys)
    pages = [
        replace(row, began_ns=n) for n in range(99) for row in [page if n % 2 else page.emptied()]
    ]
    kept = stored.AlertLedger().merged(stored.AlertLedger(tuple(pages))).pages
    assert (len(kept), kept[-1]) == (stored.FILLED_PAGES_MAX + stored.EMPTY_PAGES_MAX, pages[-1])


async def test_a_takeover_empties_only_the_version_that_it_has_read() -> None:
    page = stored.AlertPage(1, "s1", 4, (stored.AnnouncedProblem("shop"),))
    taken = stored.AlertLedger((page.emptied(),))
    for version, is_kept in ((3, False), (4, False), (5, True)):
        other = stored.AlertLedger((replace(page, version=version),))
        assert taken.merged(other) == other.merged(taken) == (other if is_kept else taken)


async def test_only_a_proven_server_gets_the_ledger() -> None:
    context = ServerInMemory(acl_enabled=True)
    _, endpoint = endpoints.alerts(context, None, dict).endpoints  # type: ignore[arg-type]
    with pytest.raises(PermissionDeniedError):
        await endpoint.handler(stored.AlertLedger(), Call(EVERYTHING, None))


@pytest.mark.ci
async def test_an_expiry_is_announced_once_seven_days_before(primary: Primary) -> None:
    context = primary.context

    async def expire(name: str, days: int, roles: tuple[str, ...] = ("read",)) -> None:
        ends_ns = context.now_ns + days * DAY_NS
        note = CertifiedPerson(name, signed_in_ns=context.now_ns, expires_ns=ends_ns, roles=roles)
        await context.update_record(CERTIFIED_PEOPLE, lambda _: note, name)

    await expire("ada", 30)
    await expire("deleted", 30, roles=())
    async with primary:
        context.now_ns += 23 * DAY_NS - 10**9
        assert await primary.during(60) == []
        context.now_ns += 10**9
        assert await primary.during(60) == ["Expires on 2020-10-13 at 12:26 UTC: the token of ada"]
        await primary.lead("s2")
        assert await primary.during(100) == []
        await expire("ada", 3)
        assert await primary.during(60) == ["Expires on 2020-10-09 at 12:26 UTC: the token of ada"]
        context.now_ns += 8 * DAY_NS
        assert await primary.during(100) == []
    assert primary.chats[URLS[1]].titles == primary.chat.titles
    assert "ada" not in primary.file("s3").read_text()


LIMITS = ReportLimits(findings=9, down=4, paths=9, serving=99)
FINDINGS = {
    "machine": (health.MACHINE_SILENT.found(node="till"), "the machine till does not respond"),
    "snapshots": (snapshots.FAIL.found(), "snapshots fail"),
    "firewall": (
        units.FIREWALL_MISSING.found(node="box"),
        "the firewall's rules on box are missing",
    ),
    "warning": (health.MACHINE_LEFT.found(node="old"), ""),
}
CLAUSES = {row.cause.code: clause for row, clause in FINDINGS.values()} | {
    "report-cut": "there are more faults or calls than a report can list"
}
FAULTS = [*FINDINGS, "plc", "scale", "pay", "pay", "uncalled", "fallback", "flood", "silent"]


def report_with(site: str, faults: set[str]) -> SiteReport | NoReport:
    if "silent" in faults:
        return NoReport()
    down = [DownService(f"idle{n}", "box", "application") for n in range(9) if "flood" in faults]
    down += [DownService("pay", "box", "application")] * ("pay" in faults) + [PLC] * (
        "plc" in faults
    )
    is_called = "pay" in faults and "uncalled" not in faults
    return SiteReport(
        leader="s1",
        findings=tuple(FindingRow.of(FINDINGS[name][0]) for name in FINDINGS if name in faults),
        down=tuple(down),
        weakened=(replace(PLC, name="scale"),) * ("scale" in faults),
        paths=(CallPath("pay", "web", ((site, "pay"),), "fallback" in faults),) * is_called,
    ).bounded(LIMITS, site)


def problems_in(status: FindingsReport) -> set[str]:
    """Returns the critical root causes and the failing devices, in the words of alerts."""
    found = {f"{site.name} does not report" for site in status.sites if not site.reports}
    for site in filter(lambda site: site.reports, status.sites):
        for row in site.findings:
            is_root = row.severity is Severity.CRITICAL and not row.follows_from
            if row.cause == "device-fails":
                found.add(f"in {site.name}, a device of {row.name} fails")
            elif is_root or row.name == PLC.name:
                found.add(f"in {site.name}, {CLAUSES.get(row.cause, f'{row.name} is down')}")
    return found


async def disturb(primary: Primary, rng: random.Random, faults: dict[str, set[str]]) -> None:
    follower = rng.choice([name for name in SERVERS if name != primary.leader])
    match rng.choice(["fault"] * 5 + ["restore", "leader", "leader", "crash", "cut", "receiver"]):
        case "fault":
            site = rng.choice(sorted(faults))
            faults[site] ^= set(rng.sample(FAULTS, 3))
        case "restore":  # It brings back another catalog, and begins a new term.
            faults["dc1"] = set(rng.sample(FAULTS, 2))
            await primary.lead(primary.leader)
        case "leader":
            await primary.lead(follower)
        case "crash":
            await primary.step_down()
            primary.crash(primary.leader)
            await primary.lead(rng.choice(SERVERS))
        case "cut":
            primary.unreachable = set(rng.sample(SERVERS, rng.randrange(3)))
        case _:
            primary.chats[rng.choice(URLS)].mode = rng.choice(
                ["accepts"] * 2 + ["refuses", "hangs"]
            )
    faults["dc1"].discard("silent")
    primary.reports = {site: report_with(site, own) for site, own in faults.items()}


@pytest.mark.ci
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.explore) for seed in range(2, 40))]
)
async def test_the_open_problems_of_each_receiver_end_up_equal_to_the_status(
    primary: Primary, seed: int
) -> None:
    """A silent site is heard again before the comparison, since nobody can see its problems end."""
    rng = random.Random(seed)
    faults: dict[str, set[str]] = {"dc1": set(), "shop": set()}
    async with primary:
        for _ in range(25):
            await disturb(primary, rng, faults)
            await asyncio.sleep(rng.choice([0.7, 6, 31, 66, 90, 130]))
        primary.unreachable = set()
        for chat in primary.chats.values():
            chat.mode = "accepts"
        primary.reports["shop"] = report_with("shop", faults["shop"] - {"silent"})
        expected = problems_in(await primary.status())
        # A problem that has kept returning stays open for up to an hour.
        for _ in range(10):
            await asyncio.sleep(420)
            if all(primary.chats[url].open == expected for url in URLS):
                break
    assert [primary.chats[url].open for url in URLS] == [expected] * 2
    assert any("ended" in title.lower() for url in URLS for title in primary.chats[url].titles)
