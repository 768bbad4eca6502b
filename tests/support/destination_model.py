"""Generates intentions that name the called site, and decides calls by the documented precedence."""

from itertools import product
from random import Random
from typing import Any, NamedTuple

from tests.support import intention_model as callers

_GROUPS = ("eu", "north")
_READS = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}]}
_FIELDS = {"dc": "DestinationDatacenter", "group": "DestinationGroup"}


class Policy(NamedTuple):
    """Intentions and groups. `intention_model.BRANCHES` are the branches."""

    rules: dict[tuple[str, str, str, str], str]
    """The action for each scope, destination, source datacenter and source name."""
    groups: dict[str, list[str]]
    """The members of each group. They may include `*` and `@branches`."""

    @classmethod
    def random(cls, random: Random, sites: tuple[str, ...]) -> Policy:
        """Few callers and many scopes, so that most rules have rivals."""
        every = product(("db", "*"), ("", "dc1", "shop1", callers.GROUP), ("web", "till", "*"))
        scopes = ["", *(f"dc:{site}" for site in sites), *(f"group:{name}" for name in _GROUPS)]
        rules = {
            (scope, *key): random.choice(
                (
                    "allow",
                    "allow",
                    "deny",
                    callers.READS if key[0] == "db" else "deny",
                )
            )
            for key in random.sample(list(every), random.randint(1, 5))
            for scope in random.sample(scopes, random.randint(1, 4))
        }
        members = [*sites, "*", callers.GROUP]
        return cls(rules, {name: random.sample(members, random.randint(1, 3)) for name in _GROUPS})

    def entries(self) -> list[dict[str, Any]]:
        """Returns the writes of config entries as JSON, in order."""
        groups = [
            {
                "Kind": "datacenter-group",
                "Name": name,
                "Datacenters": [member for member in members if member != callers.GROUP],
                "AllBranches": callers.GROUP in members,
            }
            for name, members in self.groups.items()
        ]
        sources: dict[str, list[Any]] = {}
        for (scope, destination, datacenter, name), action in self.rules.items():
            kind, _, site = scope.partition(":")
            source = {"Name": name, "Datacenter": datacenter} | (
                {_FIELDS[kind]: site} if scope else {}
            )
            effect = _READS if action == callers.READS else {"Action": action}
            sources.setdefault(destination, []).append(source | effect)
        # The servers refuse a denial that an allow outranks, but accept that allow afterwards.
        denials = {
            name: [row for row in rows if row.get("Action") == "deny"]
            for name, rows in sources.items()
        }
        return groups + [
            {"Kind": "service-intentions", "Name": name, "Sources": rows}
            for name, rows in (*denials.items(), *sources.items())
            if rows
        ]

    def allows(
        self, origin: str, service: str, called: str, *, default: bool, path: str = ""
    ) -> bool:
        """Returns True if a call to `db` in `called` passes. Without a path, it is a TCP connection."""
        kind = callers.GROUP if called in callers.BRANCHES else "*"
        groups = [
            f"group:{name}" for name, members in self.groups.items() if {called, kind} & {*members}
        ]
        in_force = {}
        for scopes in ([""], groups, [f"dc:{called}"]):  # Later ones replace earlier ones.
            for action in ("allow", callers.READS, "deny"):
                for (scope, destination, datacenter, name), own in self.rules.items():
                    if scope in scopes and own == action:
                        in_force[destination, datacenter, name] = action
        return callers.allows(in_force, origin, service, default=default, path=path, here=called)
