"""`federation relays`: the datacenters through which others may reach each other."""

from __future__ import annotations

import json
from collections.abc import Iterable

from proconsul.cli.command import CLIENT_FLAGS, command, connect, err, out
from proconsul.config.goflags import Parsed, bool_flag, strings_flag
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable


@command(
    strings_flag(
        "spoke", "Declares a datacenter a spoke, which dials only relays. May be repeated."
    ),
    strings_flag("no-spoke", "Lets a spoke dial all datacenters again. May be repeated."),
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
    $ proconsul federation relays -none
    """
    names = _names(parsed.args)
    added = _names(parsed["spoke"])
    removed = _names(parsed["no-spoke"])
    if (parsed["none"] and (names or added)) or {*added} & {*removed}:
        raise UsageError("These options contradict each other: give only one of them")
    if any(name.startswith("-") for name in names):
        raise UsageError("Give the options before the datacenters")
    client = connect(parsed)
    with error_prefix("Error reading the relays"):
        found = before = client.federation.relays()
    if is_change := bool(names or added or removed or parsed["none"]):
        with error_prefix("Error changing the relays"):
            found = client.federation.set_relays(
                relays=names if names or parsed["none"] else None,
                add_spokes=added,
                remove_spokes=removed,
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
    if is_change:
        out("The gateways follow within seconds. `proconsul federation status` shows their routes.")


def _names(values: Iterable[str]) -> list[str]:
    return [name.lower() for value in values for name in value.split(",")]
