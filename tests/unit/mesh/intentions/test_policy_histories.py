"""Generated changes of intentions and their entries in a real agent, against a model with a single form."""

from itertools import product
from pathlib import Path
from typing import Any

import pytest

from proconsul.testing.agent import running_agent
from tests.support.policy_histories import (
    CALLS,
    DESTINATIONS,
    ENTRIES,
    IXN,
    VERBS,
    PolicyEditor,
    Step,
    random_steps,
)


class Model:
    def __init__(self) -> None:
        self.actions: dict[str, dict[str, str | None]] = {name: {} for name in DESTINATIONS}
        """By destination and source. None stands for permissions."""
        self._versions = dict.fromkeys(DESTINATIONS, 0)
        self._read_at = dict(self._versions)

    def apply(self, step: Step) -> bool:
        to = step.destination
        actions = self.actions[to]
        version = self._versions[to] if actions else 0
        exists = step.source in actions
        match step.verb:
            case "read":
                self._read_at[to] = version
                return True
            case "remove-cas" if not actions:  # The command refuses the index 0.
                return bool(self._read_at[to]) or not step.by_command
            case "write-cas" | "remove-cas" if self._read_at[to] != version:
                return False
            case "create" if exists:
                return False
            case "update-by-id" | "delete-by-id" | "delete" if not exists:
                return step.verb == "delete" and not step.by_command
            case "write" | "write-cas":
                self.actions[to] = actions_of(step.sources)
            case "remove" | "remove-cas":
                actions.clear()
            case "delete" | "delete-by-id":
                del actions[step.source]
            case _:
                actions[step.source] = step.rule.get("Action")
        self._versions[to] += 1
        return True

    def allows(self, source: str, destination: str) -> bool:
        for to, name in product((destination, "*"), (source, "*")):
            if name in self.actions.get(to, ()):
                return self.actions[to][name] == "allow"
        return False


def actions_of(sources: list[Any]) -> dict[str, str | None]:
    return {source["Name"]: source.get("Action") for source in sources}


@pytest.mark.ci
def test_all_commands_and_routes_change_one_policy_for_each_destination(tmp_path: Path) -> None:
    model = Model()
    accepted = set()
    with running_agent({"default_intention_policy": "deny"}) as agent:
        editor = PolicyEditor(agent.address, tmp_path)
        for step in random_steps(1, 250):
            is_accepted = editor.apply(step)
            assert is_accepted == model.apply(step), (step, editor.output)
            if is_accepted:
                accepted.add(step.verb)
            expected = {to: actions for to, actions in model.actions.items() if actions}
            entries = {entry["Name"]: entry for entry in editor.get(ENTRIES)}
            assert {to: actions_of(entries[to]["Sources"]) for to in entries} == expected, step
            assert editor.get(f"{ENTRIES}/{step.destination}") == entries.get(step.destination)
            listed = [
                (r["DestinationName"], r["SourceName"], r.get("Action")) for r in editor.get(IXN)
            ]
            assert sorted(listed) == sorted(
                (to, *rule) for to in expected for rule in expected[to].items()
            )
            assert editor.allowed() == {call for call in CALLS if model.allows(*call)}, step
    assert accepted == set(VERBS)
