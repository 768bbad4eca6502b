"""`mesh top`: the current calls between the services of all datacenters."""

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.reports import decode_report, findings, table
from proconsul.client import ApiError
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.diagnostics.traffic.report import TrafficReport
from proconsul.domain.mesh.traffic import LOCAL_REPLIES, MeasuredCall
from proconsul.util.command_errors import UsageError, error_prefix

REFRESH_S = 2.0
SINGLE_WINDOW_S = 5.5
"""A single report covers at least this time, because Envoy updates its latencies every 5 s."""
_SINGLE_REFRESHES_MAX = 3
_CLEAR_SCREEN = "\x1b[H\x1b[J"
_TCP_NOTE = "TCP hides an application's errors. Add web servers with -protocol http."
_HEAD = ["From", "To", "Rate", "Errors", "4xx", "p50", "p95", "p99", "TCP"]


@command(
    string_flag("service", "Show only the calls from or to this service."),
    string_flag("datacenter", "Show only the calls from or to this datacenter."),
    bool_flag("once", "Print one report, even on a terminal."),
    JSON_FLAG,
    *CLIENT_FLAGS,
)
def show(parsed: Parsed) -> None:
    """Shows the rate, errors and latency of the calls between each pair of services, in all
    datacenters. On a terminal it refreshes until Ctrl-C. Otherwise it measures for about six
    seconds, and prints one report. The token sees a call if it may read both services.

    $ proconsul mesh top
    $ proconsul mesh top -service web -format json
    """
    if parsed.args:
        raise UsageError(f"Name a service with a flag: -service {parsed.args[0]}")
    client = connect(parsed)

    def fetch() -> object:
        return client.mesh.traffic(
            service=parsed["service"] or None, datacenter=parsed["datacenter"] or None
        ).raw

    with error_prefix("Error measuring the traffic"):
        if wants_json(parsed):
            out_result(parsed, _measure_once(fetch))
        elif parsed["once"] or not sys.stdout.isatty():
            out(render(decode_report(_measure_once(fetch), TrafficReport), parsed["service"]))
        else:
            with suppress(KeyboardInterrupt):
                _refresh_screen(fetch, parsed["service"])


def _measure_once(fetch: Callable[[], object]) -> object:
    """Polls until the report covers `SINGLE_WINDOW_S`, and returns its JSON."""
    document = fetch()
    for _ in range(_SINGLE_REFRESHES_MAX):
        if not 0 < decode_report(document, TrafficReport).window_seconds < SINGLE_WINDOW_S:
            break
        time.sleep(REFRESH_S)
        document = fetch()
    return document


def _refresh_screen(fetch: Callable[[], object], service: str) -> None:
    """Redraws until it is interrupted. Only the first request may raise, so the agent can restart."""

    def screen() -> str:
        report = decode_report(fetch(), TrafficReport)
        return render(report, service, shutil.get_terminal_size().lines - 1)

    out("Measuring...")
    text = screen()
    while True:
        sys.stdout.write(_CLEAR_SCREEN)
        out(text)
        time.sleep(REFRESH_S)
        try:
            text = screen()
        except ApiError as error:
            text = f"There are no current figures: {error}"


def render(report: TrafficReport, service: str = "", lines_max: int = sys.maxsize) -> str:
    """Returns the readable report. To fit into `lines_max`, it leaves out the last calls, but no gap."""
    paragraphs = ["\n".join(_notes(report, service)), *findings(report.gaps)]
    footer = "".join(f"\n\n{paragraph}" for paragraph in paragraphs if paragraph)
    rows_max = max(5, lines_max - footer.count("\n") - 4)
    return "\n".join(_calls(report, rows_max)) + footer


def _notes(report: TrafficReport, service: str) -> Iterator[str]:
    """Yields the reasons why a report without errors may mislead. `service` is the filter, or ""."""
    measured = {row.service.lower() for row in report.measured}
    if service and not report.calls and service.lower() not in measured:
        yield f"No proxy of {service} was measured: check the name with `proconsul catalog services`."
    if any(call.protocol == "tcp" for call in report.calls):
        yield _TCP_NOTE


def _calls(report: TrafficReport, rows_max: int) -> Iterator[str]:
    if not report.measured:
        yield "No sidecar or gateway was measured."
    elif not report.calls:
        yield f"No matching calls were counted in the last {report.window_seconds:.0f} s."
    else:
        yield f"Calls in the last {report.window_seconds:.0f} s, the worst and busiest first:\n"
        yield from table(_HEAD, map(_row, report.calls[:rows_max]))
        if (hidden := len(report.calls) - rows_max) > 0:
            yield f"{hidden} more: use -service, -datacenter or -once."


def _row(call: MeasuredCall) -> list[str]:
    is_tcp = call.protocol == "tcp"
    return [
        f"{call.source} ({call.source_datacenter})",
        _destination(call),
        f"{call.rate:.1f} {'conn' if is_tcp else 'req'}/s",
        _share(call.errors, call.rate),
        "" if is_tcp else _share(call.rejected, call.rate),
        *map(_latency, (call.p50, call.p95, call.p99)),
        f"{call.open} open, {_throughput(call.bytes)}" if is_tcp else "",
    ]


def _destination(call: MeasuredCall) -> str:
    if call.local_reply:
        reply = LOCAL_REPLIES.get(call.local_reply)
        return f"itself ({reply.description if reply else call.local_reply})"
    if call.destination_peer:
        return f"{call.destination} (peer {call.destination_peer})"
    return f"{call.destination} ({call.destination_datacenter})"


def _share(part: float, whole: float) -> str:
    if not whole:
        return ""
    return "<0.1%" if 0 < part / whole < 0.001 else f"{part / whole:.1%}"


def _latency(time_ms: float | None) -> str:
    if time_ms is None:
        return ""
    if time_ms <= 1:
        return "<1ms"
    return f"{time_ms:.0f}ms" if time_ms < 1000 else f"{time_ms / 1000:.1f}s"


def _throughput(bytes_per_s: float) -> str:
    for unit, size in (("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if bytes_per_s >= size:
            return f"{bytes_per_s / size:.1f} {unit}/s"
    return f"{bytes_per_s:.0f} B/s"
