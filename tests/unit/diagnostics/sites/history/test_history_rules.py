"""How histories are recorded, limited, stored and filtered, without servers (docs/design/diagnosis.md)."""

import time
from copy import replace
from pathlib import Path

import pytest

from proconsul.diagnostics.sites.history import store as store_module
from proconsul.diagnostics.sites.history.reading import entries_of, visible, without_joining
from proconsul.diagnostics.sites.history.recording import Look, Recording, episodes_of
from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.diagnostics.sites.own_site import received
from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.findings import FindingRow, Severity
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.rpc import methods
from proconsul.rpc.to_branch.reports import checked_report

SILENT = h.Episode("site-silent", Severity.CRITICAL, began_s=1, until_s=2, is_open=False)


def down(name: str, began_s: int = 0, until_s: int = 0) -> h.Episode:
    reason = f"{name} is down"
    return h.Episode(
        "service-down", Severity.CRITICAL, "n", "service", name, reason, began_s, until_s
    )


def shop(*episodes: h.Episode) -> h.SiteHistory:
    return h.merge(h.SiteHistory("shop", ((0, 10**7),), episodes))


def look(recording: Recording, now_s: int, *episodes: h.Episode) -> None:
    recording.record({"shop": Look(episodes, heard_s=now_s)}, now_s, now_s)


def test_thirty_days_with_ten_outages_and_ten_other_findings_each_are_kept_whole() -> None:
    times = range(0, 30 * 86_400, 8640)
    others = (replace(SILENT, began_s=at, until_s=at + 60) for at in times)
    history = shop(*(down("till", at, at + 60) for at in times), *others)
    assert h.trim(history) == history


@pytest.mark.parametrize(
    ("ours", "theirs", "observed"),
    [
        ([], [], ((100, 200),)),
        ([(120, 140), (170, 200)], [], ((120, 140), (170, 200))),
        ([(120, 140)], [(110, 190)], ((100, 200),)),
        ([(20, 100)], [], ((100, 200),)),
        ([(120, 140)], [], ((120, 200),)),
    ],
    ids=["no fault", "only we saw it", "the site saw it too", "it had ended", "we saw it end"],
)
def test_an_account_makes_no_time_green_around_a_fault_that_it_lacks(
    ours: list[h.Period], theirs: list[h.Period], observed: tuple[h.Period, ...]
) -> None:
    def with_faults(periods: list[h.Period]) -> h.SiteHistory:
        return shop(*(replace(SILENT, began_s=began, until_s=until) for began, until in periods))

    account = h.accepted_account(with_faults(theirs), (100, 200), 0)
    assert h.without_blind_times(account, with_faults(ours), (100, 200)).observed == observed


def test_an_account_does_not_end_a_fault_whose_end_we_have_missed() -> None:
    ours = shop(replace(SILENT, began_s=90, until_s=100, is_open=True))
    account = h.accepted_account(shop(), (100, 200), 0)
    assert h.without_blind_times(account, ours, (100, 200)).observed == ()


def no_tunnel(began_s: int, until_s: int) -> h.Episode:
    return replace(SILENT, cause="no-tunnel", began_s=began_s, until_s=until_s)


def test_the_moment_of_joining_is_unknown_even_if_the_account_covers_it() -> None:
    outage = no_tunnel(300, 310)
    history = without_joining(shop(no_tunnel(5, 15), outage))
    assert history.episodes == (outage,)
    assert h.known_periods(history) == [(15, 10**7)]


@pytest.mark.parametrize(
    "history",
    [
        shop(no_tunnel(5, 65)),
        shop(replace(no_tunnel(5, 15), is_open=True)),
        shop(replace(down("till", 5, 15), is_open=False)),
        replace(shop(no_tunnel(5, 15)), complete_from_s=1),
    ],
    ids=["slow", "unfinished", "another cause", "evicted beginning"],
)
def test_other_findings_at_the_beginning_of_a_history_stay(history: h.SiteHistory) -> None:
    assert without_joining(history) == history


def test_a_flapping_service_evicts_only_its_own_entries_and_never_looks_healthy() -> None:
    flaps = [down("till", at, at + 1) for at in range(100, 10_000, 10)]
    kept = h.trim(shop(SILENT, down("scanner", 5, 6), *flaps))
    assert kept.episodes[:2] == (SILENT, down("scanner", 5, 6))
    assert len(kept.episodes) == h.EPISODES_MAX + 1
    assert kept.episodes[2].is_summary
    assert all(any(e.began_s <= flap.began_s <= e.until_s for e in kept.episodes) for flap in flaps)
    assert h.trim(h.merge(kept, shop(*flaps))) == kept


