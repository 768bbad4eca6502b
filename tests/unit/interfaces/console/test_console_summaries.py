"""The console's summaries, in Node.js: totals of traffic, holders of a policy, and shares of targets."""

from typing import Any

import pytest

from tests.unit.interfaces.console.conftest import Evaluate

pytestmark = [pytest.mark.peer, pytest.mark.ci]

TOTALS = """
import { totalFigures } from "./screens/traffic-totals.js";
const text = (view) => (view || view === 0 ? (view.children ?? view) : "");
const flat = (view) => (typeof text(view) === "object" ? text(view).map(flat).join("") : text(view));
const result = input.map((edges) =>
  totalFigures(edges).map(([label, value, tone]) => [label, [flat(value), tone || ""]]));
"""
HOLDERS = """
import { holders } from "./screens/policy-holders.js";
const result = holders(...input, "dc1").map(({ name, through }) => [name, through.join(", ")]);
"""
TARGETS = """
import { targetRows } from "./screens/chain-targets.js";
const result = targetRows(input).map(({ requests, Service, share }) => [requests, Service, share]);
"""


def _call(protocol: str, *, denied: bool = False, **figures: int) -> dict[str, Any]:
    end = {"datacenter": "dc1"}
    measures = {"Protocol": protocol, "Rate": 10, **figures}
    return {"from": end, "to": end, "isDenied": denied, "measures": measures}


def test_totals_are_green_only_without_denials_and_failures(evaluate: Evaluate) -> None:
    cases = [
        ([_call("http")], "Failed requests", ["0%", "good"]),
        (
            [_call("http", denied=True, Rejected=10), _call("http")],
            "Failed requests",
            ["50%", "bad"],
        ),
        ([_call("http", Rejected=10)], "Failed requests", ["0%and 100% 4xx", "warn"]),
        ([_call("http", Rejected=10, Forbidden=10)], "Failed requests", ["100%", "bad"]),
        ([_call("http", Rejected=5, Forbidden=2)], "Failed requests", ["20%and 30% 4xx", "bad"]),
        (
            [_call("http", Rejected=1, Forbidden=1) | {"isAllowed": True}],
            "Failed requests",
            ["0%and 10% 4xx", "good"],
        ),
        ([_call("http"), _call("tcp", Errors=10)], "Failed connections", ["100%", "bad"]),
        ([_call("tcp", denied=True)], "Failed connections", ["0%", "warn"]),
        ([_call("http"), {"isDenied": True}], "Denied calls", ["1of 2", "bad"]),
        ([{"isDenied": False}], "Failed requests", ["–", ""]),
    ]
    shown = evaluate(TOTALS, [edges for edges, _, _ in cases])
    for figures, (_, label, expected) in zip(shown, cases, strict=True):
        assert dict(figures)[label] == expected


def test_holders_include_tokens_with_a_role_and_future_logins(evaluate: Evaluate) -> None:
    policy = {"ID": "p", "Name": "deploy"}
    other = {"ID": "q", "Name": "deploy-staging"}
    ops = {"ID": "r", "Name": "team-ops", "Policies": [policy]}
    testers = {"ID": "s", "Name": "testers", "Policies": [other]}
    tokens = [
        {"Description": "anna", "Roles": [ops]},
        {"Description": "ben", "Roles": [ops], "Policies": [policy]},
        {"Description": "deploy", "Roles": [testers], "Policies": [other]},
    ]
    rules = [
        {"AuthMethod": "sso", "BindType": "role", "BindName": "team-${value.team}"},
        {"AuthMethod": "ci", "BindType": "policy", "BindName": "deploy"},
        {"AuthMethod": "pods", "BindType": "service", "BindName": "${serviceaccount.name}"},
    ]
    assert evaluate(HOLDERS, [policy, [ops, testers], tokens, rules]) == [
        ["team-ops", "directly"],
        ["anna", "through the role team-ops"],
        ["ben", "directly, through the role team-ops"],
        ["sso", "through the role team-ops"],
        ["ci", "directly"],
    ]


def test_no_claim_makes_a_login_a_holder_of_the_management_policy(evaluate: Evaluate) -> None:
    policy = {"ID": "00000000-0000-0000-0000-000000000001", "Name": "global-management"}
    rules = [
        {"AuthMethod": "ci", "BindType": "policy", "BindName": "${value.project}"},
        {"AuthMethod": "sso", "BindType": "policy", "BindName": "global-management"},
    ]
    assert evaluate(HOLDERS, [policy, [], [], rules]) == [["sso", "directly"]]


def test_targets_have_the_conditions_of_their_routes_and_their_shares(evaluate: Evaluate) -> None:
    def route(node: str, **match: object) -> dict[str, object]:
        return {"Definition": {"Match": {"HTTP": match}}, "NextNode": node}

    routes = [
        route("v2", PathPrefix="/beta", Methods=["GET"], Header=[{"Name": "x-beta"}]),
        route("splitter"),
        route("v1", PathExact="/late"),
        route("v1", PathPrefix="/"),
    ]
    nodes = {
        "router": {"Routes": routes},
        "splitter": {"Splits": [{"NextNode": "v2"}, {"Weight": 100, "NextNode": "v1"}]},
        "v1": {"Resolver": {"Target": "api"}},
        "v2": {"Resolver": {"Target": "api-v2", "Failover": {"Targets": ["api"]}}},
    }
    targets = {name: {"Service": name} for name in ("api", "api-v2")}
    assert evaluate(TARGETS, {"StartNode": "router", "Nodes": nodes, "Targets": targets}) == [
        ["GET /beta*, by header x-beta", "api-v2", "100%"],
        ["GET /beta*, by header x-beta", "api", "Failover 1"],
        ["All others", "api-v2", "0%, no calls"],
        ["All others", "api", "100%"],
        ["/late", "api", "0%, no calls"],
    ]
