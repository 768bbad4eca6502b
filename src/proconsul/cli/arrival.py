"""Reports which datacenters have the change that a command has made, and implements the flag `-wait`.

Our own commands always print the report, and wait up to `DEFAULT_WAIT_S` for it. Commands that Consul has
keep their standard output, exit status and speed, so they request it only with the flag.
"""

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from http import HTTPStatus
from typing import Any

from proconsul.cli.command import err, out, out_result, wants_json
from proconsul.config.goflags import Flag, Parsed
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.listing import some_names
from proconsul.util.printable import printable
lazy from proconsul.client import ApiError, Client
lazy from proconsul.domain.errors import AclNotFoundError
lazy from proconsul.util.goduration import parse_duration

ENTRIES = "config-entries"
INTENTIONS = "intentions"
POLICIES = "acl-policies"
ROLES = "acl-roles"
TOKENS = "acl-tokens"
MEMBERSHIP = "membership"
REMOVED_PEOPLE = "removed-people"

NOT_ARRIVED = 2
"""The exit status if the change was made, but not all datacenters are known to have it."""
DEFAULT_WAIT_S = 3.0
RESPONSE_S = 5.0
"""How long a response may take beyond the wait that was requested."""
POLL_S = 1.0
NAMES_MAX = 3
REASON_CHARS_MAX = 100
_OTHER_HISTORY = "the primary was changed, recovered or restored. Check that it has the change."

type Report = dict[str, Any]
"""The JSON of an `ArrivalReport`. If there is none, it has only an `Error`."""


def _parse_wait(text: str) -> float:
    if (wait_s := parse_duration(text)) < 0:
        raise ValueError("it must not be negative")
    return wait_s


WAIT_FLAG = Flag(
    "wait",
    "Wait this long at most until the servers of all datacenters have the change. If some do not"
    " confirm it, the exit status is 2, and the change stays.",
    _parse_wait,
    0.0,
    value_name="duration",
)


def is_demanded(parsed: Parsed) -> bool:
    """Returns True if the command has `-wait`."""
    return "wait" in parsed.given


def refuse_with_dry_run(parsed: Parsed) -> None:
    """Raises `UsageError` for both `-wait` and `-dry-run`."""
    if is_demanded(parsed) and parsed["dry-run"]:
        raise UsageError("A dry run changes nothing: leave -wait out")


def await_on_request(parsed: Parsed, client: Client, kind: str | None) -> int:
    """Implements `-wait` for a command that Consul has. Returns its exit status: 0 or `NOT_ARRIVED`.

    `kind` is the kind of data that was written, or None if other datacenters do not copy it.
    """
    if not is_demanded(parsed):
        return 0
    if kind is None:
        err("Nothing to wait for: this command has changed nothing that other datacenters copy.")
        return 0
    report = _query(parsed, client, kind)
    if line := describe(report):
        err(line)
    return _exit_status(parsed, report)


def conclude(
    parsed: Parsed, client: Client, kind: str | None, document: dict[str, Any], text: str = ""
) -> int:
    """Prints the result of one of our own commands, and where its change is. Returns the exit status."""
    if kind is None:
        out_result(parsed, document, text)
        return await_on_request(parsed, client, None)
    if text and not wants_json(parsed):
        out(text)
    report = _query(parsed, client, kind)
    out_result(parsed, document | {"Arrival": report}, describe(report))
    return _exit_status(parsed, report)


def conclude_repeatable(
    parsed: Parsed,
    document: dict[str, Any],
    text: str,
    repeat: Callable[[], dict[str, Any]],
    *,
    began: float,
) -> int:
    """Ends a command whose write returns an `Arrival` itself, and returns the exit status.

    `repeat` sends the idempotent write again, until all sites have confirmed or the wait is over. `document`
    is the first response, and is updated in place with the last confirmations. The wait counts from `began`,
    the value of `time.monotonic()` before the first write, because that write has waited, too.
    """
    if not wants_json(parsed):
        out(text)
    deadline = began + parsed.given.get("wait", DEFAULT_WAIT_S)
    latest = document
    while _is_awaited(parsed, report := latest["Arrival"]) and time.monotonic() < deadline:
        time.sleep(min(POLL_S, max(deadline - time.monotonic(), 0)))
        with suppress(ApiError):  # The first write has succeeded.
            latest = repeat()
    document.update(
        {key: latest[key] for key in ("Confirmed", "Unconfirmed", "Offline") if key in latest},
        Arrival=report,
    )
    line = describe(report)
    out_result(parsed, document, line and f"\n{line}")
    return _exit_status(parsed, report)


