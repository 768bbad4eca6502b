"""A directory of config entries, with ACLs, client agents, secondaries and branches.

The docstring of `gitops` has the design.
"""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    one_server,
    starts_from,
    two_datacenters,
)
from tests.support.certs import TestAuthority
from tests.support.edge_entries import gateway, http_route, inline_certificate, protocol
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

POLICY = 'operator = "{0}" service_prefix "" {{ policy = "{0}" intentions = "{0}" }}'
EXPORTS = {
    "Kind": "exported-services",
    "Name": "default",
    "Services": [{"Name": "web", "Consumers": [{"Peer": "acme"}]}],
}


def _token(machine: Machine, name: str, rules: str) -> str:
    machine.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    return str(machine.put("/v1/acl/token", {"Policies": [{"Name": name}]})["SecretID"])


def _add(folder: Path, *entries: dict[str, Any]) -> None:
    folder.mkdir(exist_ok=True)
    for entry in entries:
        (folder / f"{entry['Kind']}-{entry['Name']}.json").write_text(json.dumps(entry))


def _allowing(destination: str, source: str) -> dict[str, Any]:
    sources = [{"Name": source, "Action": "allow"}]
    return {"Kind": "service-intentions", "Name": destination, "Sources": sources}


def _records(machine: Machine, token: str | None = None) -> list[dict[str, Any]]:
    return list(machine.get("/v1/internal/config/directories", token)["Directories"] or ())


