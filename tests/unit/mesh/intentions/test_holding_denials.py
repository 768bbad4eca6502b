"""The leader refuses a denial with a site that would not hold, and prints a command that works."""

import shlex
from itertools import batched, product
from random import Random
from typing import Any

import pytest

from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.call.access import CalledSide, Caller, Enforcer, Policy, decide
from proconsul.domain.mesh.called_sites import sides_of
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction, TransactionChange
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.intention_names import with_sites_of_names
from proconsul.rpc import methods
from tests.support.intention_model import BRANCHES
from tests.unit.mesh.intentions.test_called_sites import group, primary
from tests.unit.mesh.intentions.test_intention_entries import Server, entry

type Sides = tuple[str, str]
type Call = tuple[str, str, str, str]

GROUPS = {"eu": ("dc2", "shop1"), "us": ("dc1", "dc2")}
SITES = ("dc1", "dc2", *BRANCHES)
CALLS = list(product(SITES, ("web", "other"), SITES, ("db", "other")))
SOURCES = list(map("".join, product(("", "dc:dc1/", "dc:shop1/", "branches:"), ("web", "*"))))
DESTINATIONS = list(
    map("".join, product(("", "dc:dc2/", "dc:shop1/", "group:eu/", "group:us/"), ("db", "*")))
)


def rule(source: str, destination: str, action: str = "allow") -> ixn.Intention:
    return with_sites_of_names(
        ixn.Intention(source_name=source, destination_name=destination, action=action)
    )


def put(server: Server, *fields: str, op: str = ixn.UPSERT) -> None:
    server.handle(methods.INTENTION_APPLY, ixn.IntentionRequest(op=op, intention=rule(*fields)))


def needed(error: Exception) -> list[Sides]:
    words = shlex.split(str(error).split("`")[1])
    assert words[:5] == ["proconsul", "intention", "create", "-replace", "-deny"]
    return [(source, to) for source, to in batched(words[5:], 2, strict=True)]


def calls_of(row: ixn.Intention) -> set[Call]:
    origins = {"": SITES, "@branches": BRANCHES}.get(row.source_datacenter or "")
    targets = GROUPS.get(row.destination_group or "") or SITES
    return {
        call
        for call in CALLS
        if call[0] in (origins or [row.source_datacenter])
        and call[2] in ([row.destination_datacenter] if row.destination_datacenter else targets)
        and row.source_name in ("*", call[1])
        and row.destination_name in ("*", call[3])
    }


def admitting(server: Server) -> dict[Call, ixn.Intention]:
    """Returns the intention that allows each call that passes."""
    request = DCSpecificRequest(with_datacenters=True, with_destinations=True)
    policy = Policy(
        intentions=server.handle(methods.INTENTION_LIST, request).intentions,
        default_allows=False,
        branches=BRANCHES,
        removed_datacenters=(),
        personal_identities=(),
        jwt_providers=None,
    )
    decisions = {
        call: decide(
            Caller(call[1], call[0], ""), CalledSide(call[3], call[2], Enforcer.ENVOY_TCP), policy
        )
        for call in CALLS
    }
    return {
        call: row.intention for call, row in decisions.items() if row.is_allowed and row.intention
    }


@pytest.mark.parametrize("denial", [("vendor", "dc:dc2/plc"), ("dc:dc1/vendor", "dc:dc2/*")])
def test_a_denial_that_a_wider_allow_outranks_is_refused_with_the_one_that_it_needs(
    denial: Sides,
) -> None:
    server = primary()
    put(server, "dc:dc1/vendor", "plc")
    with pytest.raises(DomainError, match="dc:dc1/vendor => plc outranks the denial") as refusal:
        put(server, *denial, "deny")
    assert needed(refusal.value) == [("dc:dc1/vendor", "dc:dc2/plc"), denial]


@pytest.mark.parametrize(
    "seeds", [range(15), pytest.param(range(15, 1000), marks=pytest.mark.nightly)]
)
def test_after_a_denial_or_its_printed_command_only_exceptions_inside_it_allow_its_calls(
    seeds: range,
) -> None:
    refusals = 0
    for seed in seeds:
        random = Random(seed)
        server = primary(*(group(*members, name=name) for name, members in GROUPS.items()))
        *allows, sides = random.sample(list(product(SOURCES, DESTINATIONS)), 6)
        for allow in allows:
            put(server, *allow)
        before = admitting(server)
        try:
            put(server, *sides, "deny")
        except DomainError as error:
            refusals += 1
            for pair in needed(error):
                put(server, *pair, "deny")
        denied = calls_of(rule(*sides))
        after = admitting(server)
        assert before.keys() - denied == after.keys() - denied, seed
        for call in denied & after.keys() if rule(*sides).names_site else ():
            # An exception for a called site takes the place of a whole site's denial there. A wider allow
            # may then decide the exception's calls.
            lifting = [rule(*allow) for allow in allows if allow[0] == sides[0]]
            exceptions = [
                calls for calls in map(calls_of, (after[call], *lifting)) if calls <= denied
            ]
            assert any(call in calls for calls in exceptions), (seed, call)
    assert len(seeds) / 5 < refusals < len(seeds) * 0.7


@pytest.mark.parametrize(
    ("allow", "denial"),
    [
        (("dc:dc1/vendor", "dc:dc2/plc"), ("vendor", "dc:dc2/*")),
        (("vendor", "dc:dc2/plc"), ("vendor", "group:eu/plc")),
        (("dc:dc1/vendor", "plc"), ("dc:dc2/vendor", "*")),
        (("vendor", "plc"), ("dc:dc2/*", "plc")),
        (("*", "plc"), ("vendor", "*")),
    ],
    ids=["exception", "member", "other site", "whole site", "as in Consul"],
)
def test_a_denial_that_holds_or_names_no_site_is_accepted(allow: Sides, denial: Sides) -> None:
    server = primary(group("dc2"))
    put(server, *allow)
    put(server, *denial, "deny")
    request = DCSpecificRequest(with_datacenters=True, with_destinations=True)
    stored = server.handle(methods.INTENTION_LIST, request).intentions
    assert [sides_of(row) for row in stored if row.action == "deny"] == [denial]


def test_entries_and_transactions_are_refused_only_for_the_denials_that_they_add() -> None:
    allow = {"Name": "dc:dc1/vendor", "Action": "allow"}
    denial = {"Name": "dc:dc2/db from vendor", "Action": "deny"}

    def transact(server: Server, raw: dict[str, Any]) -> None:
        written = from_map(raw)
        stored = server.store.intentions.entry("db")
        change = TransactionChange(
            "upsert", written.KIND, "db", stored.modify_index if stored else 0, entry=written
        )
        assert server.handle(
            methods.CONFIG_ENTRY_TRANSACT, EntryTransaction(directory="d", changes=(change,))
        )

    for write in Server.write, transact:
        server = primary()
        with pytest.raises(DomainError, match="would not hold"):
            write(server, entry(allow, denial))
        server.write(entry(denial))
        write(server, entry(allow, denial))
        put(server, "vendor", "dc:dc2/db", "deny")
