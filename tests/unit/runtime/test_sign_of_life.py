"""A sign of life stays off the disk where it can, and other users cannot forge it."""

import os
from pathlib import Path

import pytest

from proconsul.runtime.sign_of_life import SignOfLife


@pytest.fixture
def memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(tmp_path))
    return tmp_path


def test_only_the_next_process_with_that_data_directory_reads_it(memory: Path) -> None:
    SignOfLife(Path("/data")).give(1234.0)
    assert len(list(memory.iterdir())) == 1
    assert SignOfLife(Path("/data")).last_s() == 1234
    assert SignOfLife(Path("/other")).last_s() == 0


def test_a_unit_without_a_runtime_directory_keeps_it_with_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("RUNTIME_DIRECTORY", raising=False)
    monkeypatch.setenv("INVOCATION_ID", "1")
    SignOfLife(tmp_path).give(1234.0)
    assert (tmp_path / "alive").stat().st_mtime == 1234


def test_the_file_of_another_user_does_not_count(
    memory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sign = SignOfLife(memory)
    sign.give(1234.0)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert sign.last_s() == 0


def test_a_symbolic_link_is_not_followed(memory: Path) -> None:
    sign = SignOfLife(memory)
    sign.give(1234.0)
    (path,) = memory.iterdir()
    path.unlink()
    path.symlink_to(memory / "victim")
    sign.give(1235.0)
    assert not (memory / "victim").exists()
