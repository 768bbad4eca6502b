"""Every resource and data source of Terraform's provider, except those of features that we refuse."""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.acl_support import call, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until
from tests.interop.terraform_support import FILES, MESH_RULES, Terraform, https_client
from tests.support.issuer_support import Issuer, public_pem

pytestmark = [pytest.mark.peer, pytest.mark.nightly]

ENTERPRISE = {
    "admin_partition", "license", "namespace", "namespace_policy_attachment", "namespace_role_attachment",
    "network_area", "network_area_members", "network_segments",
}  # fmt: skip
RESOURCE_API = {"config_entry_v2_exported_services"}
RULES_AND_OUTPUTS = {
    "keys": ('key_prefix "app/" { policy = "write" }', ["2", "db.example"]),
    "catalog": (
        "\n".join(
            f'{kind}_prefix "" {{ policy = "write" }}' for kind in ("node", "service", "query")
        ),
        ["db", "db", "5432", "192.0.2.1", "passing"],
    ),
    "operator": ('operator = "write"', ["c1", "c1", "s1", ["dc1"], []]),
    "acl": ('acl = "write"', ["jwt", ["dc1"], "keys", "web", 36]),
    "mesh": (MESH_RULES, ["http"]),
    "entries": (MESH_RULES, ["allow"]),
    "sites": (MESH_RULES, ["dc:shop1/till", "dc:shop2/till"]),
}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with https_client(tmp_path_factory.mktemp("agents")) as client:
        yield client


@pytest.mark.parametrize("name", RULES_AND_OUTPUTS)
def test_resources_are_created_updated_and_destroyed(
    agent: AgentProcess, tmp_path: Path, name: str
) -> None:
    rules, output = RULES_AND_OUTPUTS[name]
    terraform = Terraform(tmp_path, agent, name, rules, public_key=public_pem(Issuer().key))
    terraform.converge()
    assert terraform.converge(revision=2) == output
    terraform.destroy()


def test_a_peering_and_the_entries_that_name_it(agent: AgentProcess, tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        peer = ready(agents.server(OURS, "acme"))
        rules = MESH_RULES + '\npeering = "write"'
        terraform = Terraform(
            tmp_path, agent, "peering", rules, peer_address=f"{peer.address}:8500"
        )
        terraform.converge()
        assert terraform.converge(revision=2) == ["acme", True]
        until(lambda: peer.get("/v1/peering/shop")["State"] == "ACTIVE")
        terraform.destroy()
        until(lambda: not peer.get("/v1/peerings"))


def test_fields_that_the_provider_drops_do_not_widen_a_stored_intention(
    agent: AgentProcess, tmp_path: Path
) -> None:
    source = {"Name": "contractor", "Action": "allow", "DestinationDatacenter": "factory1"}
    entry = {"Kind": "service-intentions", "Name": "plc", "Sources": [source]}
    terraform = Terraform(tmp_path, agent, "provider", MESH_RULES)
    resource = {"kind": "service-intentions", "name": "plc", "config_json": json.dumps(entry)}
    document = {"resource": {"consul_config_entry": {"plc": resource}}}
    (tmp_path / "plc.tf.json").write_text(json.dumps(document))
    call_json(agent, "PUT", "/v1/config", entry)
    with pytest.raises(AssertionError, match="dc:factory1/plc from contractor"):
        terraform.run("apply", "-auto-approve")
    call_json(agent, "DELETE", "/v1/config/service-intentions/plc")


def test_the_files_cover_the_schema_of_the_provider(agent: AgentProcess, tmp_path: Path) -> None:
    printed = Terraform(tmp_path, agent, "keys", "").run("providers", "schema", "-json")
    (schema,) = json.loads(printed)["provider_schemas"].values()
    files = "".join((FILES / f"{name}.tf").read_text() for name in (*RULES_AND_OUTPUTS, "peering"))
    for block, key in (("resource", "resource_schemas"), ("data", "data_source_schemas")):
        offered = {name.removeprefix("consul_") for name in schema[key]}
        assert (
            set(re.findall(rf'{block} "consul_(\w+)"', files))
            == offered - ENTERPRISE - RESOURCE_API
        )


def test_the_example_of_the_guide_works_with_its_rules(agent: AgentProcess, tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/how-to/integrations.md").read_text(encoding="utf-8")
    guide = page.partition("\n## Terraform\n")[2]
    rules, example = re.findall(r"(?s)```hcl\n(.*?)```", guide)
    terraform = Terraform(tmp_path, agent, "provider", rules)
    (tmp_path / "provider.tf").write_text(example)
    terraform.run("apply", "-auto-approve")
    terraform.run("plan", "-detailed-exitcode")
    assert call(agent, "GET", "/v1/kv/web/greeting?raw")[2] == "hello"
    terraform.destroy()
