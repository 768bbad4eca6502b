"""The source names a release of ours only where it reads stored data. Messages use `BASELINE_VERSION`."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SOURCE = ROOT / "src/proconsul"
SUFFIXES = (".py", ".js", ".toml")
DEFINE_VERSIONS = {"__init__.py", "compat/releases.py"}
READ_STORED_DATA = {
    "cluster/copies/files.py",
    "cluster/unfinished_migration.py",
    "diagnostics/sites/history/timeline.py",
    "domain/federation/membership_rows.py",
    "gitops/directory.py",
    "gitops/documents.py",
    "gitops/ownership.py",
    "host/firewall/old_chains.py",
    "host/services/callers.py",
    "host/services/enforcement.py",
    "host/setup/preconditions.py",
    "host/ssh_accounts/account.py",
    "host/status/upstreams.py",
}


def mentions_of(releases: list[str]) -> re.Pattern[str]:
    """Matches `0.2.0` and `release 0.2`, but no address, and no `version=` of a media type."""
    full = "|".join(map(re.escape, releases))
    short = "|".join(re.escape(release.rpartition(".")[0]) for release in releases)
    return re.compile(rf"((?<![\d.=])({full})|(Release|release|proconsul) ({short}))(?!\.?\d)")


def test_only_the_readers_of_stored_data_name_a_release() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text()
    mention = mentions_of(re.findall(r"^## (\d+\.\d+\.\d+)", changelog, re.MULTILINE))
    naming = {
        path.relative_to(SOURCE).as_posix()
        for path in SOURCE.rglob("*")
        if path.suffix in SUFFIXES and mention.search(path.read_text())
    }
    unexpected = sorted(naming - DEFINE_VERSIONS - READ_STORED_DATA)
    assert not unexpected, "ask for a capability instead, or list a file that reads stored data"


@pytest.mark.parametrize(
    ("text", "is_mention"),
    [
        ("x = 1  # For 0.3.0.", True),
        ("as release 0.2 does", True),
        ("start it with 0.3.0 or later", True),
        ("10.2.0.1, 0.2.0.9, memberlist 0.2.2, 0.2 s, and text/plain; version=0.3.0", False),
    ],
)
def test_a_release_is_told_from_other_numbers(text: str, is_mention: bool) -> None:
    assert bool(mentions_of(["0.2.0", "0.3.0"]).search(text)) is is_mention
