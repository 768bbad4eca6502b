"""`federation what-if`: what would happen if datacenters, servers, gateways or links were gone."""

from collections.abc import Iterator

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.cli.reports import decode_report, findings, table
from proconsul.config.goflags import Parsed, strings_flag
from proconsul.diagnostics.calls.situation import Place
from proconsul.diagnostics.inventory.consequences import Quorum
from proconsul.diagnostics.inventory.links import LinkRoute
from proconsul.diagnostics.inventory.what_if import ChangedRoute, ChangedService, Prediction
from proconsul.util.command_errors import UsageError, error_prefix

LINKS_MAX = 40
_VERDICTS = {
    "unaffected": (0, "No effect on services, known calls or quorums was found."),
    "degraded": (
        0,
        "Every service and every known call would still be served, with the effects above.",
    ),
    "outage": (1, "There would be an outage."),
    "unknown": (2, "No outage was found, but not everything is known."),
}
"""The exit status and the sentence for each verdict."""


@command(
    strings_flag("server", "A server that is gone, as DATACENTER/NODE. May be repeated."),
    strings_flag(
        "machine", "A server or client that is gone, as DATACENTER/NODE. May be repeated."
    ),
    strings_flag("gateway", "A gateway that is gone, as DATACENTER/NODE[/ID]. May be repeated."),
    strings_flag("link", "A link that is broken, as DATACENTER/DATACENTER. May be repeated."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] [DATACENTER ...]",
    failed=2,
)
def predict(parsed: Parsed) -> int:
    """Predicts what happens if datacenters, machines, gateways or links are gone: which services
    fail over, which have nowhere to go, which sites are cut off, and which quorums are lost.
    Nothing is changed. The exit status is 1 if there would be an outage, 2 if that is not
    known, and else 0. A route between datacenters that is lost counts as an outage.

    $ proconsul federation what-if dc1
    $ proconsul federation what-if -server dc1/s1 -gateway dc2/g1
    $ proconsul federation what-if -link dc2/dc3
    """
    loss = {
        "datacenter": parsed.args,
        **{kind: parsed[kind] for kind in ("server", "machine", "gateway", "link")},
    }
    if not any(loss.values()):
        raise UsageError("Name a datacenter, or use -server, -machine, -gateway or -link")
    with error_prefix("Error predicting the loss"):
        document = connect(parsed).federation.what_if(**loss).raw
        report = decode_report(document, Prediction)
    out_result(parsed, document, "\n\n".join(_sections(report)))
    return _VERDICTS[report.verdict][0]


def _sections(report: Prediction) -> Iterator[str]:
    yield from table(
        ["Datacenter", "Quorum", "Voters left", "Needed"], map(_quorum, report.quorums)
    )
    yield from table(
        ["Service", "Datacenter", "Outcome", "Instances left", "Fails over to", "Remains in"],
        map(_service, report.services),
    )
    yield from table(
        ["Callers", "Datacenter", "Destination", "Outcome", "Now", "Then"],
        map(_route, report.routes),
    )
    links = sorted(report.links or (), key=lambda row: row.after is not None)
    yield from table(
        ["From", "To", "Route now", "Route then"],
        ([row.source, row.to, _link(row.before), _link(row.after)] for row in links[:LINKS_MAX]),
    )
    if len(links) > LINKS_MAX:
        yield f"{len(links) - LINKS_MAX} more routes change. -format json lists all."
    yield from findings([*report.consequences, *report.gaps])
    if report.verdict == "degraded" and any(row.after == 0 for row in report.services):
        yield "`connect dial SERVICE.DATACENTER` does not fail over, so it fails where no instance is left."
    yield _VERDICTS[report.verdict][1]


def _quorum(row: Quorum) -> list[str]:
    left = f"{row.after} of {row.voters}"
    return [row.datacenter, "lost" if row.lost else "holds", left, str(row.needed)]


def _service(row: ChangedService) -> list[str]:
    left = f"{row.after} of {row.before}"
    places = ", ".join(map(_place, row.fails_over_to))
    return [row.name, row.datacenter, row.outcome, left, places, ", ".join(row.remains_in)]


def _route(row: ChangedRoute) -> list[str]:
    callers = ", ".join(row.callers) or ("(DNS)" if row.via == "dns" else "(DNS and HTTP)")
    destination = row.destination + (" (query)" if row.via == "query" else "")
    now = _place(row.before)
    then = _place(row.after) + (", depends on the request" if row.depends_on_request else "")
    return [callers, row.datacenter, destination, row.outcome, now, then]


def _link(route: LinkRoute | None) -> str:
    if route is None:
        return "none"
    time = "" if route.round_trip_ms is None else f" ({route.round_trip_ms:.1f} ms)"
    return (f"via {route.via}" if route.via else "direct") + time


def _place(place: Place | None) -> str:
    if place is None:
        return ""
    name = ".".join(filter(None, (place.subset, place.service)))
    return f"{name} in {place.datacenter} ({place.healthy or '?'})"
