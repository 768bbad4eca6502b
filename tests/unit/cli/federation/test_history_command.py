"""How `federation history` folds the time before new sites were observed."""

from proconsul.cli.federation.history import _lines
from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.findings import Severity

SINCE = "2027-01-03T12:00:00Z"
UNTIL = "2027-01-04T12:00:00Z"
UNKNOWN = "unknown: nobody observed the site"


def new_site(name: str, observed_from: str, *entries: h.HistoryEntry) -> h.SiteEntries:
    return h.SiteEntries(name, (h.UnknownPeriod(SINCE, observed_from),), entries)


def printed(*sites: h.SiteEntries) -> list[str]:
    return [line for line in _lines(h.HistoryReport("dc1", "dc1", SINCE, UNTIL, sites)) if line][1:]


def shops(count: int) -> list[h.SiteEntries]:
    return [new_site(f"s{number}", f"2027-01-04T11:{number:02}:00Z") for number in range(count)]


def test_fifty_new_sites_take_two_lines_and_are_not_said_to_have_worked_before() -> None:
    assert printed(*shops(50)) == [
        (
            "Unknown at first: nobody observed s0, s1, s2, s3, s4 and 45 more"
            " until a time between 2027-01-04 11:00:00 and 2027-01-04 11:49:00."
        ),
        "Observed for the rest of the time, with nothing to show: s0, s1, s2, s3, s4 and 45 more.",
    ]


def test_a_single_site_has_its_exact_time() -> None:
    assert printed(*shops(1)) == ["s0:", f"  {'2027-01-03 12:00:00  23h0m0s':<38}  {UNKNOWN}"]


def test_a_site_that_was_silent_or_never_observed_keeps_its_paragraph() -> None:
    back = "2027-01-04T08:00:00Z"
    silent = h.HistoryEntry("site-silent", Severity.CRITICAL, "", "", "", "", SINCE, back, "ended")
    lines = printed(*shops(2), new_site("dark", back, silent), new_site("never", UNTIL))
    assert UNKNOWN in lines[lines.index("never:") + 1]
    assert UNKNOWN in " ".join(lines[lines.index("dark:") : lines.index("never:")])
    assert lines[-1].endswith("nothing to show: s0, s1.")
