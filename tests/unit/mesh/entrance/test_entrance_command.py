"""The flags and the host key of `connect entrance`."""

import errno
from pathlib import Path

import asyncssh
import pytest

from proconsul.cli.main import main
from proconsul.util.address import Address
from tests.unit.mesh.entrance.entrance_support import new_key

KEY = new_key()


def _run(directory: Path, key_file: bytes) -> int:
    (directory / "key").write_bytes(key_file)
    return main(
        ["connect", "entrance", f"-host-key-file={directory}/key", f"-data-dir={directory}"]
    )


@pytest.mark.parametrize(
    "key_file",
    [
        b"",
        KEY.export_public_key(),
        KEY.export_private_key()[:200],
        KEY.export_private_key("pkcs8-pem", "passphrase"),
        asyncssh.generate_private_key("ecdsa-sha2-nistp256").export_private_key(),
    ],
    ids=["empty", "public", "cut", "passphrase", "ecdsa"],
)
def test_an_unusable_host_key_is_refused_with_a_remedy(
    key_file: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run(tmp_path, key_file) == 1
    assert "ssh-keygen -t ed25519" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_host_key_that_was_saved_on_windows_is_read_and_a_taken_port_is_named(
    encoding: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    started = []

    async def run(address: Address, host_key: asyncssh.SSHKey, *_: object) -> None:
        started.append((address, host_key.public_data))
        raise OSError(errno.EADDRINUSE, "Address already in use")

    monkeypatch.setattr("proconsul.mesh.entrance.process.run", run)
    monkeypatch.setattr("proconsul.telemetry.logs.setup", lambda _: None)
    text = KEY.export_private_key().decode().replace("\n", "\r\n")
    assert _run(tmp_path, text.encode(encoding)) == 1
    assert started == [(("0.0.0.0", 2222), KEY.public_data)]
    assert "Cannot listen on 0.0.0.0:2222: address already in use" in capsys.readouterr().err
