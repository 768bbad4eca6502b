"""`federation site`: the trust, the route and the availability of each datacenter."""

from collections.abc import Iterable, Mapping, Sequence

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out, out_result
from proconsul.cli.reports import table
from proconsul.client import Client
from proconsul.client.models import RelayTopology
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.listing import some_names

PROPERTIES = "spoke", "outbound-only", "often-offline"
FOLLOW_NOTE = (
    "The gateways follow within seconds. `proconsul federation status` shows their routes."
)
_HEAD = ["Datacenter", "Trust", "Route", "Availability"]


@command(
    bool_flag("spoke", "They dial only the relays. -spoke=false lets them dial all datacenters."),
    bool_flag(
        "outbound-only",
        "They are spokes that need no inbound port. -outbound-only=false lets the relays dial them.",
    ),
    bool_flag("often-offline", "Their absence is no fault. -often-offline=false makes it one."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] [DATACENTER...]",
)
def site(parsed: Parsed) -> None:
    """Shows the trust, the route and the availability of the named datacenters, or of all.
    Options change the route and the availability, and need operator = "write". Only
    "proconsul federation confine" changes the trust.

    $ proconsul federation site
    $ proconsul federation site -outbound-only -often-offline shop7 shop8
    $ proconsul federation site -often-offline=false shop7

    Upgrade a branch before you change it, because the primary does not know its version. After
    -outbound-only=false, the site remains a spoke. A restore does not undo these changes.

    If an often-offline site does not respond, "tls ca rotate" skips it after 20 s, and "keyring
    -rotate" after 5 s. Neither shuts a lost site out. Promotions, removals and confinements do
    not wait for it, and server_rejoin_age_max does not apply to its servers. If its public
    address may change while it is away, it must also be outbound-only, or have a DNS name as
    its -wan-address.
    """
    names = datacenter_names(parsed.args)
    wanted = {flag: parsed[flag] for flag in PROPERTIES if flag in parsed.given}
    if wanted and not names:
        raise UsageError("Name the datacenters to change")
    if wanted.get("outbound-only") and wanted.get("spoke") is False:
        raise UsageError("These options contradict each other: an outbound-only site is a spoke")
    client = connect(parsed)
    if wanted:
        added = {flag: names for flag, value in wanted.items() if value}
        removed = {flag: names for flag, value in wanted.items() if not value}
        with error_prefix(f"Error changing {some_names(names)}"):
            topology = _change_sites(client, added, removed)
    else:
        with error_prefix("Error reading the sites"):
            topology = client.federation.relays()
            known = {*client.catalog.datacenters(), *topology.spokes, *topology.often_offline}
        if unknown := [name for name in names if name not in known]:
            raise CommandError(
                f"There is no datacenter {unknown[0]!r}: choose from {some_names(sorted(known))}"
            )
        names = names or sorted(known)
    rows = [[name, *_properties(name, topology)] for name in names]
    document = [dict(zip(_HEAD, row, strict=True)) for row in rows]
    out_result(parsed, document, "".join(table(_HEAD, rows)))
    if wanted.keys() - {"often-offline"}:
        out(FOLLOW_NOTE)


def _change_sites(
    client: Client, added: Mapping[str, Sequence[str]], removed: Mapping[str, Sequence[str]]
) -> RelayTopology:
    """Makes one change in the primary, and returns the result. Raises `ApiError`.

    `added` and `removed` have datacenters by the names in `PROPERTIES`.
    """
    return client.federation.set_relays(
        add_spokes=added.get("spoke", ()),
        remove_spokes=removed.get("spoke", ()),
        add_outbound_only=added.get("outbound-only") or None,
        remove_outbound_only=removed.get("outbound-only") or None,
        add_often_offline=added.get("often-offline") or None,
        remove_often_offline=removed.get("often-offline") or None,
    )


def datacenter_names(values: Iterable[str]) -> list[str]:
    """Returns the names in lower case. Each value may have several, with commas between them."""
    return [name.lower() for value in values for name in value.split(",")]


def _properties(name: str, topology: RelayTopology) -> tuple[str, str, str]:
    routes = {
        "relay": topology.relays,
        "outbound-only": topology.outbound_only,
        "spoke": topology.spokes,
    }
    route = next((route for route, names in routes.items() if name in names), "direct")
    trust = "branch" if name in topology.branches else "full"
    return trust, route, "often-offline" if name in topology.often_offline else "always-online"