def _exit_status(parsed: Parsed, report: Report) -> int:
    """Returns `NOT_ARRIVED`, and says why, if `-wait` is given and a site has not confirmed. Else 0."""
    if not is_demanded(parsed) or not (report.get("Error") or report["Pending"]):
        return 0
    if report.get("Error"):
        err("Error: The change was made, but it is unknown whether all sites have it.")
    else:
        err("Error: The change was made and stays in force, but not all sites have confirmed it.")
    return NOT_ARRIVED


def describe(report: Report) -> str:
    """Returns the line for people. It is empty if there is no other datacenter."""
    if error := report.get("Error"):
        return printable(f"It is unknown which sites have the change: {error}")
    pending = report["Pending"]
    total = report.get("Sites", 0)
    if total <= 1 and not pending:
        return ""
    sentences = [f"Arrived in {total - len(pending)} of {total} sites."] if total else []
    for label, is_unknown in (("Not yet", False), ("Unknown", True)):
        if sites := [site for site in pending if site.get("Unknown", False) == is_unknown]:
            sentences.append(f"{label}: {_listed(sites)}.")
    if not all(site["Datacenter"] for site in pending):
        sentences.append('Their names need a global token with operator = "read".')
    return printable(" ".join(sentences))


def _listed(sites: Iterable[dict[str, Any]]) -> str:
    names = []
    for site in sites:
        reason = site.get("Reason", "")
        if len(reason) > REASON_CHARS_MAX:
            reason = f"{reason[:REASON_CHARS_MAX]}..."
        names.append(f"{site['Datacenter']} ({reason})" if reason else site["Datacenter"])
    return some_names(names, NAMES_MAX) if all(names) else str(len(names))


def _is_awaited(parsed: Parsed, report: Report) -> bool:
    """Only `-wait` waits for a site that is away, and nothing waits for one that cannot confirm."""
    sites = (site for site in report["Pending"] if not site.get("Final"))
    return any(is_demanded(parsed) or not site.get("Stalled") for site in sites)


def _query(parsed: Parsed, client: Client, kind: str) -> Report:
    """Asks the primary, also across a change of its leader. It raises nothing, since the write has succeeded.

    The first request does not wait. Its `History` is the baseline by which a later response reveals a
    promotion, a recovery or a restore, any of which may have lost the write.
    """
    is_strict = is_demanded(parsed)
    deadline = time.monotonic() + parsed.given.get("wait", DEFAULT_WAIT_S)
    report: Report | None = None
    while True:
        is_first = report is None
        wait_s = 0 if is_first else max(deadline - time.monotonic(), 0)
        try:
            latest = _request_report(client, kind, wait_s, awaits_all=is_strict)
        except ApiError as error:
            if isinstance(error, AclNotFoundError) and client.settings.token != ANONYMOUS_SECRET:
                client = client.using(token=ANONYMOUS_SECRET)  # The command has logged out.
                continue
            is_lasting = error.status == HTTPStatus.NOT_IMPLEMENTED or 400 <= error.status < 500
            if is_lasting or time.monotonic() >= deadline:
                return report or _without_report(client, error, is_strict=is_strict)
        else:
            if report and report["History"] != latest["History"]:
                return {"Error": _OTHER_HISTORY}
            report = latest
            if not _is_awaited(parsed, report) or time.monotonic() >= deadline:
                return report
            if is_first:
                continue
        time.sleep(min(POLL_S, max(deadline - time.monotonic(), 0)))


def _request_report(client: Client, kind: str, wait_s: float, *, awaits_all: bool) -> Report:
    federation = client.using(datacenter="", timeout_s=wait_s + RESPONSE_S).federation
    return federation.arrival(kind=kind, wait=f"{wait_s:.3f}s", all=awaits_all).raw


def _without_report(client: Client, error: ApiError, *, is_strict: bool) -> Report:
    """Consul cannot report, which matters only if there are other datacenters."""
    if error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED):
        return {"Error": error.body.strip() or str(error)}
    with suppress(CommandError):
        if not is_strict and len(client.catalog.datacenters()) == 1:
            return {"Sites": 1, "Pending": []}
    return {"Error": "the agent or a server runs Consul."}
