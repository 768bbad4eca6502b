"""What the `acl` commands make of rows and flags."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.cli.acl import formats
from proconsul.cli.acl import support as s
from proconsul.cli.main import main
from proconsul.client.model import to_json
from proconsul.client.models import (
    ACLLink,
    ACLNodeIdentity,
    ACLRole,
    ACLServiceIdentity,
)
from proconsul.util.command_errors import CommandError
from tests.unit.cli.cli_support import fake_agent


def test_rows_by_the_beginning_of_their_ids() -> None:
    client = Mock()
    client.acl.roles.return_value = [ACLRole(id="aab", name="x"), ACLRole(id="aac", name="y")]
    assert s.role_id(client, "aac") == "aac"
    assert s.role_id(client, "z" * 36) == "z" * 36
    assert s.policy_id(client, "global-management") == s.POLICY_MANAGEMENT_ID
    assert s.id_by_name(client, "y", "role") == "aac"
    for part, text in (
        ("aa", "Partial role ID is not unique"),
        ("b", "No such role ID with prefix"),
    ):
        with pytest.raises(CommandError, match=text):
            s.role_id(client, part)


def test_identities_of_flags() -> None:
    parsed: Any = {"service-identity": ["web", "db:dc1,dc2"], "node-identity": ["n:dc1"]}
    assert to_json(s.service_identities(parsed)) == [
        {"ServiceName": "web"}, {"ServiceName": "db", "Datacenters": ["dc1", "dc2"]},
    ]  # fmt: skip
    assert to_json(s.node_identities(parsed)) == [{"NodeName": "n", "Datacenter": "dc1"}]
    for flags in ({"service-identity": ["a:b:c"]}, {"node-identity": ["a"]}):
        with pytest.raises(CommandError, match="Malformed"):
            (s.service_identities if "service-identity" in flags else s.node_identities)(flags)  # type: ignore[arg-type]


def test_merging_keeps_what_is_there() -> None:
    link = ACLLink(id="1", name="a")
    assert s.merged_links([link], [ACLLink(name="a"), ACLLink(id="2")]) == [link, ACLLink(id="2")]
    narrower = ACLServiceIdentity(service_name="web", datacenters=["x"])
    assert s.merged_services([ACLServiceIdentity(service_name="web")], [narrower]) == [narrower]
    nodes = [ACLNodeIdentity(node_name="n", datacenter=name) for name in "ab"]
    assert s.merged_nodes(nodes[:1], nodes) == nodes


def test_times_as_go_prints_them() -> None:
    for text, shown in (
        ("2026-11-23T02:42:56.158566921Z", "2026-11-23 02:42:56.158566921 +0000 UTC"),
        ("2026-11-23T02:42:56Z", "2026-11-23 02:42:56 +0000 UTC"),
        ("2026-11-23T02:42:56.50+02:00", "2026-11-23 02:42:56.5 +0200 +0200"),
    ):
        assert formats.go_time(text) == shown


def test_json_as_go_indents_it() -> None:
    assert formats.as_json({"a": "<&>é", "b": []}) == (
        '{\n    "a": "\\u003c\\u0026\\u003eé",\n    "b": []\n}'
    )
    assert formats.in_order(ACLRole.from_raw({"b": 1, "a": 2}), ("a", "b", "c", "d!")) == {
        "a": 2,
        "b": 1,
        "d": None,
    }


def test_a_bootstrap_may_take_the_secret_from_a_file(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    secret = "22eaeed1-bdbd-4651-724e-42ae6c43e387"  # a secret of tests
    (tmp_path / "secret").write_text(f"{secret}\n")
    with fake_agent(monkeypatch) as agent:
        token = {
            "AccessorID": "a", "SecretID": secret, "Description": "", "Local": False,
            "CreateTime": "2026-11-23T02:42:56Z",
        }  # fmt: skip
        agent.responses["/v1/acl/bootstrap"] = 200, token
        assert main(["acl", "bootstrap", str(tmp_path / "secret")]) == 0
    assert json.loads(agent.requests[0][2]) == {"BootstrapSecret": secret}
    assert secret in capsys.readouterr().out


def test_an_update_keeps_policies_and_roles_that_it_does_not_mention(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Consul #16288."""
    links = {"Policies": [{"ID": "p"}], "Roles": [{"ID": "r"}]}
    path = f"/v1/acl/token/{'a' * 36}"
    with fake_agent(monkeypatch) as agent:
        agent.responses = {path: (200, links), f"PUT {path}": (500, "")}
        agent.responses["/v1/acl/replication"] = (200, {"SourceDatacenter": "dc1"})
        main(["acl", "token", "update", "-id", "a" * 36, "-description=x"])
    assert links.items() <= json.loads(agent.requests[-1][2]).items()
