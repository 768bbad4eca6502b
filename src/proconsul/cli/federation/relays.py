"""`federation relays`: the datacenters through which others may reach each other."""

from __future__ import annotations

import json
from collections.abc import Iterable

from proconsul.cli.command import CLIENT_FLAGS, command, connect, err, out
from proconsul.config.goflags import Parsed, bool_flag, strings_flag
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable

_DECLARATIONS = "spoke", "outbound-only", "often-offline"


@command(
    strings_flag(
        "spoke", "Declares a datacenter a spoke, which dials only relays. May be repeated."
    ),
    strings_flag("no-spoke", "Lets a spoke dial all datacenters again. May be repeated."),
    strings_flag("outbound-only", "Declares a spoke that needs no inbound port. May be repeated."),
    strings_flag("no-outbound-only", "Lets the relays dial a spoke again. May be repeated."),
    strings_flag("often-offline", "Declares a datacenter's absence no fault. May be repeated."),
    strings_flag("no-often-offline", "Expects a datacenter to be online again. May be repeated."),
    bool_flag("none", "Removes all relays and spokes, so that every pair needs its direct link."),
    bool_flag("json", "Print the result as JSON."),
    *CLIENT_FLAGS,
    usage="[options] [DATACENTER...]",
)
def relays(parsed: Parsed) -> None:
    """Names the relays of the federation, in order. Two datacenters use their direct link while it
    works, and otherwise the first relay that reaches both. Without arguments, it shows the
    setting. A change needs operator = "write".

    $ proconsul federation relays dc1
    $ proconsul federation relays -spoke dc2 dc1
    $ proconsul federation relays -outbound-only dc2 -often-offline dc2
    $ proconsul federation relays -none
    """
    names = _names(parsed.args)
    added = {flag: _names(parsed[flag]) for flag in _DECLARATIONS}
    removed = {flag: _names(parsed[f"no-{flag}"]) for flag in _DECLARATIONS}
    if (parsed["none"] and (names or added["spoke"])) or any(
        {*added[flag]} & {*removed[flag]} for flag in _DECLARATIONS
    ):
        raise UsageError("These options contradict each other: give only one of them")
    if any(name.startswith("-") for name in names):
        raise UsageError("Give the options before the datacenters")
    client = connect(parsed)
    with error_prefix("Error reading the relays"):
        found = before = client.federation.relays()
    if is_change := any((names, *added.values(), *removed.values(), parsed["none"])):
        with error_prefix("Error changing the relays"):
            found = client.federation.set_relays(
                relays=names if names or parsed["none"] else None,
                add_spokes=added["spoke"],
                remove_spokes=removed["spoke"],
                add_outbound_only=added["outbound-only"] or None,
                remove_outbound_only=removed["outbound-only"] or None,
                add_often_offline=added["often-offline"] or None,
                remove_often_offline=removed["often-offline"] or None,
            )
    if before.spokes and set(before.relays).isdisjoint(found.relays):
        spokes = printable(",".join(before.spokes))
        old = printable(" ".join(before.relays))
        err(
            f"==> Warning: no former relay is left, which cuts {spokes} off unless the firewalls allow the"
            f" new links. To go back, run `proconsul federation relays -spoke {spokes} {old}`"
        )
    if parsed["json"]:
        out(json.dumps(found.raw, indent=4))
        return
    out(f"Relays: {printable(', '.join(found.relays)) or 'none'}")
    out(f"Spokes: {printable(', '.join(found.spokes)) or 'none'}")
    if found.outbound_only:
        out(f"Outbound-only: {printable(', '.join(found.outbound_only))}")
    if found.often_offline:
        out(f"Often offline: {printable(', '.join(found.often_offline))}")
    if is_change:
        out("The gateways follow within seconds. `proconsul federation status` shows their routes.")


def _names(values: Iterable[str]) -> list[str]:
    return [name.lower() for value in values for name in value.split(",")]