@starts_from(hub_and_branch)
def test_a_token_that_sees_or_writes_only_a_part_changes_nothing_else(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    folder = federation.directory / "policy"
    s1.run("intention create -deny web db")
    blind = _token(s1, "blind", POLICY.format("write") + 'service "db" { policy = "deny" }')
    weak = _token(s1, "weak", POLICY.format("read") + 'service "a" { policy = "write" }')
    assert "may not read all" in s1.try_run(f"config export {folder}", token=blind).output
    s1.run(f"config export {folder}")
    _add(folder, protocol("a"), protocol("z"))
    for verb in ("export", "diff", "apply"):
        output = s1.try_run(f"config {verb} {folder}", token=blind).output
        assert "may not read all service-intentions" in output
        assert "Use a token" in s1.try_run(f"config {verb} -token= {folder}", token="").output
    assert 'proxy-defaults "global"' in s1.try_run(f"config apply {folder}", token=weak).output
    assert "outside of a branch" in federation["t1"].try_run(f"config apply {folder}").output
    assert not s1.get("/v1/config/service-defaults")
    _add(folder, {"Kind": "ingress-gateway", "Name": "in"})
    assert "do not get this entry" in s1.run(f"config apply {folder}")
    federation.until(lambda: len(federation["t1"].get("/v1/config/service-defaults")) == 2)
    assert _records(s1)
    assert not _records(federation["t1"])


@starts_from(hub_and_branch)
def test_a_team_needs_the_permissions_for_exactly_its_own_entries(federation: Federation) -> None:
    s1 = federation["s1"]
    theirs = federation.directory / "theirs"
    _add(theirs, protocol("db"), _allowing("db", "web"))
    s1.run(f"config apply -owner=theirs {theirs}")
    rules = (
        'service "web" { policy = "write" intentions = "write" } service "db" { policy = "read" }'
    )
    team = _token(s1, "team", rules)
    folder = federation.directory / "team"
    _add(folder, protocol("web"), _allowing("web", "app"))
    s1.run(f"config apply {folder}", token=team)
    s1.run("intention create -deny thief web")
    s1.run(f"config export {folder}", token=team)
    assert len(list(folder.rglob("*.json"))) == 2
    s1.run(f"config diff -prune {folder}", token=team)

    before = _records(s1)
    _add(folder, protocol("db"))
    assert "service:write" in s1.try_run(f"config apply -force {folder}", token=team).output
    emptied = federation.directory / "emptied"
    _add(emptied)
    result = s1.try_run(f"config apply -owner=theirs -prune -yes -force {emptied}", token=team)
    assert "Permission denied" in result.output
    assert _records(s1) == before

    stranger = _token(s1, "stranger", 'service "other" { policy = "write" }')
    assert not any(record.get("Claims") for record in _records(s1, stranger))
    result = s1.try_run(f"config apply -owner=theirs -prune -yes {emptied}", token=stranger)
    assert "may not read all entries that belong to" in result.output
    assert not s1.try_run(f"config diff {theirs}", token=stranger)


@pytest.mark.parametrize("is_applied", [False, pytest.param(True, marks=pytest.mark.ci)])
@starts_from(two_datacenters)
def test_prune_and_conflicts_outlast_a_promotion(federation: Federation, is_applied: bool) -> None:
    s1 = federation["s1"]
    folder = federation.directory / "policy"
    for destination in ("db", "cache"):
        s1.run(f"intention create vendor {destination}")
    s1.run(f"config export {folder}")
    if is_applied:
        _add(folder, _allowing("web", "vendor"))
        s1.run(f"config apply {folder}")
    federation.promote("dc2")
    (folder / "service-intentions/db.json").unlink()
    federation.until(lambda: s1.try_run(f"config apply -prune {folder}"))
    assert not federation["t1"].try_run("intention check vendor db")
    s1.run(f"intention delete vendor {'web' if is_applied else 'cache'}")
    assert "was deleted since" in s1.try_run(f"config apply {folder}").output
    federation.until(lambda: _records(s1) == _records(federation["t1"]), 5)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_change_of_the_default_protocol_names_the_services_that_inherit_it(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    assert t1.as_root("services add ssh -port 22")
    assert t1.as_root("services add till -port 80 -protocol grpc")
    sidecar = {"SidecarService": {"Proxy": {"Config": {"protocol": "tcp"}}}}
    s1.put("/v1/agent/service/register", {"Name": "pinned", "Port": 5432, "Connect": sidecar})
    assert s1.as_root("services add admin -upstream ssh.dc2:2222")
    federation.until(lambda: "till-sidecar-proxy" in t1.get("/v1/catalog/services"))
    folder = federation.directory / "policy"
    s1.run("config delete -kind proxy-defaults -name global")
    _add(folder, {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
    warning = "ssh in dc2 changes from tcp to http"
    without_nodes = _token(s1, "writer", POLICY.format("write"))
    federation.sleep(5)  # The branch has to copy the token.
    assert warning in s1.try_run(f"config apply {folder}", token=without_nodes).output
    output = s1.try_run(f"config apply {folder}").output
    assert re.findall(r"(\w+) in dc\d changes", output) == ["ssh"]
    assert "till in dc2 keeps its protocol, but its callers in other datacenters change" in output
    assert "add -yes" in output
    assert not s1.get("/v1/config/proxy-defaults")
    assert warning in s1.run(f"config write {folder}/proxy-defaults-global.json")
    output = s1.run("config delete -kind proxy-defaults -name global")
    assert "ssh in dc2 changes from http to tcp" in output

    _add(folder, protocol("ssh", "tcp"), protocol("till"))
    assert "till in dc2 changes from grpc to http" in s1.run(f"config apply {folder}")
    t1.power_off()
    (folder / "proxy-defaults-global.json").unlink()
    assert "dc2 did not respond" in s1.try_run(f"config apply -prune {folder}").output
    s1.run(f"config apply -prune -yes {folder}")


@pytest.mark.nightly
@starts_from(one_server)
def test_2000_entries_are_one_command_and_a_larger_change_is_refused_whole(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    folder = federation.directory / "policy"
    for name in (f"service-{number}" for number in range(500)):
        sources = [{"Name": f"caller-{number}", "Action": "allow"} for number in range(5)]
        _add(folder, protocol(name), _allowing(name, "") | {"Sources": sources})
        _add(
            folder, *({"Kind": f"service-{kind}", "Name": name} for kind in ("resolver", "router"))
        )
    s1.run(f"config apply {folder}")
    kinds = ("service-defaults", "service-intentions", "service-resolver", "service-router")
    indexes = [row["ModifyIndex"] for kind in kinds for row in s1.get(f"/v1/config/{kind}")]
    assert (len(indexes), len(set(indexes))) == (2000, 1)
    meta = {f"key-{number}": "x" * 500 for number in range(60)}
    _add(folder, *(protocol(f"large-{number}") | {"Meta": meta} for number in range(300)))
    assert "too large for one transaction" in s1.try_run(f"config apply {folder}").output
    assert len(s1.get("/v1/config/service-defaults")) == 500


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_secondary_applies_to_the_primary_and_continues_after_a_promotion(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    c2 = federation["c2"]
    folder = federation.directory / "policy"
    writer = _token(s1, "writer", POLICY.format("write"))
    reader = _token(s1, "reader", POLICY.format("read"))
    files = TestAuthority(federation.directory).issue("site", ["a.test"])
    s1.put("/v1/config", inline_certificate("site", files))
    s1.run("intention create edge web")
    federation.until(lambda: c2.try_run(f"config export {folder}", token=reader))
    assert (
        "may not read the key"
        in c2.try_run(f"config export -private-keys {folder}", token=reader).output
    )
    assert "Nothing to change" in c2.run(f"config apply -prune {folder}", token=writer)

    _add(folder, protocol("web"), gateway(), http_route("site"), EXPORTS)
    assert c2.try_run(f"config diff {folder}", token=reader).status == 1
    c2.run(f"config apply {folder}", token=writer)
    assert s1.get("/v1/config/exported-services")
    assert not c2.get("/v1/config/exported-services")
    federation.until(lambda: s1.get("/v1/config/bound-api-gateway"))
    for token in (reader, writer):
        c2.run(f"config diff -prune {folder}", token=token)

    federation["t1"].run("federation promote dc2")
    federation.until(
        lambda: "former primary dc1" in c2.try_run(f"config apply {folder}", token=writer).output
    )
    c2.run(f"config apply -force {folder}", token=writer)
    (folder / "service-intentions/web.json").unlink()
    (folder / "http-route-site.json").unlink()
    c2.run(f"config apply -prune {folder}", token=writer)
    assert not c2.get("/v1/connect/intentions")
    assert not c2.get("/v1/config/http-route")


@starts_from(one_server)
def test_a_write_of_the_entry_mesh_keeps_the_requests_to_disconnect(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.run("intention disconnect web db")
    requests = s1.get("/v1/config/mesh")[0]["Meta"]
    _add(federation.directory, {"Kind": "mesh", "Name": "mesh", "Meta": {"team": "ops"}})
    s1.run(f"config write {federation.directory}/mesh-mesh.json")
    (stored,) = s1.get("/v1/config/mesh")
    assert stored["Meta"] == requests | {"team": "ops"}
    assert s1.get("/v1/config/mesh/mesh")["Meta"] == {"team": "ops"}  # Terraform compares this.
    change = {"Op": "delete", "Kind": "mesh", "Name": "mesh", "Index": stored["ModifyIndex"]}
    s1.put("/v1/internal/config/transaction", {"Directory": "ops", "Changes": [change]})
    assert s1.get("/v1/config/mesh")[0]["Meta"] == requests


@starts_from(one_server)
def test_a_token_changes_no_record_in_which_it_has_no_part(federation: Federation) -> None:
    s1 = federation["s1"]
    folder = federation.directory / "policy"
    _add(folder, _allowing("db", "vendor"))
    s1.run(f"config apply {folder}")
    s1.run("intention delete vendor db")
    stranger = _token(s1, "stranger", 'service "DB" { policy = "write" intentions = "write" }')
    before = _records(s1)
    victim = before[0]["ID"]
    own_entry = {"Op": "keep", "Kind": "service-defaults", "Name": "DB"}
    other_spelling = own_entry | {"Kind": "service-intentions", "Owner": victim}
    for body in (
        {"Directory": victim, "Revision": before[0]["Revision"], "Changes": [own_entry]},
        {"Directory": "own", "Changes": [other_spelling]},
    ):
        assert s1.http("PUT", "/v1/internal/config/transaction", body, stranger).status == 403
    assert _records(s1) == before


@starts_from(one_server)
def test_a_transaction_may_be_larger_than_one_write_but_none_of_its_entries(
    federation: Federation,
) -> None:
    s1 = federation["s1"]

    def status_of(count: int, size: int) -> int:
        meta = {f"key-{n}": "x" * 500 for n in range(size)}
        entries = [protocol(f"db-{n}") | {"Meta": meta} for n in range(count)]
        changes = [
            {"Op": "upsert", "Kind": entry["Kind"], "Name": entry["Name"], "Entry": entry}
            for entry in entries
        ]
        body = {"Directory": "large", "Changes": changes}
        return s1.http("PUT", "/v1/internal/config/transaction", body).status

    assert status_of(1, 3000) == 400
    assert status_of(50, 60) == 200
