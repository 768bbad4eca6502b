"""The fallbacks for other systems than Linux keep data durable and secrets private."""

import ctypes
import errno
import fcntl
import os
import pwd
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.config import sockaddr
from proconsul.runtime import portable
from proconsul.runtime.listeners import is_port_of, is_socket_of


@pytest.fixture(autouse=True)
def without_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(portable, "IS_LINUX", False)
    monkeypatch.setattr(portable, "PROC", "/proc/absent")


def test_a_listener_whose_user_is_unknown_is_not_trusted() -> None:
    user = pwd.getpwuid(os.geteuid()).pw_name
    near, far = socket.socketpair()
    with near, far, socket.create_server(("127.0.0.1", 0)) as listener:
        assert not is_socket_of(user, near)
        assert not is_port_of(user, listener.getsockname()[1])


def test_the_file_of_a_secret_is_private_and_temporary() -> None:
    with portable.private_path(b"key") as name:
        path = Path(name)
        assert [path.read_bytes(), path.read_bytes()] == [b"key", b"key"]
        assert path.stat().st_mode & 0o777 == 0o600
    assert not path.exists()


def test_fsync_replaces_only_an_unsupported_full_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    results = [0, OSError(errno.EIO, "lost"), OSError(errno.ENOTSUP, "unsupported")]
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", Mock(side_effect=results))
    monkeypatch.setattr(os, "fsync", fsync := Mock())
    portable.sync_data(7)
    with pytest.raises(OSError, match="lost"):
        portable.sync_data(7)
    fsync.assert_not_called()
    portable.sync_data(7)
    fsync.assert_called_once_with(7)


def test_a_mask_of_macos_ends_at_its_length(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(portable, "IS_MACOS", True)
    address = ctypes.create_string_buffer(bytes([16, socket.AF_INET, 0, 0, 10, 1, 2, 3]), 16)
    mask = ctypes.create_string_buffer(bytes([6, 0, 0, 0, 255, 240]) + b"unrelated")
    found = portable.read_interface_address(ctypes.addressof(address), ctypes.addressof(mask))
    assert found == (bytes([10, 1, 2, 3]), 12)


def test_the_interfaces_of_this_system_include_loopback() -> None:
    assert ("127.0.0.1", 8) in [(str(row.address), row.mask_bits) for row in sockaddr.interfaces()]


def test_tcp_options_that_the_system_lacks_are_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("TCP_USER_TIMEOUT", "TCP_KEEPIDLE"):
        monkeypatch.delattr(socket, name, raising=False)
    with socket.socket() as sock:
        portable.set_user_timeout(sock, 10)
        portable.enable_keepalive(sock, idle_s=15, interval_s=5, probes=3)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == 3
