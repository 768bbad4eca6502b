"""`acl viewer` on a client of a secondary. tests/interop/test_viewer_token.py looks for leaks."""

import re

import pytest

from proconsul.domain.acl.viewer import viewer_policy_name, viewer_rules
from tests.sim.federation.layouts import clients_in_both, one_server, starts_from
from tests.support.simulation.federation import Federation


@starts_from(clients_in_both)
def test_a_viewer_reads_the_reports_of_all_datacenters_until_the_printed_command_revokes_it(
    federation: Federation,
) -> None:
    client = federation["c2"]
    output = client.run("acl viewer ada -expires 30d")
    secret = output.splitlines()[0]
    assert "Warning" not in output
    federation["t1"].run("federation status", token=secret)
    assert client.run("mesh top", token=secret) == client.run("mesh top")
    for machine in (client, federation["s1"]):
        assert machine.run("machines list", token=secret).count("connected") == 4
        assert machine.try_run("mesh why web api", token=secret) == machine.try_run(
            "mesh why web api"
        )
        for command in ("keyring -list", "kv get a", "kv put a b", "acl viewer eve"):
            assert "denied" in machine.try_run(command, token=secret).output
    client.run(re.findall(r"proconsul (acl token delete .*)", output)[0])
    assert "ACL not found" in federation["s1"].try_run("machines list", token=secret).output


@pytest.mark.ci
@starts_from(clients_in_both)
def test_viewers_outlast_the_primary_and_can_be_added_in_its_successor(
    federation: Federation,
) -> None:
    client = federation["c2"]
    earlier = client.run("acl viewer ada")
    federation["s1"].power_off()
    federation.until(lambda: federation.promote("dc2", force=True))
    for output in (earlier, client.run("acl viewer bob")):
        assert "datacenter unreachable" in client.run("machines list", token=output.split()[0])


@starts_from(one_server)
def test_a_viewer_reads_only_the_named_keys_and_expires(federation: Federation) -> None:
    server = federation["s1"]
    for key in ("shop/a", "vault/a"):
        server.put(f"/v1/kv/{key}")
    for option, keys in {"shop/": ["shop/a"], "/": ["shop/a", "vault/a"]}.items():
        secret = server.run(f"acl viewer -expires 1m -kv {option} ada").splitlines()[0]
        assert server.get("/v1/kv/?keys", secret) == keys
        assert server.http("PUT", "/v1/kv/shop/a", token=secret).status == 403
    federation.sleep(61)
    assert server.http("GET", "/v1/kv/?keys", token=secret).status == 403


@starts_from(one_server)
def test_nothing_that_would_grant_more_than_intended_is_accepted(federation: Federation) -> None:
    server = federation["s1"]
    for lifetime in ("0", "0d", "-1h", "59s", "week", "999999999d"):
        assert "from 1m to" in server.try_run(f"acl viewer -expires={lifetime} ada").output
    assert "plain prefix" in server.try_run("acl viewer -kv '' ada").output
    name = viewer_policy_name(viewer_rules())
    server.put("/v1/acl/policy", {"Name": name, "Rules": 'acl = "write"'})
    refusal = server.try_run("acl viewer ada").output
    assert "ada (read-only)" not in server.run("acl token list")
    server.run(re.findall(r"`proconsul (.*)`", refusal)[0])
    assert server.run("acl viewer ada") != server.run("acl viewer ada")
    assert server.run("acl token list").count("ada (read-only)") == 2
