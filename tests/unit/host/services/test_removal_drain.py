"""`services remove` cuts a call only if it is forced, whatever else has failed."""

import socket
from collections.abc import Iterator
from itertools import repeat
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.client import ApiError
from proconsul.host.drain import envoy, maintenance, waiting
from proconsul.host.drain.envoy import EnvoyError, Load
from proconsul.host.services import definition, lifecycle, proxies, service_tokens
from proconsul.host.services.definition import Definition
from proconsul.util.command_errors import CommandError

API = Definition(name="api", id="api", port=80, check_path="", upstreams=(), token="secret")


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Its `envoy` is the admin interface of the only instance, and its `drain` is the maintenance."""
    machine = Mock(folder=tmp_path / "config", directory=tmp_path, has_units=False)
    machine.config.data_dir = tmp_path
    (machine.folder / "tokens").mkdir(parents=True)
    definition.path_of(machine.folder, "api").write_text(definition.encode(API.document()))
    machine.locate.return_value = Mock(proxy=Mock(meta={}), has_replacement=bool), "admin"
    monkeypatch.setattr(proxies, "admin_address", lambda *_: f"unix://{tmp_path}")
    monkeypatch.setattr(proxies, "Envoy", lambda _: machine.envoy)
    monkeypatch.setattr(proxies, "locate", machine.locate)
    monkeypatch.setattr(maintenance, "drain", machine.drain)
    monkeypatch.setattr(service_tokens, "retire", machine.retire)
    monkeypatch.setattr(waiting, "POLL_S", 0)
    return machine


def is_removed(machine: Mock, calls: Iterator[int], **options: float) -> bool:
    machine.envoy.load.side_effect = (Load(calls=count) for count in calls)
    try:
        lifecycle.remove(machine, "api", print, **options)
    except CommandError as error:
        print(error)
    exists = definition.path_of(machine.folder, "api").exists()
    assert machine.retire.called != exists
    return not exists


@pytest.mark.parametrize("failing", ["nothing", "locate", "drain"])
def test_an_open_call_keeps_the_service(
    machine: Mock, failing: str, capsys: pytest.CaptureFixture[str]
) -> None:
    getattr(machine, failing).side_effect = ApiError("no servers")
    assert not is_removed(machine, repeat(1), timeout_s=0.01)
    assert "still open (1) after 0.01 s. Repeat the command" in capsys.readouterr().out


@pytest.mark.parametrize("failing", ["nothing", "locate", "drain"])
def test_the_service_goes_when_its_last_call_has_ended(machine: Mock, failing: str) -> None:
    getattr(machine, failing).side_effect = ApiError("no servers")
    assert is_removed(machine, iter([2, 2, 1, 0, 0]))


def test_the_only_instance_gets_no_new_calls_during_the_wait(machine: Mock) -> None:
    assert is_removed(machine, iter([1, 0, 0]))
    assert machine.drain.call_args.kwargs["is_forced"]


def test_force_cuts_the_calls_and_says_so(
    machine: Mock, capsys: pytest.CaptureFixture[str]
) -> None:
    assert is_removed(machine, repeat(1), timeout_s=0, is_forced=True)
    assert "still open (1) after 0 s, and are cut" in capsys.readouterr().out


def test_calls_that_cannot_be_counted_keep_the_service(machine: Mock) -> None:
    machine.envoy.load.side_effect = EnvoyError("no statistics")
    with pytest.raises(CommandError, match="Nothing was removed, because calls to api may be open"):
        lifecycle.remove(machine, "api", print)


@pytest.mark.parametrize("is_running", [False, True], ids=["killed", "too busy to respond"])
def test_only_a_stopped_sidecar_is_known_to_have_no_calls(
    machine: Mock, is_running: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(proxies, "admin_address", lambda *_: "unix://admin.sock")
    monkeypatch.setattr(proxies, "Envoy", envoy.Envoy)
    monkeypatch.setattr(envoy, "TIMEOUT_S", 0.01 if is_running else 10)
    with socket.socket(socket.AF_UNIX) as admin:
        admin.bind("admin.sock")
        if is_running:
            admin.listen()
        assert is_removed(machine, repeat(1)) != is_running
