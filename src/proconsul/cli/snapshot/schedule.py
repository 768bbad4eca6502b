"""`snapshot status` and `snapshot list`: the state of scheduled snapshots, and their files."""

from msgspec import to_builtins

from proconsul.cli.command import (
    API_FLAGS,
    JSON_FLAG,
    columnize,
    command,
    connect,
    err,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.reports import decode_report
from proconsul.cli.snapshot.sources import STORE_FLAGS, store_options
from proconsul.config.goflags import Parsed
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.findings import Component
from proconsul.server.scheduled_snapshots.locations import locate
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goduration import format_duration
lazy from proconsul.diagnostics.overview.server_rows import Overview
lazy from proconsul.server.scheduled_snapshots.stores import StoreError
lazy from proconsul.server.scheduled_snapshots.worker import open_store


@command(JSON_FLAG, *(flag for flag in API_FLAGS if flag.name != "stale"))
def status(parsed: Parsed) -> int:
    """Shows the schedule of a datacenter's snapshots, and where the last good one is.
    Exits with 1 if there is none, if it is overdue, or if the last attempt failed.
    It warns if snapshots leave the machine unencrypted.
    With ACLs it needs operator:read.

    $ proconsul snapshot status
    """
    if parsed.args:
        raise UsageError(f"Too many arguments (expected 0, got {len(parsed.args)})")
    with error_prefix("Error querying the servers"):
        overview = decode_report(connect(parsed).federation.servers().raw, Overview)
    advice = [(item.cause, f"{item.reason.rstrip('.')}. {item.advice}") for item in overview.advice]
    if overview.view != "live":
        raise CommandError("\n".join(text for _, text in advice))
    if not (report := overview.snapshots):
        raise CommandError(
            f"No server of {overview.datacenter} reports scheduled snapshots. Add snapshot_agent to "
            "their configuration, and reload them (docs/how-to/snapshots.md)"
        )
    rows = [
        ("Location", report.location),
        ("Interval", format_duration(report.interval_seconds)),
        ("Retain", str(report.retain or "all")),
        ("Encrypted to", ", ".join(report.encrypt_to) or "no key"),
        ("Last good", last.location if (last := report.last) else "none"),
    ]
    if last:
        age = format_duration(report.age_seconds or 0)
        rows.append(("Taken", f"{last.time} by {last.node}"))
        rows.append(("Up to date", f"{age} ago"))
    out_result(parsed, to_builtins(report), columnize(rows))
    causes = ((cause_named(code), text) for code, text in advice)
    problems = [(cause, text) for cause, text in causes if cause.component is Component.SNAPSHOTS]
    for cause, text in problems:
        err(f"Warning: {text}" if cause.is_tolerated else text)
    return int(not last or not all(cause.is_tolerated for cause, _ in problems))


@command(JSON_FLAG, *STORE_FLAGS, usage="[options] [DIRECTORY | s3://BUCKET/PREFIX]")
def list_all(parsed: Parsed) -> None:
    """Lists scheduled snapshots, the newest last. No agent is needed. On a server, the
    location and the keys for S3 come from the configuration:

    $ proconsul snapshot list

    Elsewhere, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and name the location:

    $ proconsul snapshot list -aws-s3-region eu-west-1 s3://backups/consul-snapshot
    """
    if len(parsed.args) > 1:
        raise UsageError(f"Too many arguments (expected at most 1, got {len(parsed.args)})")
    schedule = locate("".join(parsed.args), store_options(parsed))
    try:
        sizes = open_store(schedule).sizes()
    except StoreError as error:  # the remedies of a directory are meant for a server
        problem = error if schedule.s3 else error.finding.reason
        raise CommandError(f"Error listing snapshots: {problem}") from None
    rows = [
        {
            "Time": f"{name.taken:%Y-%m-%dT%H:%M:%SZ}",
            "Datacenter": name.datacenter,
            "Series": name.series,
            "Index": name.raft_index,
            "Bytes": size,
            "Location": f"{schedule.location}/{name.file}",
        }
        for name, size in sorted(sizes.items())
    ]
    if wants_json(parsed):
        out_result(parsed, rows)
    elif rows:
        out(columnize([list(rows[0]), *([str(cell) for cell in row.values()] for row in rows)]))
    elif schedule.s3:
        err(f"No snapshots in {schedule.location}. The servers' default prefix is consul-snapshot.")
    else:
        err(f"No snapshots in {schedule.location}. A server writes them only while it leads.")
    if 0 < (plain := sum(not name.is_encrypted for name in sizes)) < len(sizes):
        err(f"The files without .age ({plain} of {len(sizes)}) are not encrypted.")
    clusters = {(name.datacenter, name.series) for name in sizes}
    if len(clusters) > len(dict(clusters)):
        err("A datacenter has several series. A rebuilt cluster starts a new one, at first empty.")
