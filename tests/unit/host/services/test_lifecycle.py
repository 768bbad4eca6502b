"""`services add` and `services remove` replace and delete only their own files and tokens."""

import threading
from copy import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.client import ApiError
from proconsul.client.models import HealthCheck
from proconsul.host import system as host
from proconsul.host.services import definition, lifecycle, ports, service_tokens
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.services.planning import InstanceRequest
from proconsul.util.command_errors import CommandError

WEB = Definition(name="web", id="v1", port=80, check_path="", upstreams=(), token="shared")


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """It has the instances v1 and v2 of `web`."""
    folder = tmp_path / "config"
    machine = Mock(folder=folder, directory=tmp_path, has_units=False, lacks_sockets=lambda: False)
    machine.config.data_dir = tmp_path
    monkeypatch.setattr(lifecycle, "drain_for_removal", Mock())
    monkeypatch.setattr(service_tokens, "retire", machine.retire)
    (folder / "tokens").mkdir(parents=True)
    for name in ("v1", "v2"):
        definition.path_of(folder, name).write_text(
            definition.encode(replace(WEB, id=name).document())
        )
        (folder / f"tokens/service-{name}").write_text("shared\n")
    return machine


def files(machine: Mock) -> dict[str, str]:
    return {path.name: path.read_text() for path in machine.folder.rglob("service-*")}


def test_the_last_instance_revokes_the_token_even_after_an_interruption(machine: Mock) -> None:
    lifecycle.remove(machine, "v1", print)
    assert files(machine).keys() == {"service-v2.json", "service-v2"}
    assert not machine.retire.called
    machine.retire.side_effect = [ApiError("no primary"), None]
    with pytest.raises(ApiError):
        lifecycle.remove(machine, "v2", print)
    lifecycle.remove(machine, "v2", print)
    assert "shared" in machine.retire.call_args.args[1]
    assert not files(machine)


@pytest.mark.parametrize(
    ("name", "refusal"),
    [("web", "one of these: v1, v2"), ("own", "was not added"), ("v1", "stopped")],
)
def test_a_refused_removal_deletes_nothing(machine: Mock, name: str, refusal: str) -> None:
    (machine.folder / "service-own.json").write_text('{"service": {"name": "own"}}')
    machine.agent().agent.info.side_effect = ApiError("stopped")
    before = files(machine)
    with pytest.raises(CommandError, match=refusal):
        lifecycle.remove(machine, name, print)
    assert files(machine) == before


@pytest.mark.parametrize(
    ("text", "refusal"),
    [
        ("{}", "by hand"),
        (definition.encode(WEB.document()).replace("managed-by", "was-by"), "by hand"),
        (definition.encode(replace(WEB, name="api").document()), "an instance of api"),
    ],
    ids=["written", "disowned", "other service"],
)
def test_a_definition_of_other_origin_is_not_replaced(
    machine: Mock, text: str, refusal: str
) -> None:
    definition.path_of(machine.folder, "v1").write_text(text)
    with pytest.raises(CommandError, match=refusal):
        lifecycle.add(machine, InstanceRequest(name="web", id="v1", port=81), print)
    assert files(machine)["service-v1.json"] == text


def test_a_command_waits_for_another_one(machine: Mock) -> None:
    is_waiting = threading.Event()
    removal = threading.Thread(
        target=lifecycle.remove, args=(machine, "v1", lambda _: is_waiting.set())
    )
    with host.locked(machine.folder):
        removal.start()
        assert is_waiting.wait(30)
        assert "service-v1.json" in files(machine)
    removal.join()
    assert "service-v1.json" not in files(machine)


def test_a_rejected_service_definition_is_rolled_back(machine: Mock) -> None:
    before = files(machine)
    machine.agent().agent.reload.side_effect = ApiError("invalid")
    for name in ("v1", "new"):
        with pytest.raises(ApiError):
            lifecycle._register(machine, replace(WEB, id=name, port=81))
    assert files(machine) == before


@pytest.mark.parametrize("text", ["", "a b", "api:", "api:1023", "api:65536", "api.a.b"])
def test_a_malformed_upstream_is_refused(text: str) -> None:
    assert [DeclaredUpstream.parse(f"api:{port}").port for port in (1024, 65535)] == [1024, 65535]
    with pytest.raises(CommandError, match="-upstream"):
        DeclaredUpstream.parse(text)


def test_a_service_that_does_not_become_ready_shows_the_output_of_its_check(
    machine: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports, "hosts_at", lambda _: ["127.0.0.1"])
    monkeypatch.setattr(ports, "is_listening", lambda _: True)
    output = "HTTP GET http://127.0.0.1:80/helth: 404 Not Found\n\x1b"
    machine.agent().health.node.return_value = [
        HealthCheck(check_id="service:v1", service_id="v1", status="critical", output=output),
        HealthCheck(check_id="port", service_id="v1-sidecar-proxy", status="passing"),
    ]
    with pytest.raises(
        lifecycle.ServiceNotReadyError, match=r"critical: .*helth: 404 Not Found \?$"
    ):
        lifecycle.wait_until_ready(machine, WEB, 0, print)
