"""`auto_reload_config`: changed files are read once, when they are whole."""

import asyncio
from pathlib import Path

import pytest

from proconsul.app import auto_reload
from proconsul.config.load import load_config


async def test_a_changed_file_is_reloaded_once_it_is_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = tmp_path / "conf"
    certificate = tmp_path / "ca.pem"
    settings.mkdir()
    certificate.touch()
    first = settings / "a.hcl"
    first.write_text(f'data_dir = "/x" bind_addr = "127.0.0.1" ca_file = "{certificate}"')
    config = load_config(["-config-dir", str(settings)]).config
    reloads: list[int] = []
    looks = 0

    async def sleep(_seconds: float) -> None:
        """What happens between two looks."""
        nonlocal looks
        looks += 1
        match looks:
            case 2:
                (settings / "b.hcl").write_text("server")
            case 3:
                (settings / "b.hcl").write_text("server = false")
            case 7:
                certificate.write_text("renewed")
            case 12:
                raise asyncio.CancelledError
            case _:
                pass

    async def reload() -> None:
        reloads.append(looks)

    monkeypatch.setattr(auto_reload.asyncio, "sleep", sleep)
    with pytest.raises(asyncio.CancelledError):
        await auto_reload.reload_when_changed(lambda: config, reload)
    assert reloads == [4, 8]
