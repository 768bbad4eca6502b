"""The generated methods and models: they are current, light and typed, and they lose no field."""

import copy
import inspect
import json
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from proconsul.client import ApiResponse, calls, models
from proconsul.client.api import ApiGroups
from proconsul.interfaces.http.openapi import describe
from scripts.client.packages import ROOT, existing_files, generate
from tests.support.plugin_users import client_examples

USER_CODE = """
from typing import assert_type

assert_type(client.kv.get("a"), models.KVPair | None)
assert_type(calls.kv.keys(), ApiCall[list[str]])
assert_type(client.federation.invite("dc2", roles=["server"], uses=1).line, str)
assert_type(next(client.watch(calls.health.service("web")))[0].service.port, int)
client.kv.put("a", 1)  # type: ignore[arg-type]
client.kv.get("a", other=True)  # type: ignore[call-arg]
client.lock("a", ttl="1s")  # type: ignore[call-arg]
models.Node(other="a")  # type: ignore[call-arg]
models.Node().other = "a"  # type: ignore[attr-defined]
models.Unknown  # type: ignore[attr-defined]

async def read(client: AsyncClient) -> None:
    assert_type(await client.kv.text("a"), str | None)
    client.kv.put("a")  # type: ignore[unused-coroutine]
"""


@pytest.mark.ci
def test_the_generated_files_are_current() -> None:
    expected = generate(describe())
    found = {path: path.read_text() for path in existing_files()}
    stale = [path.name for path in expected | found if expected.get(path) != found.get(path)]
    assert not stale, "run `make client`"


def test_every_method_builds_its_call_and_decodes_an_empty_response() -> None:
    groups = [getattr(calls, name) for name in vars(ApiGroups) if name[0] != "_"]
    methods = [getattr(group, name) for group in groups for name in dir(group) if name[0] != "_"]
    assert len(methods) > 150
    for method in methods:
        parameters = inspect.signature(method).parameters.values()
        call = method(**{given.name: "x" for given in parameters if given.default is given.empty})
        assert method.__doc__
        assert "{" not in call.path
        ApiResponse(call, 200, {}).result()


def test_reading_any_absent_field_changes_nothing() -> None:
    for name in models.__all__:
        model = getattr(models, name)()
        for field in inspect.get_annotations(type(model)):
            value = getattr(model, field)
            assert not getattr(value, "raw", value)
        assert model.raw == {}


def test_changes_keep_unknown_fields_and_their_order() -> None:
    service = models.NodeService.from_raw({"Future": 1, "Tags": None, "Meta": None, "Port": 1})
    assert service.meta == {}
    service.tags.append("a")
    service.proxy.upstreams.append(models.Upstream(local_bind_port=2))
    service.port = 0
    proxy = {"Upstreams": [{"LocalBindPort": 2}]}
    expected = {"Future": 1, "Tags": ["a"], "Meta": None, "Port": 0, "Proxy": proxy}
    assert json.dumps(service.raw) == json.dumps(expected)
    assert pickle.loads(pickle.dumps(service)) == copy.deepcopy(service) == service


def test_a_mistake_is_not_ignored() -> None:
    with pytest.raises(AttributeError, match="Node has no field 'name'"):
        models.Node(name="a")
    with pytest.raises(TypeError, match="expected bytes or str"):
        calls.kv.put("a", 5)


def test_only_given_fields_are_sent() -> None:
    call = calls.session.create(body={"Name": "a", "TTL": "1s"}, name="b", node_checks=())
    assert json.loads(call.body) == {"Name": "b", "TTL": "1s", "NodeChecks": []}


def test_repr_shows_no_secret() -> None:
    secrets = [
        models.ACLToken(secret_id="hidden"),
        models.BootstrapToken(id="hidden"),
        models.LegacyToken(id="hidden"),
        models.CreatedInvitation(line="hidden"),
        models.GenerateTokenResponse(peering_token="hidden"),
        models.IssuedCert(private_key_pem="hidden"),
        models.KeyringResponse(keys={"hidden": 1}, primary_keys={"hidden": 1}),
        models.KeyringChange(key="hidden"),
        models.CAConfiguration(config={"Token": "hidden"}),
        calls.acl.login(bearer_token="hidden"),
    ]
    assert "hidden" not in repr(secrets)
    assert repr(models.KVPair(key="a", value=b"hidden")) == "KVPair(key='a', value=...)"


def test_the_synchronous_client_imports_nothing_heavy() -> None:
    script = (
        "import sys; from proconsul.client import Client, calls; client = Client();"
        " client.lock('a'); client.registration('a'); client.watch(calls.kv.get('a')); print(*sys.modules)"
    )
    loaded = set(subprocess.check_output([sys.executable, "-c", script], text=True).split())
    assert "proconsul.client.api.session" in loaded
    assert not loaded & {
        "asyncio",
        "dataclasses",
        "msgspec",
        "httpcore",
        "proconsul.client.api.acl",
    }


@pytest.mark.ci
def test_mypy_accepts_the_guide_and_finds_mistakes(tmp_path: Path) -> None:
    """An unused `type: ignore` is an error, so each one proves that its mistake is found."""
    (tmp_path / "user.py").write_text(client_examples() + USER_CODE)
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "user.py"]
    environment = {"MYPYPATH": str(ROOT / "src")}
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout
