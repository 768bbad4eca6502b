"""`federation history`: when the findings of the sites began and ended, and who did what."""

from collections.abc import Iterator, Mapping, Sequence

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.cli.reports import decode_report
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.diagnosis import history as h
from proconsul.util.clock import parse_rfc3339
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.goduration import format_duration
from proconsul.util.listing import some_names
from proconsul.util.printable import printable
from proconsul.util.quoting import shell_word

NAMES_MAX = 5


@command(
    string_flag(
        "service", "Shows only this service, and the faults of its sites' servers and links."
    ),
    string_flag("person", "Shows only what this person did. Give the name as `people list` does."),
    bool_flag("all", "Also shows routine lines: the servers' upkeep, and renewed certificates."),
    string_flag("since", "The beginning, as a duration before now or a time in RFC 3339.", "24h"),
    string_flag("until", "The end, in the same form. The default is now."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] [SITE]",
)
def show(parsed: Parsed) -> int:
    """Prints when the findings of each site began and ended, including the outages of services,
    and when nobody observed a site. The primary has the history of all sites, and every other
    site has its own. It also prints who has changed intentions, config entries, ACLs and the
    membership in this datacenter, who has signed in, and who has called what, unless
    you name another site.
    Times are in UTC. The exit status is 0 whatever the history contains.

    $ proconsul federation history
    $ proconsul federation history -person ada -since 720h
    $ proconsul federation history -service till -since 168h shop2
    $ proconsul federation history -since 2027-01-03T22:00:00Z -until 2027-01-04T06:00:00Z
    """
    if len(parsed.args) > 1:
        raise UsageError("Name at most one site")
    with error_prefix("Error reading the history"):
        response = connect(parsed).federation.history(
            site="".join(parsed.args) or None,
            service=parsed["service"] or None,
            since=parsed["since"] or None,
            until=parsed["until"] or None,
            person=parsed["person"] or None,
            hide_routine=not parsed["all"],
        )
        report = decode_report(response.raw, h.HistoryReport)
    lines = _lines(report, parsed["person"])
    out_result(parsed, response.raw, "\n".join(map(printable, lines)))
    return 0


def _lines(report: h.HistoryReport, person: str = "") -> Iterator[str]:
    """Yields the report. Sites with equal lines share a paragraph, as after a restart of the hub.

    Each new site begins with an unknown time of a different length, which would prevent that. So if several
    sites begin late, one sentence covers those times.
    """
    yield f"From {_moment(report.since)} to {_moment(report.until)} (UTC):"
    groups: dict[tuple[str, ...], list[str]] = {}
    late = {site.name: site.unknown[0].until for site in report.sites if _begins_late(site, report)}
    if len(late) == 1:
        late = {}
    for site in report.sites:
        gaps = site.unknown[1:] if site.name in late else site.unknown
        lines = tuple(line for _, line in sorted(_rows(site, gaps)))
        groups.setdefault(lines, []).append(site.name)
    if late:
        yield from ("", _late_sentence(late))
    quiet = groups.pop((), [])
    for lines, names in groups.items():
        yield from ("", f"{some_names(names, NAMES_MAX)}:", *lines)
    if quiet:
        time = "all the time" if late.keys().isdisjoint(quiet) else "for the rest of the time"
        yield from ("", f"Observed {time}, with nothing to show: {some_names(quiet, NAMES_MAX)}.")
    if person and not report.changes:
        yield ""
        yield (
            f"{report.datacenter} shows no change, sign-in or call by {person}."
            " `proconsul people list` has the whole names."
        )
    yield from _changes(report)
    if person:
        connections = f"proconsul people connections -person {shell_word(person)}"
        yield from (
            "",
            f"Connections through the SSH entrances are not shown here: run `{connections}`.",
        )
    if report.datacenter != report.primary_datacenter and not person:
        yield from ("", f"The primary {report.primary_datacenter} has the history of all sites.")


def _late_sentence(late: Mapping[str, str]) -> str:
    """`late` has the time of the first observation by site."""
    first = _moment(min(late.values()))
    last = _moment(max(late.values()))
    end = first if first == last else f"a time between {first} and {last}"
    return f"Unknown at first: nobody observed {some_names([*late], NAMES_MAX)} until {end}."


def _changes(report: h.HistoryReport) -> Iterator[str]:
    if report.changes:
        yield from ("", f"Who did what in {report.datacenter}:")
    for change in report.changes:
        yield f"  {_moment(change.time)}  {change.author} {change.summary}"
        yield from (f"      {line}" for line in change.difference)
    if hidden := report.routine_changes_hidden:
        yield from ("", f"Routine changes are hidden ({hidden}). -all shows them.")
    if until := report.changes_dropped_until:
        yield from ("", f"Some changes until {_moment(until)} are no longer kept.")
    if report.changes_need_acl_read:
        yield ""
        yield 'Sign-ins, calls, refusals, ACLs and the membership are not shown: they need acl = "read".'


def _begins_late(site: h.SiteEntries, report: h.HistoryReport) -> bool:
    """Returns True if the site was first observed during the report's time, and no fault says why."""
    if not site.unknown:
        return False
    gap = site.unknown[0]
    is_explained = any(row.severity.is_fault and row.began < gap.until for row in site.entries)
    return gap.began == report.since and gap.until < report.until and not is_explained


def _rows(site: h.SiteEntries, gaps: Sequence[h.UnknownPeriod]) -> Iterator[tuple[str, str]]:
    """Yields each line with its time, for sorting. A state such as the leader is shown when it changes."""
    for gap in gaps:
        yield _row(gap.began, _length(gap), "unknown: nobody observed the site")
    states: dict[tuple[str, str], str] = {}
    for entry in site.entries:
        text = f"{entry.severity} ({entry.cause}): {entry.reason}"
        text += " [the site's own account]" if entry.is_account else ""
        text += " [repeatedly in this time]" if entry.is_summary else ""
        if entry.is_state:
            previous = states.get((entry.cause, entry.name), entry.node)
            if previous != entry.node or entry.is_summary:
                yield _row(entry.began, "", text)
            states[entry.cause, entry.name] = entry.node
        elif entry.is_instant:
            yield _row(entry.began, "", text)
        else:
            suffix = {"ongoing": " so far", "unknown": " or more"}.get(entry.end, "")
            yield _row(entry.began, _length(entry) + suffix, text)


def _row(began: str, length: str, text: str) -> tuple[str, str]:
    return began, f"  {_moment(began)}  {length:<17}  {text}"


def _length(period: h.HistoryEntry | h.UnknownPeriod) -> str:
    return format_duration(parse_rfc3339(period.until) - parse_rfc3339(period.began))


def _moment(time: str) -> str:
    return time.replace("T", " ").removesuffix("Z")