def test_invented_services_evict_no_other_finding_and_the_evicted_time_is_unknown() -> None:
    kept = h.trim(shop(SILENT, *(down(f"s{at}", at, at + 1) for at in range(h.EPISODES_MAX + 50))))
    assert SILENT in kept.episodes
    assert h.known_periods(kept) == [(50, 10**7)]


@pytest.mark.parametrize("is_account", [False, True])
def test_the_time_for_trimming_does_not_grow_with_the_square_of_the_episodes(
    is_account: bool,
) -> None:
    rows = (down(f"s{at % 8000}", 2 * at, 2 * at + 1) for at in range(16_000))
    history = shop(*(replace(row, is_account=is_account) for row in rows))
    started = time.process_time()
    assert len(h.trim(history).episodes) == h.EPISODES_MAX
    assert time.process_time() - started < 1


async def test_a_hostile_branch_writes_only_into_its_own_gap_and_evicts_only_its_account() -> None:
    store = HistoryStore(None)
    store.add(h.SiteHistory("hub", episodes=(down("orders", 1, 2),)))
    store.add(h.SiteHistory("shop", ((0, 100),), (SILENT, down("till", 3, 4))))
    before = store.read("hub")
    for attempt in range(3):
        flood = [down(f"{attempt}`rm`{at}", 0, 10**9) for at in range(1000)]
        lie = h.Episode(
            "gossip-key-mismatch", Severity.CRITICAL, reason="run `evil`", until_s=10**9
        )
        sent = h.SiteHistory("hub", ((0, 10**9),), (*flood, lie), default_allow=True)
        copy = checked_report(methods.STATUS_HISTORY, h.HistoryCopy(sites=(sent, sent)), "shop")
        (account,) = copy.sites
        store.add(h.accepted_account(account, (100, 200), 0))
    assert store.read("hub") == before
    history = store.read("shop")
    assert {SILENT, down("till", 3, 4)} < set(history.episodes)
    told = [row for row in history.episodes if row.is_account]
    assert {(row.began_s, row.until_s) for row in told} == {(100, 200)}
    assert len(told) == h.EPISODES_MAX
    assert {row.cause for row in told} <= {"service-down", "branch-reports"}
    assert "`" not in str(history)
    assert (h.known_periods(history), history.default_allow) == ([(0, 100)], False)


def test_the_peers_of_a_branch_stay_hidden_from_a_token_without_peering_read() -> None:
    reason = "the peer acme has no stream"
    episode = h.Episode("not-dialed", Severity.CRITICAL, "", "peer", "acme", reason, 1, 2)
    copy = checked_report(methods.STATUS_HISTORY, h.HistoryCopy(sites=(shop(episode),)), "shop")
    row = FindingRow(cause="not-dialed", kind="peer", name="acme", reason=reason)
    report = checked_report(methods.STATUS_FINDINGS, SiteReport(findings=(row,)), "shop")
    observed = episodes_of([received(report.findings[0], "shop")])
    shown = visible([*copy.sites[0].episodes, *observed], lambda row: row.kind != "peer", "")
    assert (len(shown), "acme" in str(shown)) == (2, False)


def test_an_account_is_corrected_for_the_clock_of_its_site() -> None:
    account = h.SiteHistory("shop", ((1000, 1150),), (down("till", 1120, 1130),))
    accepted = h.accepted_account(account, (100, 200), ahead_s=1000)
    assert accepted.observed == ((100, 150),)
    assert accepted.episodes == (replace(down("till", 120, 130), is_account=True),)


def test_a_hidden_service_keeps_its_time_but_cannot_be_guessed() -> None:
    episodes = [SILENT, down("payroll", 3, 4)]
    _, hidden = visible(episodes, lambda row: not row.kind, "")
    assert (hidden.began_s, hidden.node, "payroll" in str(hidden)) == (3, "", False)
    assert visible(episodes, lambda row: not row.kind, "payroll") == [SILENT]
    assert visible(episodes, lambda _: True, "Payroll") == episodes


async def test_the_time_since_the_last_packet_of_a_silent_site_is_unknown() -> None:
    store = HistoryStore(None)
    recording = Recording(store)
    look(recording, 100, down("till"))
    recording.record({"shop": Look([down("till")], heard_s=105)}, 120, 120)
    recording.record({"shop": Look([SILENT])}, 130, 130)
    history = store.read("shop")
    assert history.observed == ((100, 105),)
    till, _ = entries_of(history, history.episodes, (0, 130), 130, 130).entries
    assert (till.until, till.end) == ("1970-01-01T00:01:45Z", "unknown")


