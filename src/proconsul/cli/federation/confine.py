"""`federation confine`: makes a full member a branch, and lists the secrets that it has seen."""

import time
from collections.abc import Iterator
from functools import partial

from proconsul.cli import arrival
from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.cli.reports import decode_report, numbered, only_argument
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.domain.federation.confinement import Confinement
from proconsul.util.command_errors import error_prefix
from proconsul.util.listing import some_names
from proconsul.util.printable import printable


@command(
    bool_flag("dry-run", "Print the report, and change nothing."),
    bool_flag(
        "keep-connections", "Close no open connections, because the datacenter is not stolen."
    ),
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] DATACENTER",
)
def confine(parsed: Parsed) -> int:
    """Makes a datacenter a branch, which can harm only itself. Only a removal and a new
    invitation undo that. The report lists the secrets that the datacenter has seen, and how to
    replace each. It needs operator = "write" and acl = "write", and may be repeated.

    $ proconsul federation confine -dry-run shop7
    $ proconsul federation confine shop7

    The datacenter need not respond, but calls to and from it fail until its servers have the
    change. The tokens of its machines stop working in other datacenters, and it moves to its
    own root for the mesh within a minute. Its local connections that an earlier revocation or
    withdrawal would have closed are closed once. The command also starts a rotation of the
    agents' CA, which voids open invitations.
    """
    target = only_argument(parsed, "datacenter")
    federation = connect(parsed).federation
    arrival.refuse_with_dry_run(parsed)
    method = federation.plan_confinement if parsed["dry-run"] else federation.confine
    send = partial(method, target, keep_connections=parsed["keep-connections"])
    began = time.monotonic()
    with error_prefix(f"Error confining {target}"):
        document = send().raw
    report = decode_report(document, Confinement)
    sections = _sections(
        target, report, is_done=not parsed["dry-run"], cuts=not parsed["keep-connections"]
    )
    text = "\n\n".join(sections)
    if parsed["dry-run"]:
        out_result(parsed, document, text)
        return 0
    return arrival.conclude_repeatable(parsed, document, text, lambda: send().raw, began=began)


def _sections(target: str, report: Confinement, *, is_done: bool, cuts: bool) -> Iterator[str]:
    head = f"{target} is a branch." if is_done else f"This would make {target} a branch."
    yield (
        f"{head}\n"
        f"  Relays:              {printable(', '.join(report.relays))}\n"
        f"  Tokens of machines:  {report.tokens} stop working in other datacenters\n"
        "Its services pass only intentions that name it:\n"
        f"  proconsul intention create dc:{target}/SERVICE DESTINATION\n"
        "Calls fail over to it only for the names that you grant to it:\n"
        f"  proconsul machines grant -branch {target} SERVICE\n"
        "Global tokens have other secrets there, so its programs and people need those:\n"
        f"  proconsul acl token read -self -branch {target}\n"
        "For a management token of its own, run this as root on one of its servers:\n"
        "  proconsul acl recover"
    )
    for warning in report.warnings:
        yield f"Warning: {printable(warning)}"
    if report.exposures and not is_done:
        yield f"New calls from and to {target} can fail until it has received the change."
    if cuts and report.exposures:
        yield (
            "Envoy cannot tell its open connections from others, so a confinement closes ALL CONNECTIONS\n"
            "THROUGH MESH GATEWAYS once. If it is not stolen, -keep-connections avoids that."
        )
    if not is_done and (names := printable(some_names(report.unconfirmed))):
        yield f"No response from {names}. They would treat {target} as before until they can be reached."
    if report.exposures:
        title = f"{target} has seen these secrets. Replace them in this order:"
        yield "\n".join([title, *numbered(report.exposures)])
    else:
        yield f"{target} was invited as a branch, and has seen no secret that works elsewhere."
    if not is_done:
        yield "Nothing was changed."
