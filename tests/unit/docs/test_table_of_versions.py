"""The table of versions in docs/how-to/migrating.md, and the README, agree with compat/releases.py."""

from pathlib import Path

from proconsul import CONSUL_VERSION, WIRE_VERSION
from proconsul.compat.releases import Support, support_of

ROOT = Path(__file__).resolve().parents[3]
VERSIONS = [
    f"{major}.{minor}.{patch}"
    for major, minors in ((1, range(8, 23)), (2, range(20)), (3, range(2)))
    for minor in minors
    for patch in range(30)
]
TESTED = [version for version in VERSIONS if support_of(version) is Support.TESTED]
ACCEPTED = [version for version in VERSIONS if support_of(version) is not Support.REFUSED]
EXPECTED = [version for version in VERSIONS if support_of(version) is Support.EXPECTED]
UNTESTED = " and ".join(
    sorted({each.rpartition(".")[0] for each in VERSIONS if support_of(each) is Support.UNTESTED})
)
LAST = ACCEPTED[-1].rpartition(".")[0]
LAST_EXPECTED = EXPECTED[-1].rpartition(".")[0]


def _section(page: str, title: str) -> str:
    text = (ROOT / page).read_text(encoding="utf-8")
    return text.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def test_the_accepted_versions_are_one_range_of_the_community_edition() -> None:
    assert VERSIONS[: len(ACCEPTED)] == ACCEPTED
    assert {support_of(f"{version}+ent") for version in VERSIONS} == {Support.REFUSED}


def test_the_table_says_what_the_code_decides() -> None:
    lines = _section("docs/how-to/migrating.md", "Versions and roles").splitlines()
    assert [line.strip("| ").split(" | ") for line in lines if line.startswith("| ")] == [
        ["Consul", "Its client", "Its server", "A voter beside it", "Its secondary", "Its primary"],
        *([version, *[Support.TESTED] * 5] for version in TESTED),
        [f"Others from 1.8 to {LAST_EXPECTED}", *[Support.EXPECTED] * 5],
        [f"Others of {UNTESTED}", *[Support.UNTESTED] * 5],
        [
            f"After {LAST}, or Enterprise",
            "unknown",
            "unknown",
            Support.REFUSED,
            "unknown",
            "unknown",
        ],
    ]


def test_the_readme_names_the_same_versions() -> None:
    text = " ".join(_section("README.md", "Which versions of Consul").split())
    assert f"{Support.TESTED} with Consul {', '.join(TESTED[:-1])} and {TESTED[-1]}." in text
    assert f"from 1.8 to {LAST_EXPECTED} are {Support.EXPECTED}" in text
    assert f"others of {UNTESTED} are {Support.UNTESTED}" in text
    assert f"{Support.REFUSED} with versions after {LAST} and with Enterprise" in text


def test_one_table_explains_the_version_numbers() -> None:
    text = _section("docs/reference/divergence.md", "Version numbers")
    assert f"\n| {CONSUL_VERSION} |" in text
    assert f"\n| {WIRE_VERSION} |" in text
