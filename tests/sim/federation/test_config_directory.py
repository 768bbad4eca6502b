"""A directory of config entries, with ACLs, client agents, secondaries and branches (ADR 85)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.sim.federation.layouts import client_in_secondary, hub_and_branch, starts_from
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


@starts_from(hub_and_branch)
def test_a_token_that_sees_or_writes_only_a_part_changes_nothing(federation: Federation) -> None:
    s1 = federation["s1"]
    folder = federation.directory / "policy"
    s1.run("intention create -deny web db")
    _add(folder, protocol("a"), protocol("z"))
    blind = _token(s1, "blind", POLICY.format("write") + 'service "db" { policy = "deny" }')
    weak = _token(s1, "weak", POLICY.format("read") + 'service "a" { policy = "write" }')
    for verb in ("export", "diff", "apply"):
        output = s1.try_run(f"config {verb} {folder}", token=blind).output
        assert "may not read all service-intentions" in output
        assert "Use a token" in s1.try_run(f"config {verb} -token= {folder}", token="").output
    output = s1.try_run(f"config apply {folder}", token=weak).output
    assert "refuses to create the service-defaults z" in output
    result = federation["t1"].try_run(f"config apply {folder}")
    assert "outside of a branch" in result.output
    assert not s1.get("/v1/config/service-defaults")
    _add(folder, {"Kind": "ingress-gateway", "Name": "in"})
    assert "do not get this entry" in s1.run(f"config apply {folder}")


@pytest.mark.slow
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
    federation.until(lambda: c2.try_run(f"config apply -prune {folder}", token=writer))
    (folder / "service-intentions/web.json").unlink()
    (folder / "http-route-site.json").unlink()
    c2.run(f"config apply -prune {folder}", token=writer)
    assert not c2.get("/v1/connect/intentions")
    assert not c2.get("/v1/config/http-route")
