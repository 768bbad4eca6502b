"""`federation relays`: the datacenters through which others may reach each other."""

from __future__ import annotations

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, err, out, out_result
from proconsul.cli.federation.site import FOLLOW_NOTE, PROPERTIES, change_topology, datacenter_names
from proconsul.client.models import RelayTopology
from proconsul.config.goflags import Parsed, bool_flag, strings_flag
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable

_OLD_FLAGS = [
    strings_flag(prefix + name, "See `federation site`.")._replace(is_listed=False)
    for name in PROPERTIES
    for prefix in ("", "no-")
]


@command(
    bool_flag("none", "Removes all relays and spokes, so that every pair needs its direct link."),
    *_OLD_FLAGS,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] [DATACENTER...]",
)
def relays(parsed: Parsed) -> None:
    """Names the relays of the federation, in order. Two datacenters use their direct link while it
    works, and otherwise the first relay that reaches both. Without arguments, it shows the
    setting. A change needs operator = "write". "proconsul federation site" declares spokes.

    $ proconsul federation relays dc1
    $ proconsul federation relays -none
    """
    names = datacenter_names(parsed.args)
    added = {flag: datacenter_names(parsed[flag]) for flag in PROPERTIES}
    removed = {flag: datacenter_names(parsed[f"no-{flag}"]) for flag in PROPERTIES}
    if (parsed["none"] and (names or added["spoke"])) or any(
        {*added[flag]} & {*removed[flag]} for flag in PROPERTIES
    ):
        raise UsageError("These options contradict each other: give only one of them")
    client = connect(parsed)
    with error_prefix("Error reading the relays"):
        found = before = client.federation.relays()
    if is_change := any((names, *added.values(), *removed.values(), parsed["none"])):
        with error_prefix("Error changing the relays"):
            found = change_topology(
                client, names if names or parsed["none"] else None, added, removed
            )
    if before.spokes and set(before.relays).isdisjoint(found.relays):
        spokes = printable(" ".join(before.spokes))
        old = printable(" ".join(before.relays))
        err(
            f"==> Warning: no former relay is left, which cuts {spokes} off unless the firewalls allow the"
            f" new links. To go back, run `proconsul federation relays {old}`, and then"
            f" `proconsul federation site -spoke {spokes}`"
        )
    out_result(parsed, found.raw, _describe(found))
    if is_change:
        out(FOLLOW_NOTE)


def _describe(topology: RelayTopology) -> str:
    lines = [
        f"Relays: {', '.join(topology.relays) or 'none'}",
        f"Spokes: {', '.join(topology.spokes) or 'none'}",
    ]
    if topology.outbound_only:
        lines.append(f"Outbound-only: {', '.join(topology.outbound_only)}")
    if topology.often_offline:
        lines.append(f"Often offline: {', '.join(topology.often_offline)}")
    return "\n".join(map(printable, lines))
