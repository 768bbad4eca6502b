"""A name that the last release has documented vanishes only if the changelog says so."""

import re
from collections.abc import Collection
from pathlib import Path

import pytest

from scripts.documented_names import LIST, names_of

ROOT = Path(__file__).parents[3]


def unannounced(vanished: Collection[str], changes: str) -> list[str]:
    """Returns the vanished names that no entry of the changelog has.

    An entry must have each part of the name in backticks, such as `kv put` and `-cas`, or `Probe.cause`. The
    flags of a vanished command, and the members of a vanished class or method, need no mention.
    """
    entries = [
        " ".join(re.findall(r"`[^`]+`", " ".join(entry.split()))).replace("`proconsul ", "`")
        for entry in re.split(r"^(?:- |\|)", changes, flags=re.MULTILINE)
    ]
    missing = []
    for name in sorted(vanished):
        kind, _, spelling = name.partition(" ")
        parts = [spelling]
        owner = ""
        if kind == "command":
            parts = [f"`{spelling}"]
        elif kind == "flag":
            command, _, flag = spelling.rpartition(" ")
            parts = [command and f"`{command}", flag]
            owner = f"command {command}"
        elif kind == "client":
            parts = spelling.split(".")
            owner = name.rpartition(".")[0]
        dot = "" if kind == "client" else r"."
        patterns = [rf"(?<![\w/{dot}-]){re.escape(part)}(?![\w/{dot}-])" for part in parts if part]
        is_named = any(all(re.search(p, entry) for p in patterns) for entry in entries)
        if not (is_named or owner in vanished):
            missing.append(name)
    return missing


def test_the_changelog_names_everything_that_has_vanished_since_the_last_release() -> None:
    version, *released = LIST.read_text().splitlines()
    changes, heading, _ = (ROOT / "CHANGELOG.md").read_text().partition(f"\n## {version}\n")
    assert heading, f"the changelog has no section for {version}"
    missing = unannounced(set(released) - names_of(ROOT), changes)
    assert not missing, "Keep these names, or put them and the upgrade step into the changelog"


def test_the_list_has_each_kind_of_name() -> None:
    assert set(LIST.read_text().splitlines()) >= {
        "command kv put",
        "flag kv put -cas",
        "flag -token",
        "flag agent -retry-join",
        "setting acl.tokens.agent",
        "route GET /v1/kv/:key",
        "metric consul.raft.apply",
        "client LockLostError",
        "client KVPair.flags",
        "client SessionOperations.create.ttl",
    }


@pytest.mark.parametrize(
    ("name", "naming", "other"),
    [
        (
            "flag kv put -cas",
            "- `kv put` has\n  lost `-cas`.",
            "- `kv put` is new.\n- `-cas` is gone.",
        ),
        ("command kv put", "- `proconsul kv put`", "- kv put is gone, unlike `kv putall`."),
        ("command status", "- `status`", "- `federation status`"),
        ("route GET /v1/snapshot", "- `GET /v1/snapshot`", "- `PUT /v1/snapshot`"),
        ("setting acl.tokens", "- `acl.tokens`", "- `acl.tokens.agent`"),
        ("route GET /v1/kv", "- `GET /v1/kv`", "- `/v1/kv/:key`"),
        ("metric consul.raft.apply", "- `consul.raft.apply`", "- `consul.raft.apply_total`"),
        ("client Probe.cause", "- `Probe.cause`", "- `GatewayProbe.cause`"),
    ],
)
def test_only_an_entry_with_the_whole_name_announces_it(name: str, naming: str, other: str) -> None:
    assert unannounced({name}, naming) == []
    assert unannounced({name}, other) == [name]


def test_the_parts_of_a_vanished_name_need_no_entry() -> None:
    vanished = {"command kv put", "flag kv put -cas", "client Probe", "client Probe.cause"}
    assert unannounced(vanished, "") == ["client Probe", "command kv put"]
