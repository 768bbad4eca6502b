"""`tls ca status` and `tls ca rotate`, for the managed CA of the agents."""

import time
from collections.abc import Iterator, Sequence

from msgspec import to_builtins

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.reports import decode_report
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, strings_flag
from proconsul.domain.enrolment.agent_ca import NO_SIGNER, Awaited, RotationStatus
from proconsul.util.command_errors import CommandError, error_prefix

POLL_S = 0.5
REPORT_AFTER_S = 6.0
"""Agents usually confirm a phase within this time, and are not worth naming."""
ROWS_MAX = 20

_PHASES = {
    "trust": "Phase 1 of 3: agents learn to trust the new root.",
    "reissue": "Phase 2 of 3: agents get new certificates.",
    "retire": "Phase 3 of 3: agents stop trusting the old root.",
    "stable": "No rotation is in progress.",
}
_RENEWAL = (
    "The servers have started this rotation by themselves, because the old root was due. Each phase waits"
    " up to three hours for absent machines and datacenters."
)
_LEFT_BEHIND = (
    "What was skipped catches up when it returns. To keep it out, use `proconsul machines revoke` or"
    " `proconsul federation remove`."
)


def _read_status(client: Client) -> RotationStatus:
    return decode_report(client.operator.agent_ca().raw, RotationStatus)


def _rows(title: str, rows: Sequence[Awaited]) -> str:
    return "\n".join([title, *(f"  {row.name} {row.reason}" for row in rows)])


def _lines(status: RotationStatus) -> Iterator[str]:
    if status.is_renewal and status.phase != "stable":
        yield _RENEWAL
    yield f"Trusted roots: {', '.join(root[:16] for root in status.roots)}"
    yield f"Agents that have confirmed: {status.confirmed}"
    if status.waiting:
        yield _rows("Waiting for:", status.waiting)
    if status.skipped:
        yield _rows("Skipped:", status.skipped)
        yield _LEFT_BEHIND
    if status.offline:
        yield f"Offline, and will catch up: {', '.join(status.offline)}"


def _show(parsed: Parsed, status: RotationStatus, headline: str) -> None:
    out_result(parsed, to_builtins(status), "\n".join([headline, *_lines(status)]))


@command(JSON_FLAG, *CLIENT_FLAGS)
def show_status(parsed: Parsed) -> int:
    """Shows the roots of the agents' managed CA, the phase of a rotation, and the agents and
    datacenters that have not followed. If there are any, the exit status is 2. It needs
    operator = "read".

    $ proconsul tls ca status
    """
    with error_prefix("Error reading the agents' CA"):
        status = _read_status(connect(parsed))
    _show(parsed, status, _PHASES[status.phase])
    return 2 if status.waiting or status.skipped else 0


@command(
    JSON_FLAG,
    *CLIENT_FLAGS,
    bool_flag("detach", "Start the rotation, and do not wait for its end."),
    strings_flag("skip", "A DATACENTER or DATACENTER/NODE not to wait for. May be repeated."),
    duration_flag("timeout", "How long to follow the rotation.", 600.0),
)
def rotate(parsed: Parsed) -> None:
    """Replaces the agents' managed CA, and the certificate of every agent, in all
    datacenters and without restarts. The servers do the work. If an operator's rotation is in
    progress, the command follows that one. It needs operator = "write".

    $ proconsul tls ca rotate

    It waits three hours for every agent. To go on without a dead agent and a dead datacenter:

    $ proconsul tls ca rotate -skip dc1/web7 -skip dc3
    """
    client = connect(parsed)
    skip = ",".join(parsed["skip"])
    with error_prefix("Error rotating the agents' CA"):
        status = _read_status(client)
        is_new = status.phase == "stable" or status.is_renewal
        if is_new:
            if not client.operator.rotate_agent_ca(replaces=status.roots[-1], skip=skip):
                raise CommandError("the root has just changed; see `proconsul tls ca status`")
            out("The rotation has started. It continues if this command is interrupted.")
        else:
            is_lost = any(row.reason == NO_SIGNER for row in status.waiting)
            if skip or is_lost:
                replaced = status.roots[-1] if is_lost else ""
                client.operator.rotate_agent_ca(replaces=replaced, skip=skip)
            out("Resuming the rotation that is in progress.")
    if parsed["detach"]:
        if wants_json(parsed):
            with error_prefix("The rotation has started, but its status cannot be read"):
                out_result(parsed, to_builtins(_read_status(client)))
        return
    old = status.roots if is_new else status.roots[:-1]
    status = _follow(client, time.monotonic() + parsed["timeout"])
    if status.roots[0] in old:
        raise CommandError("The rotation was lost by a promotion or a restore. Run it again.")
    _show(
        parsed,
        status,
        "The rotation is complete. The old root and its intermediates are no longer trusted.",
    )


def _follow(client: Client, deadline: float) -> RotationStatus:
    """Prints the progress until the rotation ends, also through elections. Returns the last status."""
    phase = ""
    reported = ""
    quiet_until = 0.0
    while True:
        try:
            status = _read_status(client)
        except ApiError as error:
            if error.status == 403:
                raise
            report = f"Waiting for an answer: {error}"
        else:
            if status.phase == "stable":
                return status
            if status.phase != phase:
                phase = status.phase
                quiet_until = time.monotonic() + REPORT_AFTER_S
                out(_PHASES[phase])
            rows = status.waiting
            title = (
                f"Waiting for {len(rows)}. Start them, or run this command again with -skip NAME:"
            )
            report = _rows(title, rows[:ROWS_MAX]) if rows else ""
        now = time.monotonic()
        if now >= deadline:
            raise CommandError(
                f"The rotation is not complete, and continues without this command.\n{report}".strip()
            )
        if report not in ("", reported) and now >= quiet_until:
            reported = report
            quiet_until = now + REPORT_AFTER_S
            out(report)
        time.sleep(POLL_S)
