"""A proxy with a person's token serves only her own user."""

import os
import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.client import ApiError
from proconsul.mesh.builtin_proxy.local_callers import LocalCallers
from proconsul.net.socket_users import connecting_users
from proconsul.runtime import portable
from proconsul.util.address import Address

ADA = Mock(description="person ada")


def proxy_of(user: int, *responses: object) -> LocalCallers:
    """Returns the check of a proxy that runs as this user. The test's sockets keep their real one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: user)
        return LocalCallers(Mock(execute=AsyncMock(side_effect=responses)))


@contextmanager
def connection() -> Iterator[tuple[socket.socket, Address, int]]:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as caller,
    ):
        yield caller, caller.getsockname(), server.getsockname()[1]


async def test_a_persons_proxy_admits_her_user_and_no_other() -> None:
    with connection() as (_, source, port):
        assert await proxy_of(os.geteuid(), ADA).admits(source, port)
        assert not await proxy_of(os.geteuid() + 1, ADA).admits(source, port)


async def test_a_caller_cannot_hide_its_user_by_closing_its_socket() -> None:
    with connection() as (caller, source, port):
        caller.shutdown(socket.SHUT_WR)
        assert await proxy_of(os.geteuid(), ADA).admits(source, port)
        caller.close()
        assert not await proxy_of(0, ADA).admits(source, port)


async def test_under_sudo_the_invoking_user_is_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_UID", "1000")
    monkeypatch.setattr("proconsul.net.netlink.connecting_users", lambda *_: {1000})
    assert await proxy_of(0, ADA).admits(("127.0.0.1", 1), 2)
    assert not await proxy_of(1001, ADA).admits(("127.0.0.1", 1), 2)


async def test_another_machine_is_admitted_because_she_has_chosen_to_listen_there() -> None:
    assert await proxy_of(1000, ADA).admits(("192.0.2.7", 40000), 5432)


async def test_other_users_are_admitted_only_once_the_token_is_known_to_be_a_services() -> None:
    deleted = ApiError("ACL not found", status=403)
    proxy = proxy_of(os.geteuid() + 1, deleted, Mock(description="web"))
    with connection() as (_, source, port):
        assert [await proxy.admits(source, port) for _ in range(3)] == [False, True, True]
        without_acls = proxy_of(os.geteuid() + 1, ApiError("ACL support disabled", status=401))
        assert await without_acls.admits(source, port)


@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("lsof"), reason="lsof is not installed")
def test_without_linux_lsof_names_the_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(portable, "IS_LINUX", False)
    with connection() as (_, source, port):
        assert connecting_users(source, port) == {os.geteuid()}
        assert not connecting_users(("127.0.0.2", source[1]), port)