@pytest.mark.parametrize(("now_s", "monotonic_s"), [(5000, 110), (50, 110), (200, 200)])
async def test_a_step_of_the_clock_or_a_pause_is_not_observed(now_s: int, monotonic_s: int) -> None:
    store = HistoryStore(None)
    recording = Recording(store)
    look(recording, 100)
    look(recording, 105)
    recording.record({"shop": Look([], heard_s=now_s)}, now_s, monotonic_s)
    assert store.read("shop").observed == ((100, 105),)


async def test_an_idle_server_writes_only_the_mark_and_a_restart_continues_from_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = HistoryStore(tmp_path)
    recording = Recording(store)
    look(recording, 100, down("till"))
    await store.save()
    (file,) = tmp_path.rglob("*.json")
    inode = file.stat().st_ino
    look(recording, 105, down("till"))
    await store.save()
    assert [*tmp_path.rglob("*.json")] == [file]
    monkeypatch.setattr(store_module, "MARK_S", 0.0)
    await store.save()
    assert file.stat().st_ino == inode
    look(recording, 110, down("till"))
    restarted = HistoryStore(tmp_path)
    await restarted.load()
    assert restarted.read("shop") == h.SiteHistory("shop", ((100, 105),), (down("till", 100, 105),))


async def test_a_crash_keeps_what_a_reader_has_got_but_readers_cause_few_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_module, "READ_MARKS_MAX", 2)
    store = HistoryStore(tmp_path)
    recording = Recording(store)
    for now_s, kept_s in (100, 100), (105, 105), (110, 105):
        look(recording, now_s, down("till"))
        for _ in range(3):
            await store.save_for_reader()
        restarted = HistoryStore(tmp_path)
        await restarted.load()
        assert restarted.read("shop").episodes == (down("till", 100, kept_s),)


@pytest.mark.parametrize(
    ("now_s", "monotonic_s", "until_s"),
    [(104, 104, 104), (99, 104, 100), (120, 104, 100), (140, 140, 100)],
)
async def test_a_recent_look_is_prolonged_except_for_the_other_sites_that_report(
    now_s: int, monotonic_s: int, until_s: int
) -> None:
    store = HistoryStore(None)
    recording = Recording(store)
    reporting = Look([down("till")], heard_s=100)
    for at_s in 95, 100:
        recording.record({"hub": reporting, "shop": reporting, "ship": Look([SILENT])}, at_s, at_s)
    recording.prolong("hub", now_s, monotonic_s)
    assert store.read("hub").observed == ((95, until_s),)
    ends = {name: store.read(name).episodes[0].until_s for name in ("hub", "shop", "ship")}
    assert ends == {"hub": until_s, "shop": 100, "ship": until_s}


async def test_a_site_whose_file_cannot_be_written_is_unknown_after_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_module, "MARK_S", 0.0)
    (tmp_path / "history").mkdir()
    (tmp_path / "history/sites").touch()
    store = HistoryStore(tmp_path)
    recording = Recording(store)
    look(recording, 100, down("till"))
    look(recording, 105)
    await store.save()
    assert store.read("shop").observed == ((100, 105),)
    restarted = HistoryStore(tmp_path)
    await restarted.load()
    assert restarted.read("shop").observed == ()


async def test_invented_datacenters_evict_no_member() -> None:
    store = HistoryStore(None)
    for name in ("shop", *map(str, range(100))):
        store.add(h.SiteHistory(name, episodes=(SILENT,)))
    await store.forget_former_sites({"shop"})
    assert "shop" in store.settled
    assert len(store.settled) == store_module.FORMER_SITES_MAX + 1


@pytest.mark.parametrize(("is_hidden", "observed"), [(True, ()), (False, ((110, 200),))])
async def test_a_fault_of_the_hub_does_not_end_that_of_a_site_behind_it(
    is_hidden: bool, observed: tuple[h.Period, ...]
) -> None:
    store = HistoryStore(None)
    recording = Recording(store)
    for now_s, seen in ((100, [SILENT]), (105, [SILENT]), (110, [])):
        rows = [replace(row, is_open=True) for row in seen]
        recording.record({"shop": Look(rows, is_hidden=is_hidden)}, now_s, now_s)
    account = h.accepted_account(shop(), (100, 200), 0)
    kept = h.without_blind_times(account, store.read("shop"), (100, 200))
    assert h.gaps(kept.observed, 110, 200) == h.gaps(observed, 110, 200)
