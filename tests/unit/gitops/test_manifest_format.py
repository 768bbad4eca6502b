"""The versions of the file `.directory`."""

import json
from pathlib import Path

import pytest

from proconsul.gitops.directory import MANIFEST, MANIFEST_VERSION, load, write_manifest
from proconsul.util.command_errors import CommandError


@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_a_file_without_a_version_is_read_and_gets_one_when_it_is_written(
    tmp_path: Path, mark: str
) -> None:
    (tmp_path / MANIFEST).write_text(mark + '{"ID": "team-a", "Complete": true}')
    directory = load(tmp_path, "")
    write_manifest(directory, directory.manifest)
    written = json.loads((tmp_path / MANIFEST).read_text())
    assert written == {"FormatVersion": MANIFEST_VERSION, "ID": "team-a", "Complete": True}


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('{"FormatVersion": 99, "ID": {"Team": "a"}}', "format 99.*Upgrade proconsul"),
        ('<<<<<<< HEAD\n{"ID": "team-a"}', "damaged.*restore it from git"),
    ],
)
def test_an_unreadable_file_stops_the_command_and_stays(
    tmp_path: Path, content: str, message: str
) -> None:
    (tmp_path / MANIFEST).write_text(content)
    with pytest.raises(CommandError, match=message):
        load(tmp_path, "")
    assert (tmp_path / MANIFEST).read_text() == content
