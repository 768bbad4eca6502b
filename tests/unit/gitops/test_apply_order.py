"""The order in which `config apply` writes, and the changes that it refuses (ADR 85)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from proconsul.gitops import calls
from tests.support.edge_entries import Json, gateway, http_route, protocol, rule
from tests.support.gitops.desk import Desk, PrimaryInMemory
from tests.support.gitops.states import authorizer, key_set, needs_jwt


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    return Desk(tmp_path, monkeypatch)


def intentions(name: str, *sources: Json, **actions: str) -> Json:
    plain = [{"Name": key.replace("all", "*"), "Action": value} for key, value in actions.items()]
    return {"Kind": "service-intentions", "Name": name, "Sources": [*sources, *plain]}


def paths(caller: str, **actions: str) -> Json:
    rules = [{"Action": value, "HTTP": {"PathPrefix": f"/{key}"}} for key, value in actions.items()]
    return {"Name": caller, "Permissions": rules}


def provider(*keys: str) -> Json:
    return {"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": key_set(*keys)}


def entry(kind: str, name: str, **fields: Any) -> Json:
    return {"Kind": kind, "Name": name, **fields}


@pytest.mark.parametrize("place", [{}, {"Datacenter": "dc2"}, {"Datacenter": "@branches"}])
async def test_a_denial_is_written_before_the_wildcard_that_it_restricts(
    desk: Desk, place: Json
) -> None:
    denial = {"Name": "app", "Action": "deny", **place}
    wildcard = intentions("*", denial | {"Action": "allow"})
    assert await desk.order(wildcard, intentions("db", denial)) == [
        "Create the service-intentions db",
        "Create the service-intentions *",
    ]
    assert await desk.order(flags="-yes") == [
        "Delete the service-intentions *",
        "Delete the service-intentions db",
    ]


@pytest.mark.parametrize(("policy", "first"), [("allow", "db"), ("deny", "*")])
async def test_allowed_calls_keep_working_if_an_order_permits(
    desk: Desk, policy: str, first: str
) -> None:
    desk.primary = PrimaryInMemory(policy)
    order = await desk.order(intentions("*", all="deny"), intentions("db", app="allow"))
    assert order[0] == f"Create the service-intentions {first}"


async def test_safety_wins_over_working_calls_with_a_warning(desk: Desk) -> None:
    await desk.order(intentions("db", app="allow"))
    order = await desk.order(intentions("*", all="allow"), intentions("db", bad="deny"))
    assert order[0] == "Warning: Some calls from app to db will fail between two of the writes"
    assert order[1:] == ["Change the service-intentions db", "Create the service-intentions *"]


async def test_without_a_safe_order_nothing_is_written_and_the_entries_are_named(
    desk: Desk,
) -> None:
    await desk.order(intentions("*", a="allow"), intentions("db", a="deny"))
    desk.hold([intentions("*", b="allow"), intentions("db", b="deny"), protocol("web")])
    output = await desk.refused("apply")
    assert "To change the service-intentions * first would allow calls from b to db" in output
    assert "To change the service-intentions db first would allow calls from a to db" in output
    assert "web" not in output
    await desk.run("diff", 2)


async def test_a_protocol_changes_only_after_the_entries_that_need_it(desk: Desk) -> None:
    await desk.order(protocol("web"), intentions("web", paths("app", a="allow")))
    assert await desk.order(protocol("web", "tcp"), intentions("web", app="allow")) == [
        "Change the service-intentions web",
        "Change the service-defaults web",
    ]


async def test_a_write_that_would_block_a_later_one_is_postponed(desk: Desk) -> None:
    await desk.order(entry("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True))
    others = [protocol(f"a{number}") for number in range(20)]
    permissive = protocol("web") | {"MutualTLSMode": "permissive"}
    order = await desk.order(entry("mesh", "mesh"), permissive, *others)
    assert order.index("Create the service-defaults web") < order.index("Change the mesh mesh")


async def test_a_new_key_gets_no_access_that_ends_and_an_old_key_none_that_begins(
    desk: Desk,
) -> None:
    def state(caller: str, *keys: str) -> list[Json]:
        return [
            protocol("web"),
            provider(*keys),
            intentions("web", **{caller: "allow"}) | needs_jwt(),
        ]

    await desk.order(*state("a", "one"))
    assert (await desk.order(*state("b", "one", "two")))[0] == "Change the service-intentions web"
    desk.hold(state("c", "three"))
    assert "the jwt-provider login first would allow calls from b" in await desk.refused("apply")


async def test_a_protected_path_exists_before_the_open_route_around_it(desk: Desk) -> None:
    base = [protocol("web"), provider("one"), gateway(), intentions("web", edge="allow")]
    await desk.order(*base)
    admin = http_route("z", rule("web", prefix="/admin", Filters=needs_jwt()))
    order = await desk.order(*base, http_route("a"), admin)
    assert order == ["Create the http-route z", "Create the http-route a"]
    assert await desk.order(*base) == ["Delete the http-route a", "Delete the http-route z"]


async def test_a_service_is_never_public_while_its_route_and_its_intention_swap(desk: Desk) -> None:
    await desk.order(protocol("web"), gateway(), http_route("a"))
    order = await desk.order(protocol("web"), gateway(), intentions("web", edge="allow"))
    assert order == ["Delete the http-route a", "Create the service-intentions web"]


@pytest.mark.parametrize(
    ("way_in", "source"),
    [
        (entry("terminating-gateway", "out", Services=[{"Name": "db"}]), {}),
        (
            entry("ingress-gateway", "app", Listeners=[{"Port": 1, "Services": [{"Name": "db"}]}]),
            {},
        ),
        (
            entry(
                "exported-services",
                "default",
                Services=[{"Name": "db", "Consumers": [{"Peer": "p"}]}],
            ),
            {"Peer": "p"},
        ),
    ],
)
async def test_a_way_in_closes_before_its_caller_is_allowed(
    desk: Desk, way_in: Json, source: Json
) -> None:
    await desk.order(way_in)
    order = await desk.order(intentions("db", {"Name": "app", "Action": "allow", **source}))
    assert order[0].startswith("Delete")


async def test_an_authorizer_stays_until_the_intention_replaces_it(desk: Desk) -> None:
    guarded = protocol("web") | {"EnvoyExtensions": [authorizer("127.0.0.1:1")]}
    await desk.order(guarded, intentions("web", all="allow"))
    order = await desk.order(protocol("web"), intentions("web", app="allow"))
    assert order[0] == "Change the service-intentions web"


async def test_a_path_opts_in_to_the_authorizer_before_the_gateway_turns_it_off(desk: Desk) -> None:
    extension = authorizer("127.0.0.1:1")
    extension["Arguments"]["ProxyType"] = "api-gateway"
    guard = entry("service-defaults", "edge", EnvoyExtensions=[extension])
    base = [protocol("web"), intentions("web", edge="allow"), guard, http_route("a")]
    before = gateway(), http_route("z", rule("web", prefix="/admin"))
    opting_in = http_route(
        "z", rule("web", prefix="/admin", Filters={"ExtAuthz": {"Enabled": True}})
    )
    await desk.order(*base, *before)
    order = await desk.order(*base, gateway() | {"ExtAuthz": {"Enabled": False}}, opting_in)
    assert order == ["Change the http-route z", "Change the api-gateway edge"]
    assert await desk.order(*base, *before) == order[::-1]


async def test_rules_that_are_too_varied_to_compare_are_refused(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "CALLS_MAX", 1)
    desk.hold([intentions("*", a="deny"), intentions("db", b="deny")])
    assert "too varied" in await desk.refused("apply")


async def test_a_new_address_behind_a_gateway_is_not_open_to_the_former_caller(desk: Desk) -> None:
    def state(caller: str, *addresses: str) -> list[Json]:
        destination = {"Addresses": addresses, "Port": 443}
        return [
            entry("terminating-gateway", "out", Services=[{"Name": "db"}]),
            entry("service-defaults", "db", Destination=destination),
            intentions("db", **{caller: "allow"}),
        ]

    await desk.order(*state("a", "a.test"))
    assert (await desk.order(*state("b", "a.test", "b.test")))[
        0
    ] == "Change the service-intentions db"


async def test_a_shared_prefix_is_given_up_before_another_entry_takes_it(desk: Desk) -> None:
    await desk.order(entry("shared-keys", "old", Prefix="prices/", AllBranches=True))
    assert await desk.order(entry("shared-keys", "new", Prefix="prices/a/", AllBranches=True)) == [
        "Delete the shared-keys old",
        "Create the shared-keys new",
    ]
