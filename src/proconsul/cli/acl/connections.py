"""`people connections`: the record of who has reached which device through an SSH entrance."""

import sys
from collections.abc import Iterator
from copy import replace

import msgspec

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    err,
    out_result,
    wants_json,
)
from proconsul.cli.reports import decode_report, table
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.diagnosis import connection_report as r
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable

_HEAD = ["Began", "Ended", "Person", "Target", "Outcome", "Sent", "Received", "From", "Entrance"]


@command(
    string_flag("person", "Shows only this person. Give the name as `people list` does."),
    string_flag(
        "target",
        "Shows only SERVICE or SERVICE.DATACENTER. A further :PORT selects the port that was typed, and a"
        " service with one port takes any.",
    ),
    string_flag("since", "The beginning, as a duration before now or a time in RFC 3339.", "24h"),
    string_flag("until", "The end, in the same form. The default is now."),
    bool_flag("csv", "Prints a table for spreadsheets, which also has the keys and identities."),
    JSON_FLAG,
    *CLIENT_FLAGS,
)
def show(parsed: Parsed) -> None:
    """Prints the connections through the SSH entrances of all datacenters that were open in a
    period, and the gaps in that record. Calls by `connect dial` and `connect proxy` are not
    included. Times are in UTC. The outcomes are:

      refused     the entrance has turned it down, for example for its name or port
      failed      it has reached no proxy of the target
      answered    at least one byte has come back
      no answer   none has, for example because the called side denies the call

    $ proconsul people connections
    $ proconsul people connections -person carl -target plc.factory1 -since 30d
    $ proconsul people connections -since 2027-01-01T00:00:00Z -csv
    """
    if parsed.args:
        raise UsageError("This command takes no arguments: use -person or -target")
    if parsed["csv"] and wants_json(parsed):
        raise UsageError("Choose either -csv or -format json")
    with error_prefix("Error reading the record of connections"):
        report = _whole_report(parsed)
    if parsed["csv"]:
        sys.stdout.write(r.connections_csv(report.connections, report.gaps))
        sys.stdout.flush()
        err(printable(report.note))
    elif wants_json(parsed):
        out_result(parsed, msgspec.to_builtins(report))
    else:
        out_result(parsed, None, "\n".join(_lines(report)))


def _whole_report(parsed: Parsed) -> r.ConnectionReport:
    """Follows `next` to the oldest row. A datacenter that fails for any of the requests is a gap."""
    client = connect(parsed)

    def read(since: str, until: str, before: str = "") -> r.ConnectionReport:
        response = client.entrance.connections(
            person=parsed["person"] or None,
            target=parsed["target"] or None,
            since=since or None,
            until=until or None,
            before=before or None,
            limit=r.ROWS_MAX,
        )
        return decode_report(response.raw, r.ConnectionReport)

    reports = [read(parsed["since"], parsed["until"])]
    first = reports[0]
    while before := reports[-1].next:
        reports.append(read(first.since, parsed["until"] and first.until, before))
    # A gap that lasts until now has another end in each response.
    gaps = {replace(gap, until=""): gap for report in reversed(reports) for gap in report.gaps}
    connections = tuple(row for report in reports for row in report.connections)
    return replace(first, connections=connections, gaps=tuple(sorted(gaps.values())), next="")


def _lines(report: r.ConnectionReport) -> Iterator[str]:
    yield f"From {_moment(report.since)} to {_moment(report.until)} (UTC):"
    yield ""
    yield from table(_HEAD, map(_cells, reversed(report.connections)))
    if not report.connections:
        yield "No recorded connection matches."
    if report.gaps:
        yield from ("", "Gaps, in which connections may be missing:")
    for gap in report.gaps:
        place = "/".join(filter(None, (gap.datacenter, gap.entrance)))
        subject = f"{gap.person} at {place}" if gap.person else place
        yield printable(f"  {_moment(gap.began)} to {_moment(gap.until)}  {subject}: {gap.reason}")
    yield ""
    for entrance in report.entrances:
        until = _moment(entrance.reported_until) if entrance.reported_until else "no time yet"
        yield printable(
            f"{entrance.datacenter}/{entrance.name} has reported until {until}."
            f" Failed logins on these days: {entrance.failed_logins}."
        )
    yield printable(report.note)


def _cells(row: r.ConnectionEntry) -> list[str]:
    return [
        _moment(row.began),
        _moment(row.ended) if row.ended else row.end,
        row.person,
        row.target,
        f"{row.outcome} ({row.reason})" if row.reason else row.outcome,
        *("" if size is None else str(size) for size in (row.bytes_sent, row.bytes_received)),
        row.address,
        f"{row.datacenter}/{row.entrance}",
    ]


def _moment(time: str) -> str:
    return time.replace("T", " ").removesuffix("Z")
