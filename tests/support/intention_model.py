"""Generates intentions that name datacenters, and decides calls as docs/how-to/branches.md describes."""

from itertools import product
from random import Random
from typing import Any

from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions.entries import intentions_of
from proconsul.domain.mesh.intentions.types import Intention, rank

BRANCHES = ("shop1", "shop12")
DATACENTERS = ("dc1", "dc2", "dc22", *BRANCHES)
SERVICES = ("web", "till", "other")
GROUP = "@branches"
READS = "reads"
"""The action of a source that may request only `/public`."""
type Rules = dict[tuple[str, str, str], str]
"""The action for each destination, source datacenter and source name."""


def random_rules(random: Random) -> Rules:
    keys = product(("db", "*"), ("", "dc1", "dc2", "shop1", GROUP), ("web", "till", "*"))
    return {
        key: random.choice(("allow", "allow", "deny", READS if key[0] == "db" else "deny"))
        for key in random.sample(list(keys), random.randint(1, 10))
    }


def entries_of(rules: Rules) -> list[Any]:
    by_destination: dict[str, list[Any]] = {}
    reads = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}]}
    for (destination, datacenter, name), action in rules.items():
        effect = reads if action == READS else {"Action": action}
        by_destination.setdefault(destination, []).append(
            {"Name": name, "Datacenter": datacenter, **effect}
        )
    return [
        from_map({"Kind": "service-intentions", "Name": name, "Sources": sources}).normalize()
        for name, sources in by_destination.items()
    ]


def ranked(entries: list[Any]) -> list[Intention]:
    return sorted((row for entry in entries for row in intentions_of(entry)), key=rank)


def allows(
    rules: Rules, datacenter: str, service: str, *, default: bool, path: str = "", here: str = "dc1"
) -> bool:
    """Returns True if a call to `db` passes. Without a path, it is a TCP connection."""
    is_confined = datacenter in BRANCHES and datacenter != here
    default = default and not is_confined
    places = (datacenter, GROUP, "") if datacenter in BRANCHES else (datacenter, "")
    for destination in ("db", "*"):
        order = [(place, name) for name in (service, "*") for place in places]
        if rules.get((destination, datacenter, "*")) == "deny":
            order.insert(1, (datacenter, "*"))
        for place, name in order:
            action = rules.get((destination, place, name))
            if action == "deny":
                return False
            if action and (place or not is_confined):
                return action == "allow" or (bool(path) and (path == "/public" or default))
    return default
