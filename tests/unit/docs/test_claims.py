"""Each sentence and table row of the README names its evidence in claims.toml."""

import re
import tomllib
from pathlib import Path

from proconsul import VERSION
from proconsul.cli.main import COMMANDS
from tests.unit.docs.test_divergences import ROOT, names_in

README = (ROOT / "README.md").read_text(encoding="utf-8")
TABLE = tomllib.loads(Path(__file__).with_name("claims.toml").read_text(encoding="utf-8"))
PHRASES = [*TABLE["claims"], *TABLE["no_claims"]]


def statements() -> list[str]:
    """Returns the sentences and rows without markup and code blocks, each after its section's heading."""
    text = re.sub(r"(?s)```.*?```|<!--.*?-->", "", README)
    text = re.sub(r"\]\([^)]*\)|!?\[|[*`]", "", text)
    found = []
    for section in re.split(r"(?m)^(?=#+ )", text):
        heading, _, body = section.partition("\n")
        parts = re.split(r"\n\n|\n(?=[-|] )|(?<=\.)\s", body)
        found += [
            f"{heading}: {' '.join(part.split())}" for part in parts if re.search(r"\w", part)
        ]
    return found


def test_every_statement_has_evidence() -> None:
    unbacked = [text for text in statements() if not any(phrase in text for phrase in PHRASES)]
    assert not unbacked, "\n".join(["name the tests in claims.toml, or remove:", *unbacked])


def test_every_phrase_is_still_in_the_readme() -> None:
    text = "\n".join(statements())
    assert [phrase for phrase in PHRASES if phrase not in text] == []


def test_the_evidence_exists() -> None:
    def exists(evidence: str) -> bool:
        path, _, test = evidence.partition("::")
        if path.startswith("tests/"):
            return (ROOT / path).is_file() and test in names_in(path)
        return path.startswith(("bench/", ".ci/")) and (ROOT / path).exists()

    assert all(TABLE["claims"].values())
    assert [name for names in TABLE["claims"].values() for name in names if not exists(name)] == []


def test_the_comparison_names_only_commands_that_exist() -> None:
    section = README.partition("\n## Compared with Consul\n")[2].partition("\n## ")[0]
    named = re.findall(r"`([^`]+)`", "".join(re.findall(r"(?m)^\|.*", section)))
    groups = {command.rsplit(" ", words)[0] for command in COMMANDS for words in range(3)}
    assert named
    assert set(named) - groups == set()


def test_the_readme_installs_by_the_tested_command() -> None:
    (command,) = re.findall(r"(?m)^# (apt-get install .*)", README)
    tutorial = (ROOT / "docs/tutorials/install.md").read_text(encoding="utf-8")
    assert f"<!-- step: install -->\n```sh\n{command}\n```" in tutorial


def test_the_readme_names_this_version() -> None:
    assert f"this is version {VERSION}," in README


def test_the_readme_names_the_packages_of_the_fresh_debian() -> None:
    script = (ROOT / "scripts/try-fresh-debian").read_text(encoding="utf-8")
    (installed,) = re.findall(r"(?m)^packages=(.+)", script)
    (named,) = re.findall(r"`apt-get install ([^`]+)`", README)
    assert named.split() == installed.split(",")
