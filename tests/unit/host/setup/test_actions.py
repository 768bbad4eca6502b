"""The actions of `setup` do what their descriptions say, and no more."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.config.load import load_config
from proconsul.domain.enrolment.machines import NEEDS_STATE, STARTS_EMPTY
from proconsul.host.changes.executor import Executor
from proconsul.host.setup import enrolment, startup
from proconsul.host.setup.enrolment_actions import Enrol
from proconsul.host.setup.file_actions import DeleteData, SetRaftStateAside
from proconsul.host.setup.this_machine import SetupResult
from tests.unit.host.setup.test_planner import ADDRESS, CLIENT, GATEWAY, LINE, SERVER, preview, spec


def test_a_former_server_keeps_its_state_and_its_local_gossip(tmp_path: Path) -> None:
    desired = spec(CLIENT, directory=tmp_path)
    for name in (
        "raft/data.mdb",
        "serf/local.keyring",
        "serf/remote.keyring",
        "serf/remote.snapshot",
    ):
        (desired.data / name).parent.mkdir(parents=True, exist_ok=True)
        (desired.data / name).touch()
    Executor(print, print).run([SetRaftStateAside(desired), DeleteData(desired, "serf/remote.*")])
    state, keyring = sorted(desired.data.glob("*/*"))
    assert state.match("raft.set-aside-*/data.mdb")
    assert keyring.name == "local.keyring"


@pytest.mark.parametrize(
    ("options", "has_log", "start"),
    [
        ({}, False, NEEDS_STATE),
        ({}, True, ""),
        ({"snapshot": "last.snap"}, False, ""),
        ({"starts_empty": True}, True, STARTS_EMPTY),
    ],
)
def test_a_server_tells_the_primary_whether_it_brings_state(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    options: dict[str, Any],
    has_log: bool,
    start: str,
) -> None:
    desired = spec(SERVER, directory=tmp_path, **options)
    if has_log:
        (desired.data / "raft").mkdir(parents=True)
    monkeypatch.setattr(enrolment, "enrol", enrol := Mock(side_effect=TimeoutError))
    with pytest.raises(TimeoutError):
        Executor(print, print).run([Enrol(desired, LINE, 8301, was_set_up=False)])
    assert enrol.call_args.args[1].start == start
    assert (desired.config / "join-key.pem").exists()  # The server may have listed it.


@pytest.mark.parametrize(
    ("flags", "waits"),
    [
        ("-server", True),
        ("-retry-join=10.0.0.2", True),
        ("", False),
        ("-server -bootstrap-expect=3", False),
    ],
)
def test_setup_waits_only_if_the_agent_can_have_a_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: str, waits: bool
) -> None:
    monkeypatch.setattr(startup, "wait_until_ready", wait := Mock())
    executor = Executor(print, print)
    executor.config = load_config(
        [f"-data-dir={tmp_path}", f"-bind={ADDRESS}", *flags.split()]
    ).config
    executor.run([startup.WaitUntilReady(spec(SERVER, directory=tmp_path))])
    assert wait.called == waits


@pytest.mark.parametrize("directory", [None, Path("/srv/agent")])
def test_the_printed_gateway_gets_a_token_file_only_if_it_can_read_that(
    directory: Path | None,
) -> None:
    desired = spec(GATEWAY, directory=directory)
    command = SetupResult(desired, preview(desired.machine), is_first_run=True).gateway_command()
    assert ("-token-file" in command) == bool(directory)
    assert "-admin-bind" in command
