"""The declarations of causes are complete and consistent, and those of other releases still display."""

import pkgutil
import re
from collections import Counter
from graphlib import TopologicalSorter
from pathlib import Path

import proconsul
from proconsul.domain.diagnosis import causes
from proconsul.domain.diagnosis.catalog import AREAS, CAUSES, cause_named, received_remedy
from proconsul.domain.diagnosis.causes import peering, routes
from proconsul.domain.diagnosis.findings import Cause
from proconsul.domain.federation.remedies import Action, Step, remedy_text


def test_the_catalog_lists_every_module_of_causes() -> None:
    modules = pkgutil.iter_modules(causes.__path__, f"{causes.__name__}.")
    assert {area.__name__ for area in AREAS} == {module.name for module in modules}


def test_ids_are_unique() -> None:
    counts = Counter(cause.id for cause in CAUSES)
    assert [name for name, count in counts.items() if count > 1] == []


def test_causes_follow_only_from_declared_causes_and_without_a_cycle() -> None:
    graph = {cause: cause.follows_from for cause in CAUSES}
    assert set(TopologicalSorter(graph).static_order()) == set(CAUSES)


def test_every_description_is_a_sentence_and_every_remedy_can_be_printed() -> None:
    for cause in CAUSES:
        assert re.fullmatch(r"[A-Z`].*\.", cause.description), cause
        assert not re.search(r"\{\w+\}", cause.found().advice), cause


def used_names(source: str) -> set[tuple[str, str]]:
    """Returns the area and the name of each constant that a module takes from the catalog."""
    used = set()
    for area, names in re.findall(r"diagnosis\.causes\.?(\w*) import (\([^)]*\)|.*)", source):
        for name, alias in re.findall(r"(\w+)(?: as (\w+))?", names):
            if area:
                used.add((area, name))
            else:
                used |= {(name, found) for found in re.findall(rf"{alias or name}\.(\w+)", source)}
    return used


def test_every_cause_is_used_outside_the_catalog() -> None:
    unused = {
        (area.__name__.rpartition(".")[2], name)
        for area in AREAS
        for name, value in vars(area).items()
        if isinstance(value, Cause)
    }
    assert ("routes", "DETOUR") in unused
    for path in Path(proconsul.__file__).parent.rglob("*.py"):
        if path.parent.name != "causes":
            unused -= used_names(path.read_text())
    assert unused == set()


def test_a_name_that_two_reports_share_is_resolved_by_the_area() -> None:
    assert cause_named("no-gateway") is routes.NO_GATEWAY
    assert cause_named("no-gateway", peering) is peering.NO_GATEWAY


def test_a_name_in_a_remedy_is_quoted_and_is_not_taken_for_a_placeholder() -> None:
    finding = peering.NOT_EXPORTED.found(datacenter="dc1", peer="bank", service="{peer}; rm")
    assert "-name '{peer}; rm' -consumer-peers bank" in finding.advice


def test_steps_of_another_release_are_replaced_by_their_text() -> None:
    for step in (Step("realign-dish"), Step(Action.ALLOW_TCP), Step(Action.SET_CLOCK)):
        assert remedy_text(received_remedy("do {this}", (step,))) == "do {this}"
