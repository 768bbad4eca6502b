"""Generated changes of intentions and their entries give the same decisions and reads as in Consul."""

import json
import subprocess
from contextlib import closing
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import OURS, Agents, current, needs_consul, ready, until
from tests.support.policy_histories import (
    DESTINATIONS,
    ENTRIES,
    IXN,
    KIND,
    SOURCES,
    PolicyEditor,
    Step,
    random_steps,
)

pytestmark = [
    *needs_consul,
    pytest.mark.timeout(600),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

_VARYING = {
    "ID", "LegacyID", "Hash", "CreateIndex", "ModifyIndex",
    "CreatedAt", "UpdatedAt", "LegacyCreateTime", "LegacyUpdateTime",
}  # fmt: skip
_BY_NAME = {"create": "put", "replace": "put", "update-by-id": "put", "delete-by-id": "delete"}


def consul_command(*args: str) -> tuple[int, str]:
    done = subprocess.run([*current(), *args], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def comparable(value: Any) -> Any:
    """Drops IDs, times and indexes. An empty field equals a missing one."""
    if isinstance(value, dict):
        return {
            key: comparable(item) for key, item in value.items() if item and key not in _VARYING
        }
    return list(map(comparable, value)) if isinstance(value, list) else value


def has_http_rules(editor: PolicyEditor, source: str, destination: str) -> bool:
    """Returns True if the intention that decides the call has them."""
    rows = editor.get(f"{IXN}/match?by=destination&name={destination}")[destination] or ()
    own = (row for row in rows if row["SourceName"] in (source, "*") and not row.get("SourcePeer"))
    return bool(next(own, {}).get("Permissions"))


def reads(editor: PolicyEditor, step: Step, *, is_consul: bool = False) -> Any:
    paths = [IXN, ENTRIES, *(f"{ENTRIES}/{name}" for name in DESTINATIONS)]
    paths += [f"{IXN}/match?by=destination&name={name}" for name in ("db", "api", "other")]
    paths += [f"{IXN}/match?by=source&name={name}" for name in ("old", "web", "other")]
    found = {path: editor.get(path) for path in paths}
    found["exact"] = [editor.intention(*pair) for pair in product(SOURCES, DESTINATIONS)]
    for row in found[IXN]:
        assert not row.get("ID") or editor.get(f"{IXN}/{row['ID']}") == row
    if step.by_command:
        assert editor.command("config", "list", "-kind", KIND)
        found["config list"] = editor.output
        if editor.command("config", "read", "-kind", KIND, "-name", step.destination):
            found["config read"] = json.loads(editor.output)
        is_allowed = editor.command("intention", "check", "old", "db")
        # Consul prints "Denied" for all HTTP rules. With the default policy, these allow every request.
        found["intention check"] = is_allowed or (is_consul and has_http_rules(editor, "old", "db"))
    return comparable(found) | {"allowed": editor.allowed()}


def apply_in_consul(editor: PolicyEditor, step: Step) -> bool:
    """Consul refuses writes by ID once an entry has lost its IDs. We accept them, like its writes by name."""
    entry = editor.get(f"{ENTRIES}/{step.destination}")
    exists = bool(editor.intention(step.source, step.destination))
    is_accepted = editor.apply(step)
    if step.verb not in _BY_NAME or not entry or "LegacyID" in entry["Sources"][0]:
        return is_accepted
    assert not is_accepted
    is_valid = step.verb == "replace" or exists != (step.verb == "create")
    return is_valid and editor.apply(step._replace(verb=_BY_NAME[step.verb]))


@pytest.mark.parametrize(
    ("seed", "is_migrated"),
    [(1, False), pytest.param(2, False, marks=pytest.mark.explore), (3, True)],
)
def test_decisions_and_reads_equal_those_of_consul(
    tmp_path: Path, seed: int, is_migrated: bool
) -> None:
    with closing(Agents(tmp_path)) as agents:
        server, consul = (
            ready(agents.server(program, name, connect={"enabled": True}))
            for program, name in ((OURS, "ours"), (current(), "theirs"))
        )
        until(lambda: consul.request("DELETE", f"{IXN}/exact?source=a&destination=b")[0] == 200)
        if is_migrated:
            snapshot = consul.request("GET", "/v1/snapshot")[2]
            assert server.request("PUT", "/v1/snapshot", snapshot)[0] == 200
        ours = PolicyEditor(f"{server.address}:8500", tmp_path)
        theirs = PolicyEditor(f"{consul.address}:8500", tmp_path, consul_command)
        for step in random_steps(seed, 250):
            # Like Consul 1.8, our command reports an intention that does not exist.
            is_missing = not theirs.intention(step.source, step.destination)
            is_reported = step.verb == "delete" and step.by_command and is_missing
            expected = apply_in_consul(theirs, step) and not is_reported
            assert ours.apply(step) == expected, (step, ours.output, theirs.output)
            assert reads(ours, step) == reads(theirs, step, is_consul=True), step
