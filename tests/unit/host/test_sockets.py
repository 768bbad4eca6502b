"""The Unix sockets between the agent of `setup` and its Envoys."""

import socket
from pathlib import Path

import pytest

from proconsul.app.socket_directory import prepare_socket
from proconsul.cli.tokens import with_guarded_token
from proconsul.client import AgentAbsentError, ApiError, Client, ConnectionSettings
from proconsul.host import sockets, texts
from proconsul.runtime import portable
from proconsul.util import socket_paths
from proconsul.util.errors import ConfigError


@pytest.mark.parametrize("mode", [0o770, 0o707, 0o1777])
def test_the_agent_refuses_a_directory_that_others_can_change(tmp_path: Path, mode: int) -> None:
    directory = tmp_path / "sockets"
    prepare_socket(str(directory), socket_paths.GRPC)
    assert directory.stat().st_mode & 0o777 == 0o700
    directory.chmod(mode)
    with pytest.raises(ConfigError, match="another user can replace"):
        prepare_socket(str(directory), socket_paths.GRPC)


def test_no_token_goes_to_another_users_socket_even_at_a_long_path(tmp_path: Path) -> None:
    path = tmp_path / ("long" * 40) / socket_paths.HTTP
    settings = ConnectionSettings(str(path), "unix", "secret", timeout_s=1, listening_user="daemon")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(prepare_socket(str(path.parent), path.name))
        listener.listen()
        with pytest.raises(AgentAbsentError, match="no token was sent"):
            Client(settings).agent.info()
        with listener.accept()[0] as connection:
            assert connection.recv(1) == b""


def test_only_a_machine_of_setup_guards_the_usual_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket_paths, "SYSTEM_DIRECTORY", str(tmp_path))
    usual = ConnectionSettings(token="secret")
    assert with_guarded_token(usual).listening_user == "proconsul"
    assert not with_guarded_token(usual._replace(address="10.0.0.1:8500")).listening_user
    tmp_path.rmdir()
    assert not with_guarded_token(usual).listening_user


def test_an_envoy_that_was_not_checked_does_not_count_as_protected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = portable.shorten_socket_path(str(tmp_path / "admin.sock"))
    monkeypatch.setattr(texts, "admin_socket", lambda _: path)
    monkeypatch.setattr(sockets, "ADMIN_TIMEOUT_S", 0.05)
    assert not sockets.is_protected(texts.GATEWAY_UNIT)
    with socket.create_server(path, family=socket.AF_UNIX), pytest.raises(ApiError):
        sockets.is_protected(texts.GATEWAY_UNIT)
