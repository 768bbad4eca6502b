"""What `people add -ssh-key` stores, and what the entrances get for it (docs/design/certificates.md)."""

import asyncio
from collections.abc import Callable
from copy import replace
from datetime import datetime
from functools import partial
from itertools import groupby
from typing import Any, cast
from unittest import mock

import pytest

from proconsul.cli.acl.ssh_people import AccountTakeover, take_over
from proconsul.client import Client
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.acl.ssh_keys import fingerprint
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.envoy.names import caller_hints
from proconsul.net.http import json_client
from tests.sim.federation.layouts import (
    hub_and_branch,
    one_server,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.sim.federation.test_people_changes import works
from tests.support.oidc_support import Provider
from tests.support.simulation.commands import run_blocking, run_command
from tests.support.simulation.entrances import (
    ROSTER,
    Entrance,
    add_with_key,
    entrance_in_secondary,
    one_entrance,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall
from tests.support.simulation.machine import Machine
from tests.support.simulation.people import LEAF, add, begin, configure, delete_token, finish
from tests.support.simulation.services import AddedService
from tests.support.ssh_keys import public_key, rsa_key

ENDED_S = 5
SET = "/v1/operator/people/ssh"
ADA = "ada@example.com"


def run_on[T](machine: Machine, call: Callable[[], T]) -> T:
    """Returns the result of a blocking call in this machine's network."""
    return machine.wait(run_blocking(call))


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Provider:
    provider = Provider()
    monkeypatch.setattr(json_client, "fetch", provider.fetch)
    return provider


def woken_by(machine: Machine, command: str, entrance: Entrance) -> list[dict[str, Any]]:
    """Returns the people of a blocking query that waits for a command, and ends soon after it."""
    federation = machine.federation

    async def run_later() -> None:
        await asyncio.sleep(1)
        await run_command(command.split(), machine.token)

    index = entrance.query().headers["x-consul-index"]
    began = federation.now
    running = machine.spawn(run_later())
    response = entrance.query(f"index={index}&wait=50s")
    assert 1 <= federation.now - began < ENDED_S
    federation.until(running.done)
    return response.json()["People"]


@starts_from(one_entrance)
def test_an_entrance_gets_only_the_certificates_of_people_with_keys(federation: Federation) -> None:
    s1 = federation["s1"]
    e1 = federation["e1"]
    entrance = Entrance(e1)
    printed = add_with_key(e1, "-identity contractor -expires 10m carl")
    assert "ssh -J carl@ENTRANCE:2222" in printed
    assert "Replace ENTRANCE with the host name or address" in printed
    assert {"she", "her"}.isdisjoint(printed.lower().split())
    assert "dc1/e1" in printed
    add(s1, "-identity support ada")
    assert list(entrance.people()) == ["carl"]
    assert not [row for row in s1.get("/v1/acl/tokens") if row["Description"] == "person carl"]

    ends = datetime.fromisoformat(entrance.request_leaf("carl").json()["ValidBefore"])
    assert 0 <= entrance.people()["carl"].expires_s - ends.timestamp() < 5
    assert b"calls only as contractor" in entrance.request_leaf("carl", "support").body
    assert b"no SSH keys" in entrance.request_leaf("ada", "support").body
    assert entrance.request_leaf("").status == 403

    accessor = s1.get("/v1/acl/token/self", entrance.token)["AccessorID"]
    clone = s1.put(f"/v1/acl/token/{accessor}/clone", {})["SecretID"]
    for other in clone, s1.token, "":
        assert e1.http("GET", ROSTER, token=other).status == 403
        assert e1.http("GET", f"{LEAF}/contractor?person=carl", token=other).status == 403
    assert e1.http("PUT", SET, {"Name": "carl", "Identity": "x"}, entrance.token).status == 403

    s1.run("people remove carl")
    assert not entrance.people()
    assert entrance.request_leaf("carl").status == 403


@starts_from(one_entrance)
def test_a_repetition_changes_only_what_it_names_and_no_restore_undoes_it(
    federation: Federation, provider: Provider
) -> None:
    s1 = federation["s1"]
    entrance = Entrance(federation["e1"])
    configure(s1, provider)
    add_with_key(s1, "-identity contractor -expires 2m -sign-in staff carl", "stolen")
    add_with_key(s1, "-identity contractor dora", "desktop")
    first = entrance.people()["carl"]
    snapshot = federation.snapshot("dc1")

    assert "keys last until" in s1.run("people add carl")
    assert entrance.people()["carl"] == first
    assert f"{fingerprint(public_key('stolen'))} has ended" in add_with_key(s1, "carl", "new")
    s1.run("people add -identity support carl")
    s1.run("people remove dora")
    assert fingerprint(public_key("new")) in s1.run("people list")
    history = s1.run("federation history -format json")
    assert "changed the SSH access of a person" in history
    assert fingerprint(public_key("new")) in history

    s1.run(f"snapshot restore -access=restore {snapshot}")
    [carl] = entrance.people().values()
    assert (carl.keys, carl.identity) == ((public_key("new"),), "support")
    assert (carl.expires_s, carl.auth_method) == (first.expires_s, "staff")

    s1.run("people add -no-sign-in carl")
    assert entrance.request_leaf("carl", "support")
    s1.clock_offset_s += 130
    assert b"has expired" in entrance.request_leaf("carl", "support").body
    assert "renew it with -expires" in s1.try_run("people add carl").output
    s1.run("people add -expires 1d carl")
    assert not entrance.people()["carl"].has_expired(s1.wall())


@starts_from(one_entrance)
def test_she_needs_a_sign_in_with_the_role_of_her_identity(
    federation: Federation, provider: Provider
) -> None:
    s1 = federation["s1"]
    entrance = Entrance(federation["e1"])
    configure(s1, provider)
    add_with_key(s1, f"-identity contractor -sign-in staff {ADA}")
    add(s1, f"-role dial -identity contractor {ADA}")
    finish(s1, begin(s1, provider))
    assert b"no valid sign-in" in entrance.request_leaf(ADA).body

    rule = {"AuthMethod": "staff", "BindType": "role", "BindName": "people-dial-contractor"}
    s1.put("/v1/acl/binding-rule", rule)
    finish(s1, begin(s1, provider, email="bob@example.com"))
    assert entrance.request_leaf(ADA).status == 403
    token = finish(s1, begin(s1, provider))
    ends = datetime.fromisoformat(token["ExpirationTime"])
    assert entrance.people()[ADA].until_s == int(ends.timestamp())
    assert entrance.request_leaf(ADA)

    [row] = woken_by(s1, f"acl token delete -id {token['AccessorID']}", entrance)
    assert row["SignedInUntilS"] == 0
    assert entrance.request_leaf(ADA).status == 403


@starts_from(one_entrance)
def test_another_identity_ends_her_tokens_and_another_role_her_keys(federation: Federation) -> None:
    s1 = federation["s1"]
    entrance = Entrance(federation["e1"])
    wide = add(s1, "-identity wide carl")
    assert "work without a key" in add_with_key(s1, "carl")
    assert entrance.people()["carl"].identity == "wide"
    assert "tokens (1) have ended" in s1.run("people add -identity narrow carl")
    assert not works(s1, wide)

    assert "keys are unchanged" in s1.run("people add -role admin carl")
    assert "keys have ended" in s1.run("people add -role read carl")
    assert not entrance.people()
    body = {"Name": "carl", "Keys": [public_key("laptop")]}
    assert b"choose the identity" in s1.http("PUT", SET, body).body


@starts_from(one_entrance)
def test_a_bad_request_stores_nothing(federation: Federation) -> None:
    s1 = federation["s1"]
    AddedService(s1, "web")
    good = {"Name": "carl", "Keys": [public_key("laptop")]}
    for fields, cause in (
        ({"Name": "a b"}, b"a person's name"),
        ({"Keys": []}, b"has no SSH keys"),
        ({"Keys": [public_key("laptop")[:-8]]}, b"damaged"),
        ({"Identity": "*"}, b"an identity needs"),
        ({"Identity": "web"}, b"is a service"),
        ({"ExpiresS": 1}, b"in the future"),
        ({"AuthMethod": "nobody"}, b"no global auth method"),
        ({"SignIn": "staff"}, b"unknown field"),
    ):
        assert cause in s1.http("PUT", SET, good | fields).body
    for flags in "-role admin", "-identity a -identity b", "-sign-in=", "-ssh-key=":
        assert not s1.try_run(f"people add -no-sign-in {flags} carl")
    assert not s1.get("/v1/operator/people")["People"]


@pytest.mark.ci
@starts_from(one_entrance)
@pytest.mark.parametrize(
    "command",
    ["people remove carl", "people add -identity other carl", "machines revoke dc1/e1"],
)
def test_proxies_refuse_an_entrances_certificate_and_close_its_calls(
    federation: Federation, command: str
) -> None:
    s1 = federation["s1"]
    db = AddedService(s1, "db")
    add_with_key(s1, "-identity contractor carl")
    s1.run("intention create contractor db")
    leaf = Entrance(federation["e1"]).leaf("carl")
    call = partial(HeldCall, leaf, db, *caller_hints("contractor", "dc1"))
    held = federation.until(call)
    s1.run(command)
    federation.sleep(ENDED_S)
    assert not any([held, call()])


@pytest.mark.ci
@starts_from(one_entrance)
def test_a_machine_that_drops_the_role_loses_its_token_and_certificates(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    e1 = federation["e1"]
    db = AddedService(s1, "db")
    add_with_key(s1, "-identity contractor carl")
    s1.run("intention create contractor db")
    entrance = Entrance(e1)
    call = partial(HeldCall, entrance.leaf("carl"), db, *caller_hints("contractor", "dc1"))
    federation.until(call)
    result = e1.change_roles("client", f"-join {federation.invite('dc1', '-role client')}")
    assert result, result.output
    federation.until(e1.is_ready)
    federation.sleep(ENDED_S)
    assert entrance.query().status == 403
    assert not call()


@pytest.mark.ci
@starts_from(entrance_in_secondary)
def test_an_entrance_works_without_the_primary_and_after_a_promotion(
    federation: Federation,
) -> None:
    s1, t1, e2 = (federation[name] for name in ("s1", "t1", "e2"))
    entrance = Entrance(e2)
    for name in "carl", "dora":
        add_with_key(e2, f"-identity contractor {name}", name)
    add_with_key(s1, "carl", "new")
    s1.run("people remove dora")
    s1.power_off()
    federation.sleep(60)
    assert entrance.leaf("carl")
    assert not entrance.request_leaf("dora")

    federation.promote("dc2", force=True)
    t1.run("people add -expires 1d carl")
    assert [row.keys for row in entrance.people().values()] == [(public_key("new"),)]
    t1.run("people remove carl")
    assert not entrance.people()


@pytest.mark.ci
@starts_from(entrance_in_secondary)
def test_a_blocking_query_returns_within_seconds_of_a_removal(federation: Federation) -> None:
    s1 = federation["s1"]
    add_with_key(s1, "-identity contractor carl")
    entrance = Entrance(federation["e2"])
    federation.sleep(ENDED_S)
    assert woken_by(s1, "people remove carl", entrance) == []


@pytest.mark.nightly
@starts_from(three_servers)
def test_an_entrance_leaves_a_server_that_is_cut_off_and_never_returns_to_its_list(
    federation: Federation,
) -> None:
    e1 = federation.add("dc1", "e1", "ssh")
    isolated, *majority = federation.servers("dc1")
    add_with_key(isolated, "-identity contractor carl")
    federation.cut([e1], majority)
    entrants = Entrants(valid_s=90)
    following = e1.spawn(entrants.follow(cast("Any", Entrance(e1))))

    async def look_up() -> tuple[str, ...]:
        return access.keys if (access := entrants.get("carl")) else ()

    def keys() -> Any:
        return e1.wait(look_up())  # by the machine's own clock

    def isolate(*, with_entrance: bool) -> None:
        federation.heal()
        federation.cut([isolated], majority)
        federation.cut(majority, [isolated])
        federation.cut([e1], majority if with_entrance else [])

    federation.until(keys)
    federation.sleep(10)
    isolate(with_entrance=False)
    federation.sleep(10)
    add_with_key(majority[0], "carl", key="new")
    federation.until(lambda: keys() == (public_key("new"),), 30)

    isolate(with_entrance=True)
    seen = []
    for _ in range(30):
        federation.sleep(5)
        seen.append(keys())
    # A server without a quorum confirms nothing, so the list expires.
    assert [row for row, _ in groupby(seen)] == [(public_key("new"),), ()]
    assert not following.done()


@pytest.mark.ci
@starts_from(one_entrance)
def test_an_entrance_regains_its_token_after_the_restore_of_an_earlier_snapshot(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    entrance = Entrance(federation.add("dc1", "e3", "ssh"))
    add_with_key(s1, "-identity contractor carl")
    assert entrance.people()
    s1.run(f"snapshot restore -access=restore {snapshot}")
    federation.until(entrance.query)
    assert entrance.leaf("carl")


@starts_from(hub_and_branch)
def test_a_branch_gets_neither_the_role_nor_the_keys(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    assert "cannot have an SSH entrance" in s1.try_run("federation invite -role ssh dc2").output
    assert "no entrance yet" in add_with_key(s1, "-identity contractor carl")
    federation.sleep(ENDED_S)
    assert not t1.agent.core.server.context.membership.refresh().ssh_grants


@pytest.mark.nightly
@starts_from(entrance_in_secondary)
def test_the_entrance_of_a_confined_member_stops(federation: Federation) -> None:
    add_with_key(federation["s1"], "-identity contractor carl")
    entrance = Entrance(federation["e2"])
    federation.confine("dc2")
    federation.sleep(ENDED_S)
    assert entrance.query().status == 403
    assert entrance.request_leaf("carl").status == 403


@starts_from(two_datacenters)
def test_nobody_gets_keys_or_the_role_until_all_full_members_are_upgraded(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    add_with_key(s1, "-identity contractor carl")
    replicas = s1.agent.core.server.context.replicas

    def outdated(needed: Capability) -> tuple[str, ...]:
        return ("dc2",) if Capability.SSH_ENTRANCE in needed else ()

    with mock.patch.object(replicas, "datacenters_without", outdated):
        with pytest.raises(AssertionError, match="first upgrade the servers of dc2"):
            add_with_key(s1, "-identity support dora", "desktop")
        assert "first upgrade" in s1.try_run("federation invite -role ssh dc1").output
        assert "has ended" in add_with_key(s1, "carl", "new")
    assert not s1.http("GET", "/v1/acl/role/name/people-dial-support")


@starts_from(one_server)
def test_a_takeover_brings_back_no_access_that_has_ended(federation: Federation) -> None:
    s1 = federation["s1"]
    tokens = {name: add(s1, f"-identity contractor {name}") for name in ("carl", "dora", "eve")}
    granted_s = int(s1.wall())
    text = f"{public_key('old')}\n{rsa_key(1024)}\n"

    def account_of(name: str, lasts_s: int = 3600) -> AccountTakeover:
        def take() -> AccountTakeover:
            return take_over(
                Client(address="127.0.0.1:8500", token=s1.token, keep_alive=False),
                name=name,
                key_file_text=text,
                identity="contractor",
                expires_s=granted_s + lasts_s,
                auth_method="" if name in tokens else "staff",
                token_secret=tokens.get(name, ""),
                granted_s=granted_s,
            )

        return run_on(s1, take)

    delete_token(s1, tokens["dora"])
    add_with_key(s1, "eve", "tablet")
    s1.try_run("people remove ada")
    assert account_of("ada") == AccountTakeover(None, "this person was removed")
    assert account_of("bob", lasts_s=-1) == AccountTakeover(None, "the access has expired")
    assert account_of("dora") == AccountTakeover(None, "the token has expired or was deleted")
    assert account_of("eve") == AccountTakeover(
        None, "this person has got other keys since, which stay"
    )
    taken = SshAccess("carl", (public_key("old"),), "contractor", granted_s + 3600)
    weak = f"these keys are too weak, and were left out: {fingerprint(rsa_key(1024))}"
    for _ in range(2):
        assert account_of("carl") == AccountTakeover(taken, weak)
    assert not works(s1, tokens["carl"])
    assert account_of("fay").access.auth_method == "staff"


@pytest.mark.ci
def test_the_first_server_can_be_an_entrance(federation: Federation) -> None:
    [s1] = federation.add_datacenter("dc1", s1="server,ssh")
    add_with_key(s1, "-identity contractor carl")
    assert Entrance(s1).leaf("carl")


@starts_from(one_entrance)
def test_a_new_shared_key_is_refused_and_an_old_one_or_an_identity_without_intentions_is_named(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run("intention create dc:dc1/contractor plc")
    s1.run("intention create -deny contractr plc")
    assert "Warning" not in add_with_key(s1, "-identity contractor carl")

    path = federation.directory / "laptop.pub"
    refusal = s1.try_run(f"people add -ssh-key {path} -identity contractr karl")
    assert not refusal
    assert f"the key {fingerprint(public_key('laptop'))} belongs to carl" in refusal.output

    # The record has such a pair after a split, or after the takeover of two Unix accounts.
    membership = s1.agent.core.server.context.membership
    stored = replace(membership.current.ssh_grants["carl"], name="karl")
    s1.wait(membership.commit(stored), unit="agent")
    printed = add_with_key(s1, "-identity contractr karl")
    assert "no intention that allows contractr" in printed
    assert "This key also admits carl." in printed
    assert "shares an identity" not in printed

    printed = add_with_key(s1, "-identity contractor pat", "desktop")
    assert "shares an identity with carl." in printed
    assert "Warning" not in printed

    assert "THE KEY STILL ENTERS as karl" in s1.run("people remove carl")
    assert "STILL ENTERS" not in s1.run("people remove karl")
