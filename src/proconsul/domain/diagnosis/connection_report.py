"""The record of connections as its readers get it, and its form for spreadsheets. Times are in RFC 3339."""

import io
import re
from collections.abc import Iterable
lazy import csv

from proconsul.domain.base import ReportRecord
from proconsul.domain.mesh.upstream_names import split_host_name
from proconsul.domain.options import QueryOptions
from proconsul.util.gocase import go_lower
from proconsul.util.printable import printable

ROWS_DEFAULT = 1000
ROWS_MAX = 10_000
"""The limit for one response. `ConnectionReport.next` leads to the older rows."""
NOT_INCLUDED = "Calls by `connect dial` and `connect proxy` pass no entrance, and are not included."

_COLUMNS = (
    "Kind", "Began", "Ended", "Person", "Target", "Outcome", "Reason", "BytesSent", "BytesReceived",
    "Identity", "Key", "Address", "Entrance", "Datacenter",
)  # fmt: skip
_TARGET = re.compile(r"(?:dc:(?P<datacenter>[^/]+)/)?(?P<host>[^/:]+)(?:[/:](?P<port>\d+))?")
# Many spreadsheets also split a line at semicolons, whatever the quotes say.
_FORMULA = re.compile(r"""(^|;)(?=[\s"]*[=+\-@])""")
_CONVERTED = re.compile(
    r"[^a-z]|(true|false)$|(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*[-. ]?\d+$",
    re.IGNORECASE,
)
"""The names that a spreadsheet may take for a number, a date or a truth value."""


class ConnectionQuery(QueryOptions, frozen=True):
    """The request of `Entrance.Connections`. Empty fields select everything."""

    person: str = ""
    target: str = ""
    """`SERVICE`, `SERVICE.DATACENTER` or `SERVICE.DATACENTER:PORT`, in lower case."""
    since_s: int = 0
    until_s: int = 0
    before: str = ""
    """Only connections with a lower `id` are wanted."""
    limit: int = ROWS_DEFAULT
    is_local: bool = False
    """True if the server must not ask other datacenters."""


class ConnectionEntry(ReportRecord, frozen=True):
    id: str
    """It is unique, and sorts like the start."""
    datacenter: str
    entrance: str
    person: str
    identity: str
    key: str
    address: str
    target: str
    began: str
    ended: str
    """It is empty unless `end` is `ended`."""
    end: str
    """`ended` or `open`, or `unknown` if the entrance has crashed or is silent."""
    outcome: str
    """A `ConnectionOutcome`, or empty if neither an answer nor the end is known."""
    reason: str
    bytes_sent: int | None
    """From the person to the target. Both counts are None unless `end` is `ended`."""
    bytes_received: int | None


class ConnectionGap(ReportRecord, frozen=True, order=True):
    """A time of which connections may be missing."""

    began: str
    until: str
    datacenter: str
    reason: str
    entrance: str = ""
    """It is empty if the gap concerns all entrances, and `person` if it concerns everybody."""
    person: str = ""


class EntranceEntry(ReportRecord, frozen=True, order=True):
    datacenter: str
    name: str
    reported_until: str
    """The servers have all its rows up to this time, apart from the gaps."""
    failed_logins: int
    """The sum for all days that the period touches."""


class ConnectionReport(ReportRecord, frozen=True):
    """The response of `GET /v1/entrance/connections`."""

    since: str
    until: str
    connections: tuple[ConnectionEntry, ...] = ()
    """Those that were open at some time of the period, the newest first."""
    gaps: tuple[ConnectionGap, ...] = ()
    entrances: tuple[EntranceEntry, ...] = ()
    next: str = ""
    """If set, older connections match too. Pass it as `before` to get them."""
    note: str = NOT_INCLUDED


def queried_target(text: str) -> str:
    """Returns `ConnectionQuery.target`. The spellings of other commands would otherwise match no row."""
    text = go_lower(text)
    if not (match := _TARGET.fullmatch(text)):
        return text
    parts = split_host_name(match["host"]) or (match["host"], match["datacenter"])
    name = ".".join(filter(None, parts))
    return f"{name}:{match['port']}" if match["port"] else name


def connections_csv(connections: Iterable[ConnectionEntry], gaps: Iterable[ConnectionGap]) -> str:
    """Returns a table as in RFC 4180. The gaps are its first rows, so that no export hides them."""
    table = io.StringIO()
    writer = csv.DictWriter(table, _COLUMNS)
    writer.writeheader()
    for gap in gaps:
        cells = {"Kind": "gap", "Began": gap.began, "Ended": gap.until, "Reason": gap.reason}
        writer.writerow(_inert(cells) | _names(gap))
    for row in connections:
        cells = {
            "Kind": "connection",
            "Began": row.began,
            "Ended": row.ended or row.end,
            "Outcome": row.outcome,
            "Reason": row.reason,
            "Key": row.key,
            "Address": row.address,
        }
        names = _names(row) | {"Target": _name(row.target), "Identity": _name(row.identity)}
        sizes = {"BytesSent": row.bytes_sent, "BytesReceived": row.bytes_received}
        writer.writerow({**_inert(cells), **names, **sizes})
    return table.getvalue()


def _names(row: ConnectionEntry | ConnectionGap) -> dict[str, str]:
    names = {"Person": row.person, "Entrance": row.entrance, "Datacenter": row.datacenter}
    return {column: _name(name) for column, name in names.items()}


def _inert(cells: dict[str, str]) -> dict[str, str]:
    return {column: _without_formulas(cell) for column, cell in cells.items()}


def _name(name: str) -> str:
    """Returns a name that stays text. An apostrophe is the spreadsheets' mark for that."""
    return _without_formulas(f"'{name}" if _CONVERTED.match(name) else name)


def _without_formulas(cell: str) -> str:
    return _FORMULA.sub(r"\1'", printable(cell))
