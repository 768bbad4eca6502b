"""`federation remove`: forgets a datacenter everywhere, and revokes its access."""

import time
from collections.abc import Iterator
from functools import partial
from textwrap import fill

from msgspec.structs import astuple

from proconsul.cli import arrival
from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.cli.reports import decode_report, findings, numbered, only_argument, table
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.diagnostics.inventory.references import RemovalReport
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.listing import some_names
from proconsul.util.printable import printable


@command(
    bool_flag("dry-run", "Print the report, and change nothing."),
    bool_flag("undo", "Admit the name again. With a managed CA, use `federation invite` instead."),
    bool_flag(
        "force", "Go on even if the name is unknown, or is the last relay of an outbound-only site."
    ),
    bool_flag(
        "keep-connections", "Close no open connections, because the datacenter is not stolen."
    ),
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] DATACENTER",
)
def remove(parsed: Parsed) -> int:
    """Makes all other datacenters forget one, whether it is dead or still running. Its
    certificates and services are refused, and its invitations and the tokens of its enrolled
    machines are revoked. The report lists the settings that still name it, and the secrets
    that it still knows. It needs operator = "write" and acl = "write", and may be repeated.

    $ proconsul federation remove -dry-run dc3
    $ proconsul federation remove dc3

    Tokens that you made by hand stay. So do resolvers, queries, intentions and policies that
    name it. The report does not search configuration files. If the servers do not federate
    through gateways, all connections of the mesh are closed.

    The removal outlasts restarts, restores and promotions. A server accepts the datacenter
    until it reaches one that knows of the removal. The command refuses while a remaining
    datacenter has servers of Consul. After -undo, the old agents are accepted again, so stop
    them or rotate the CAs first.
    """
    target = only_argument(parsed, "datacenter")
    if parsed["undo"] and parsed["dry-run"]:
        raise UsageError("-undo has no dry run: give only one of them")
    if parsed["undo"] and parsed["force"]:
        raise UsageError("-undo cannot be forced: give only one of them")
    if parsed["undo"] and parsed["keep-connections"]:
        raise UsageError("-undo closes no connections: leave -keep-connections out")
    arrival.refuse_with_dry_run(parsed)
    federation = connect(parsed).federation
    if parsed["undo"]:
        send = partial(federation.undo_removal, target)
    else:
        method = federation.plan_removal if parsed["dry-run"] else federation.remove
        send = partial(
            method, target, force=parsed["force"], keep_connections=parsed["keep-connections"]
        )
    began = time.monotonic()
    with error_prefix(f"Error {'admitting' if parsed['undo'] else 'removing'} {target}"):
        document = send().raw
    if parsed["undo"]:
        text = f"{target} may join the federation again."
    else:
        report = decode_report(document, RemovalReport)
        text = "\n\n".join(_sections(target, report, is_done=not parsed["dry-run"]))
    if parsed["dry-run"]:
        out_result(parsed, document, text)
        return 0
    return arrival.conclude_repeatable(parsed, document, text, lambda: send().raw, began=began)


def _sections(target: str, report: RemovalReport, *, is_done: bool) -> Iterator[str]:
    yield (
        f"{'Removed' if is_done else 'This would remove'} {target} from the federation.\n"
        f"  Servers:             {printable(', '.join(report.servers)) or 'none'}\n"
        f"  Gateways:            {report.gateways}\n"
        f"  Tokens of machines:  {len(report.tokens)}\n"
        f"  Open invitations:    {report.invitations}"
    )
    if report.connections:
        yield fill(printable(report.connections), 100, break_on_hyphens=False)
    if spokes := printable(", ".join(report.cut_off)):
        yield (
            f"CUTS OFF {spokes}: {target} is their last relay, so they need direct links.\n"
            "Open those, or name another relay with `proconsul federation relays`."
        )
    if not is_done and (names := printable(some_names(report.unconfirmed))):
        yield f"No response from {names}. They would follow when they can be reached."
    cells = ([cell or "(all)" for cell in astuple(row)] for row in report.references)
    for rows in table(["Kind", "Name", "Field", "Datacenter"], cells):
        yield f"These still refer to {target}. Change or delete them:\n{rows}"
    if report.gaps:
        yield "\n".join(["The search for references is incomplete:", *findings(report.gaps)])
    elif not report.references:
        yield f"No reference to {target} was found."
    title = f"Erase the machines of {target}. If you cannot trust that, they keep:"
    yield "\n".join([title, *numbered(report.exposures)])
    if not is_done:
        yield "Nothing was changed."
