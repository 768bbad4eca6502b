"""`mesh why`: how a call from one service to another would travel, and where it would fail."""

import re
from collections.abc import Callable, Iterator

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    columnize,
    command,
    connect,
    out_result,
)
from proconsul.cli.reports import decode_report
from proconsul.client import Client
from proconsul.client.model import Model
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.diagnostics.calls.report import Report
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable

_VERDICTS = {
    "works": (0, "Calls work."),
    "fails": (1, "Calls fail."),
    "unknown": (2, "It is not known whether calls work."),
    "depends": (3, "It depends on the call whether it works."),
}
"""The exit status and the sentence for each verdict."""
_PLACE_FLAGS = ("upstream-datacenter", "peer", "source-peer")
_CALL_FLAGS = frozenset({*_PLACE_FLAGS, "datacenter", "dial", "method", "header", "gateway"})
_PLACE = re.compile(r"dc:|(server|service):(?!\d{4,5}$)")
"""Matches an argument that selects the path test. `server:8080` is an upstream with its port."""
_ROLES = {
    "skipped": " (calls fail over to a later path)",
    "drained": " (drained, so calls take another path)",
    "standby": " (only for failover)",
    "extra": " (does not count for the verdict)",
}


@command(
    string_flag(
        "datacenter", "Datacenter of the source. Default: the agent's own, and for a URL all."
    ),
    string_flag("upstream-datacenter", "Follow only the sidecar's upstream for this datacenter."),
    string_flag("peer", "The destination is a service of this cluster peer."),
    string_flag("source-peer", "The source is a service of this cluster peer."),
    bool_flag("dial", 'The source calls with "connect dial". Default: only if it has no sidecar.'),
    string_flag("method", "For a URL: the method of the request. Default: GET."),
    strings_flag(
        "header", 'For a URL: a header of the request, as "Name: value". It may be repeated.'
    ),
    string_flag("gateway", "For a URL: the only API gateway to consider."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] SOURCE DESTINATION | URL",
    failed=2,
)
def explain(parsed: Parsed) -> int:
    """Shows hop by hop how a call from a service or a gateway would travel, where
    it would fail, and what to do about it. It makes TLS handshakes, but no call. It
    also reads how many real calls fail, as counted by the source's proxies. The exit
    status is 0 without a fault, 1 if calls fail, 2 if that is not known, and 3 if it
    depends on the call. The destination is written like an upstream of "services add".
    With a URL, it begins at the API gateway: its listener, certificate and route.
    For a source without a sidecar, it follows the call of "connect dial".

    $ proconsul mesh why web api
    $ proconsul mesh why admin ssh.shop7
    $ proconsul mesh why admin hmi.shop7/5900
    $ proconsul mesh why web ledger.bank.peer
    $ proconsul mesh why -datacenter dc2 -format json web api
    $ proconsul mesh why -source-peer acme web api
    $ proconsul mesh why -method POST https://shop.example.com/cart

    If an end is dc:DATACENTER, server:NODE[@DATACENTER] or service:NAME[@DATACENTER], it
    tests the path between these places, from where the traffic would start:

    $ proconsul mesh why dc:dc1 dc:dc2
    $ proconsul mesh why server:s1@dc2 server:s3@dc1
    $ proconsul mesh why web service:api@dc2
    """
    if any(_PLACE.match(end) for end in parsed.args):
        if flags := parsed.given.keys() & _CALL_FLAGS:
            raise UsageError(f"-{min(flags)} does not apply to dc:, server: and service:")
        return _test_path(parsed, *map(_path_end, _two_ends(parsed, "ends")))
    is_url = bool(parsed.args) and "://" in parsed.args[0]
    request = _ask_about_url(parsed) if is_url else _ask_about_call(parsed)
    with error_prefix("Error explaining the call"):
        document = request(connect(parsed)).raw
        report = decode_report(document, Report)
    out_result(parsed, document, "\n".join(render(report)))
    return _VERDICTS[report.verdict][0]


def _two_ends(parsed: Parsed, noun: str) -> tuple[str, str]:
    if len(parsed.args) != 2:
        raise UsageError(f"Name two {noun}: the source and the destination")
    return parsed.args[0], parsed.args[1]


