"""Logins and the later ACL commands through a client agent, with our command line and with Consul's."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.interop.acl_support import call, call_json, cli
from tests.interop.agent_support import OURS, THEIRS, AgentProcess, needs_consul, until
from tests.interop.login_support import acl, login, may_register, run, secure_client
from tests.support.issuer_support import Issuer

pytestmark = [*needs_consul, pytest.mark.ci]


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with secure_client(tmp_path_factory.mktemp("logins")) as client:
        yield client


@pytest.mark.parametrize("program", [OURS, THEIRS], ids=["ours", "consul"])
def test_a_program_logs_in_and_out(
    agent: AgentProcess, program: tuple[str, ...], tmp_path: Path
) -> None:
    issuer = Issuer()
    manage = partial(acl, agent, program=program)
    command = partial(run, agent, program=program)
    manage("auth-method create -name ci -type jwt", "-config", json.dumps(issuer.config()))
    method = manage("auth-method update -name ci -max-token-ttl 5m")
    assert (method["MaxTokenTTL"], method["Config"]) == ("5m0s", issuer.config())
    rule = manage("binding-rule create -method ci -bind-name ${value.name}")["ID"]
    manage(f"binding-rule update -id {rule[:8]} -selector 'value.team == shop'")
    assert login(agent, "ci", issuer.sign())[0] == 403

    bearer = tmp_path / "jwt"
    sink = tmp_path / "token"
    bearer.write_text(issuer.sign(team="shop") + "\n")
    command(f"login -method ci -bearer-token-file {bearer} -token-sink-file {sink} -meta job=1")
    assert sink.stat().st_mode & 0o777 == 0o600
    assert may_register(agent, sink.read_text(), "web")
    assert not may_register(agent, sink.read_text(), "db")
    command(f"logout -token-file {sink}")
    until(lambda: not may_register(agent, sink.read_text(), "web"))

    unwritable = f"login -method ci -bearer-token-file {bearer} -token-sink-file {bearer}/token"
    assert "Error writing token" in cli(agent, OURS, *unwritable.split())[2]
    assert not call_json(agent, "GET", "/v1/acl/tokens?authmethod=ci")
    command(f"acl binding-rule delete -id {rule}")
    command("acl auth-method delete -name ci")
    assert not manage("auth-method list")


def test_templated_policies_work_in_tokens_roles_and_rules(
    agent: AgentProcess, tmp_path: Path
) -> None:
    assert "builtin/dns" in run(agent, "acl templated-policy list")
    assert "{{.Name}}" in run(agent, "acl templated-policy read -name builtin/node -meta")
    assert 'node "a"' in run(agent, "acl templated-policy preview -name builtin/node -var name:a")
    assert call(agent, "GET", "/v1/acl/templated-policies", token="")[0] == 403
    (file := tmp_path / "policies.hcl").write_text(
        'TemplatedPolicy "builtin/service" { Name = "a" }\nTemplatedPolicy "builtin/service" { Name = "b" }\n'
        'TemplatedPolicy "builtin/dns" {}'
    )
    role = acl(agent, f"role create -name r -templated-policy-file {file}")
    acl(agent, f"role update -id {role['ID']} -append-templated-policy builtin/service -var name:c")
    token = acl(agent, "token create -role-name r -templated-policy builtin/service -var name:d")
    accessor = f"-accessor-id {token['AccessorID']}"
    acl(agent, f"token update {accessor} -replace-templated-policy builtin/service -var name:e")
    secret = acl(agent, f"token clone {accessor}")["SecretID"]
    assert [name for name in "abcde" if may_register(agent, secret, name)] == list("abce")
    assert len(call_json(agent, "GET", "/v1/acl/tokens?servicename=e")) == 2
    assert 'service "c-sidecar-proxy"' in run(agent, f"acl token read {accessor} -expanded")

    issuer = Issuer()
    acl(agent, "auth-method create -name t -type jwt", "-config", json.dumps(issuer.config()))
    target = "-bind-type templated-policy -bind-name builtin/service -bind-vars name=${value.name}"
    acl(agent, f"binding-rule create -method t {target}")
    assert may_register(agent, login(agent, "t", issuer.sign())[1]["SecretID"], "web")
    run(agent, "acl auth-method delete -name t")


def test_appending_to_a_token_keeps_everything_else(agent: AgentProcess) -> None:
    assert call(agent, "GET", "/v1/acl/policy/name/team/mesh")[0] == 404
    acl(agent, "policy create -name team/mesh", "-rules", 'mesh = "write"')
    token = acl(agent, "token create -policy-name builtin/global-read-only -service-identity web")
    entry = {"Kind": "proxy-defaults", "Name": "global"}
    assert call(agent, "PUT", "/v1/config", entry, token["SecretID"])[0] == 403
    token = acl(
        agent, f"token update -accessor-id {token['AccessorID']} -append-policy-name team/mesh"
    )
    assert (len(token["Policies"]), len(token["ServiceIdentities"])) == (2, 1)
    assert call(agent, "PUT", "/v1/config", entry, token["SecretID"])[0] == 200
    assert token["SecretID"] in run(agent, "acl token list")
