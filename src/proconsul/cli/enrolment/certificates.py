"""`certificates`: everything that expires in all datacenters, soonest first."""

from collections.abc import Iterator
from copy import replace
from datetime import UTC, datetime, timedelta
from itertools import compress

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.cli.reports import decode_report, findings, table
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.diagnostics.inventory.certificates import CertificatesReport, Expiring, RootRotation
from proconsul.diagnostics.inventory.rows import is_absence
from proconsul.domain.diagnosis.held_certificates import KINDS, TOKEN
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.printable import printable


@command(
    string_flag("within", "List only what expires within this time, such as 720h."),
    strings_flag("kind", f"List only this kind: {', '.join(KINDS)}. May be repeated."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    failed=2,
)
def list_all(parsed: Parsed) -> int:
    """Lists the certificates and expiring tokens of all datacenters, soonest first, and shows
    how far a rotation of the mesh's root has come. The exit status is 1 if a listed
    certificate has expired or ends soon, else 2 if the list is incomplete, and else 0.

    $ proconsul certificates
    $ proconsul certificates -within 720h -kind server
    """
    if parsed.args:
        raise UsageError("This command takes no arguments; select rows with -kind and -within")
    kinds = set(parsed["kind"] or KINDS)
    horizon = _horizon(parsed["within"])
    if unknown := kinds.difference(KINDS):
        raise UsageError(f'Unknown kind "{min(unknown)}": use {", ".join(KINDS)}')
    with error_prefix("Error listing the certificates"):
        document = connect(parsed).federation.certificates().raw
        report = decode_report(document, CertificatesReport)
    selected = [row.kind in kinds and row.valid_until <= horizon for row in report.certificates]
    rows = list(compress(report.certificates, selected))
    report = replace(report, certificates=rows)
    document["Certificates"] = list(compress(document["Certificates"], selected))
    out_result(parsed, document, "\n\n".join(_sections(report)))
    if any(
        row.status in {"expired", "not-yet-valid", "ends-soon"} and row.kind != TOKEN
        for row in rows
    ):
        return 1
    return 0 if all(is_absence(gap) for gap in report.gaps) else 2


def _horizon(within: str) -> datetime:
    if not within:
        return datetime.max.replace(tzinfo=UTC)
    try:
        return datetime.now(UTC) + timedelta(seconds=parse_duration_ns(within) / 1e9)
    except ValueError:
        raise UsageError(f'-within: "{within}" is not a duration such as 720h') from None


def _sections(report: CertificatesReport) -> Iterator[str]:
    rows = report.certificates
    if not rows:
        yield "No certificates were found."
    yield from table(
        ["Valid until", "Status", "Kind", "Name", "Where", "ID", "Signed by"], map(_row, rows)
    )
    for kind, remedy in {row.kind: row.problem.advice for row in rows if row.problem}.items():
        yield printable(f"what to do ({kind}): {remedy}")
    if not all(row.done for row in report.rotation):
        head = ["Datacenter", "Active root", "Same as primary", "Leaves of the present CA"]
        yield from table(head, map(_rotation, report.rotation))
    yield from findings(report.gaps)


def _row(row: Expiring) -> list[str]:
    where = ", ".join(row.holders if row.holder_count == 1 else row.datacenters)
    if row.holder_count > 1:
        where = f"{row.holder_count} agents in {where}"
    valid_until = row.valid_until.isoformat().replace("+00:00", "Z")
    return [valid_until, row.status, row.kind, row.name, where, row.id, row.signed_by]


def _rotation(row: RootRotation) -> list[str]:
    follows = {True: "yes", False: "no", None: "unknown"}[row.follows_primary]
    return [row.datacenter, row.active_root, follows, f"{row.renewed} of {row.leaves}"]
