"""A command that reads, changes and writes never undoes what another one does in between."""

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest

from proconsul.cli.main import main
from proconsul.client.transport.messages import PreparedCall
from proconsul.client.transport.sync import SyncTransport
from tests.sim.federation.layouts import one_server, starts_from, two_datacenters
from tests.support.issuer_support import Issuer
from tests.support.simulation.federation import Federation


@contextmanager
def before_the_write(command: str) -> Iterator[None]:
    """Runs `command` on the same machine, just before the next request that is not a read."""
    pending = [command]
    exchange = SyncTransport.exchange

    def interrupted(transport: SyncTransport, request: PreparedCall) -> Any:
        if pending and request.call.method != "GET":
            assert main(shlex.split(pending.pop())) == 0
        return exchange(transport, request)

    with mock.patch.object(SyncTransport, "exchange", interrupted):
        yield
    assert not pending


def _policies(row: dict[str, Any]) -> list[str]:
    return [link["Name"] for link in row["Policies"]]


@starts_from(two_datacenters)
@pytest.mark.parametrize("name", [pytest.param("s1", marks=pytest.mark.ci), "t1"])
def test_updates_of_replicated_acls_keep_what_was_taken_away(
    federation: Federation, name: str
) -> None:
    s1 = federation["s1"]
    here = federation[name]
    links = [{"Name": "low"}, {"Name": "high"}]
    for link in links:
        s1.put("/v1/acl/policy", link | {"Rules": 'operator = "write"'})
    role = s1.put("/v1/acl/role", {"Name": "team", "Policies": links})["ID"]
    token = s1.put("/v1/acl/token", {"Policies": links})["AccessorID"]
    federation.until(lambda: here.get(f"/v1/acl/token/{token}"))

    with before_the_write(f"acl token update -accessor-id {token} -policy-name low"):
        here.run(f"acl token update -accessor-id {token} -description new")
    with before_the_write(f"acl role update -id {role} -no-merge -name team -policy-name low"):
        here.run(f"acl role update -id {role} -description new")
    for path in (f"token/{token}", f"role/{role}"):
        stored = s1.get(f"/v1/acl/{path}")
        assert (_policies(stored), stored["Description"]) == (["low"], "new")

    with before_the_write("""acl policy update -name high -rules 'operator = "read"'"""):
        here.run("acl policy update -name high -description new")
    stored = s1.get("/v1/acl/policy/name/high")
    assert (stored["Rules"], stored["Description"]) == ('operator = "read"', "new")


@starts_from(two_datacenters)
def test_updates_of_a_secondarys_own_acls_keep_what_was_taken_away(federation: Federation) -> None:
    t1 = federation["t1"]
    t1.put("/v1/acl/auth-method", {"Name": "ci", "Type": "jwt", "Config": Issuer().config()})
    with before_the_write("acl auth-method update -name ci -max-token-ttl 5m"):
        t1.run("acl auth-method update -name ci -description new")
    stored = t1.get("/v1/acl/auth-method/ci")
    assert (stored["MaxTokenTTL"], stored["Description"]) == ("5m0s", "new")

    rule = {"AuthMethod": "ci", "BindType": "role", "BindName": "admin"}
    rule_id = t1.put("/v1/acl/binding-rule", rule)["ID"]
    with before_the_write(f"acl binding-rule update -id {rule_id} -bind-name guest"):
        t1.run(f"acl binding-rule update -id {rule_id} -description new")
    stored = t1.get(f"/v1/acl/binding-rule/{rule_id}")
    assert (stored["BindName"], stored["Description"]) == ("guest", "new")

    created = t1.run("acl token create -local -service-identity db -format json")
    token = json.loads(created)["AccessorID"]
    with before_the_write(f"acl token update -accessor-id {token} -service-identity web"):
        t1.run(f"acl token update -accessor-id {token} -description new")
    assert t1.get(f"/v1/acl/token/{token}")["ServiceIdentities"] == [{"ServiceName": "web"}]


@starts_from(two_datacenters)
@pytest.mark.ci
def test_commands_for_intentions_use_the_primarys_indexes(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.run("intention create -deny in web")
    t1.run("connect expose -ingress-gateway in -service web -port 80")
    t1.run("connect expose -ingress-gateway in -service api -port 81")
    assert len(s1.get("/v1/config/ingress-gateway/in")["Listeners"]) == 2
    assert "Allowed" in s1.run("intention check in web")

    s1.run("intention create dc:dc2/cron db")
    s1.run("intention create web db")
    with before_the_write("intention create -deny vendor db"):
        t1.run("intention create -replace -deny web db")
    with before_the_write("intention delete dc:dc2/cron db"):
        t1.run("intention delete web db")
    assert [row["Name"] for row in s1.get("/v1/config/service-intentions/db")["Sources"]] == [
        "vendor"
    ]


@starts_from(one_server)
def test_an_intention_is_written_only_at_its_index_and_without_cas_always(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    exact = "/v1/connect/intentions/exact?source=web&destination=db"
    assert s1.put(f"{exact}&cas=0", {"Action": "allow"})
    old = s1.get(exact)
    s1.put(exact, {"Action": "deny"})
    by_id = f"/v1/connect/intentions/{old['ID']}"
    stale = f"cas={old['ModifyIndex']}"
    for method in ("PUT", "DELETE"):
        for target in (f"{exact}&cas=0", f"{exact}&{stale}", f"{by_id}?{stale}"):
            assert s1.http(method, target, old | {"ID": ""}).status == 409
    assert s1.get(exact)["Action"] == "deny"
    s1.put(by_id, old)
    assert s1.get(exact)["Action"] == "allow"