def _path_end(end: str) -> str:
    """Returns an end as the API's path test expects it, in which a plain name is a datacenter."""
    if not end.startswith("dc:"):
        return end if _PLACE.match(end) else f"service:{end}"
    datacenter, slash, service = end.removeprefix("dc:").partition("/")  # as in intentions
    return f"service:{service}@{datacenter}" if slash else datacenter


def _test_path(parsed: Parsed, source: str, destination: str) -> int:
    with error_prefix("Error testing the path"):
        document = connect(parsed).federation.test(from_=source, to=destination).raw
        report = decode_report(document, Report)
    lines = [f"From {source} to {destination}", *render_paths(report)]
    if report.problem and report.problem.cause == "unknown-datacenter":
        lines.append("  Ends other than datacenters are service:NAME and server:NODE.")
    out_result(parsed, document, "\n".join(lines))
    return _VERDICTS[report.verdict][0]


def _ask_about_call(parsed: Parsed) -> Callable[[Client], Model]:
    source, destination = _two_ends(parsed, "services")
    if sum(bool(parsed[flag]) for flag in _PLACE_FLAGS) > 1:
        raise UsageError("Give only one of -upstream-datacenter, -peer and -source-peer")
    if parsed["dial"] and parsed["source-peer"]:
        raise UsageError("-dial does not apply to the calls of a peer")
    if parsed["method"] or parsed["header"] or parsed["gateway"]:
        raise UsageError("-method, -header and -gateway need a URL instead of two services")
    return lambda client: client.mesh.why(
        source=source,
        destination=destination,
        upstream_dc=parsed["upstream-datacenter"] or None,
        peer=parsed["peer"] or None,
        source_peer=parsed["source-peer"] or None,
        dial=parsed["dial"],
    )


def _ask_about_url(parsed: Parsed) -> Callable[[Client], Model]:
    url, *rest = parsed.args
    if rest or any(parsed[flag] for flag in (*_PLACE_FLAGS, "dial")):
        raise UsageError(
            "Give one URL, without -dial, -upstream-datacenter, -peer and -source-peer"
        )
    return lambda client: client.mesh.why_url(
        url=url,
        method=parsed["method"] or None,
        header=parsed["header"],
        gateway=parsed["gateway"] or None,
    )


def explain_url(client: Client, url: str, *, gateway: str = "") -> Report:
    """Returns the report on a GET request for a URL. Raises `ApiError`."""
    return decode_report(client.mesh.why_url(url=url, gateway=gateway or None).raw, Report)


def render(report: Report) -> Iterator[str]:
    """Yields the lines of the report in its readable form."""
    source = f"{report.source} in {report.datacenter}" if report.source else "a client"
    yield f"From {source} to {report.destination}"
    yield from render_paths(report)


def render_paths(report: Report) -> Iterator[str]:
    """Yields the lines about all paths, and the verdict."""
    for path in report.paths:
        yield ""
        if path.role == "absent":
            yield printable(f"{path.target}: not used, because the service runs elsewhere.")
            continue
        yield printable(f"{path.target}{_ROLES.get(path.role, '')}:")
        rows = [["  Hop", "Datacenter", "Verdict", "Reason"]]
        for hop in path.hops:
            verdict = hop.verdict.upper() if hop.cause else hop.verdict
            rows.append([f"  {hop.hop}", hop.datacenter, verdict, hop.reason])
            rows += [["", "", "", f"  {line}"] for line in hop.details]
            if hop.advice and hop != report.problem:
                rows.append(["", "", "", f"what to do: {hop.advice}"])
        yield columnize([[*map(printable, row)] for row in rows])
    yield ""
    if report.assumption:
        yield printable(report.assumption)
    if report.caveat:
        yield "No fault was found in the mesh."
        yield printable(f"  {report.caveat}")
    else:
        yield _VERDICTS[report.verdict][1]
    if report.problem:
        hop = report.problem
        yield printable(f"  {hop.hop} in {hop.datacenter} ({hop.cause}): {hop.reason}")
        yield printable(f"  what to do: {hop.advice}")
