"""The console's rules, in Node.js: which sites share a lane, and when the overview is green."""

import random
from collections import Counter
from typing import Any

import pytest

from tests.unit.interfaces.console.conftest import Evaluate

pytestmark = [pytest.mark.peer, pytest.mark.ci]

MERGE = """
import { withSharedLanes } from "./lib/alike-sites.js";
const result = input.map(({ lanes, calls }) => {
  const vertices = new Map();
  const vertex = ([datacenter, service, health]) => {
    const id = `${datacenter}/${service}`;
    if (!vertices.has(id)) vertices.set(id, { id, datacenter, service, health });
    return vertices.get(id);
  };
  const edges = calls.map(([from, to, fault, Rate]) =>
    ({ from: vertex(from), to: vertex(to), fault, measures: { Rate } }));
  const remarks = new Map(lanes.map((name) => [name, ""]));
  const picture = { vertices: [...vertices.values()], edges, lanes: remarks };
  const merged = withSharedLanes(picture, (edge) => edge.fault, (name) => name === "hub");
  const end = ({ service, health }) => `${service} ${health}`;
  const lines = merged.edges.map((edge) => [end(edge.from), end(edge.to), edge.fault, edge.measures.Rate]);
  return { lanes: [...merged.lanes.keys()], lines };
});
"""
OVERVIEW = """
import { applications } from "./screens/findings.js";
const result = input.map(([feed, matrix]) => JSON.stringify(applications(feed, matrix)));
"""


def _shops(rng: random.Random) -> tuple[dict[str, Any], Counter[object]]:
    """Returns a picture, and the number of shops of each kind."""
    calls = []
    kinds: Counter[object] = Counter()
    names = [f"shop{number}" for number in range(rng.randint(1, 100))]
    for name in names:
        health = rng.choices(["passing", "critical"], [20, 1])[0]
        fault = rng.choices(["", "denied"], [20, 1])[0]
        centre = rng.choice(["hub", "hub", "cloud"])
        is_called = rng.random() < 0.2
        kinds[health, fault, centre, is_called] += 1
        till = name, "till", health
        calls.append([till, (centre, "orders", "passing"), fault, rng.randint(0, 9)])
        calls.append([(name, "scanner", "passing"), till, "", rng.randint(0, 9)])
        calls += [[("hub", "prices", "passing"), till, "", 1]] * is_called
    rng.shuffle(calls)
    return {"lanes": ["hub", "cloud", *names], "calls": calls}, kinds


def test_alike_sites_share_a_lane_and_no_fault_or_request_disappears(evaluate: Evaluate) -> None:
    pictures, kinds = zip(*(_shops(random.Random(seed)) for seed in range(60)), strict=True)
    for picture, amounts, merged in zip(pictures, kinds, evaluate(MERGE, pictures), strict=True):
        assert len(merged["lanes"]) == 2 + sum(1 if n >= 3 else n for n in amounts.values())
        rates: Counter[object] = Counter()
        for source, target, fault, rate in picture["calls"]:
            rates[" ".join(source[1:]), " ".join(target[1:]), fault] += rate
        for source, target, fault, rate in merged["lines"]:
            rates[source, target, fault] -= rate
        assert set(rates.values()) == {0}


def test_the_applications_are_green_only_if_every_site_that_is_online_has_reported(
    evaluate: Evaluate,
) -> None:
    def view(state: str, *sites: dict[str, Any], causes: object = ()) -> list[object]:
        hub = {"Name": "hub", "Reports": True, "Findings": []}
        datacenters = [{"Name": "hub", "State": "works"}, {"Name": "shop", "State": state}]
        return [{"value": {"Sites": [hub, *sites]}}, {"Datacenters": datacenters, "Causes": causes}]

    shop = {"Name": "shop", "Reports": True, "Findings": []}
    silent = {**shop, "Reports": False}
    down = {"Cause": "service-down", "Severity": "critical", "Part": "services", "Name": "till"}
    down |= {"Datacenter": "shop", "Reason": ""}
    cut = {"State": "fails", "Links": ["hub/shop"], "Problem": {"Datacenter": "shop"}}
    between = {**cut, "Problem": {"Datacenter": ""}}
    expected = [
        (view("works", shop), "good", "Every called service"),
        (view("offline", silent), "good", "Checked in 1 datacenter."),
        (view("works", silent), "unknown", "The services of shop are not known"),
        (view("works"), "unknown", "The services of shop are not known"),
        (view("works", {**shop, "Findings": [down]}), "bad", "till is down in shop"),
        (view("fails", silent, causes=[cut]), "bad", "links are broken at"),
        (view("fails", silent, causes=[cut]), "bad", "dc=shop"),
        (view("fails", silent, causes=[between]), "bad", "dc=hub"),
        ([{"error": {"message": "no"}, "value": {"Sites": []}}, {}], "unknown", "It is not known"),
    ]
    shown = evaluate(OVERVIEW, [case for case, _, _ in expected])
    for text, (_, tone, words) in zip(shown, expected, strict=True):
        assert words in text
        assert [name for name in ("good", "unknown", "bad") if f'{name}"' in text] == [tone]
