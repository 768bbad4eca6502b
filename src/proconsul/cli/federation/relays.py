"""`federation relays`: the datacenters through which others may reach each other."""

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, err, out, out_result
from proconsul.cli.federation.site import FOLLOW_NOTE, datacenter_names
from proconsul.client.models import RelayTopology
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable


@command(
    bool_flag("none", "Removes all relays and spokes, so that every pair needs its direct link."),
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

    A detour around a direct link has one relay, and a route from or to a spoke has at most two.
    After a repair, new connections take the direct link within seconds, and open ones stay
    where they are. A datacenter of Consul gets no detour, and cannot be a spoke.
    """
    names = datacenter_names(parsed.args)
    if parsed["none"] and names:
        raise UsageError("These options contradict each other: give only one of them")
    client = connect(parsed)
    with error_prefix("Error reading the relays"):
        found = before = client.federation.relays()
    if is_change := bool(names or parsed["none"]):
        with error_prefix("Error changing the relays"):
            found = client.federation.set_relays(relays=names)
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
