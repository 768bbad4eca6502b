"""Generated routes and requests through a real Envoy agree with a model of the Gateway API.

    FUZZ_SECONDS   how long to run, with random seeds; without it, the seeds are fixed

The lookup of `mesh why` must agree, too. The generator leaves out weights, splitters, policies, invalid
entries, TLS, HTTP/2, ports in the host, paths that need normalising or escaping, repeated headers and
parameters, and rewrites of other matches than prefixes.
"""

import os
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from random import Random
from urllib.parse import urlencode

import pytest

from proconsul.domain.mesh.edge import precedence
from tests.interop.edge_router import EdgeRouter, edge_router
from tests.support import edge_model as model
from tests.support.edge_routes import Json, bind, gateway, route

pytestmark = [pytest.mark.peer, pytest.mark.ci]

_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
HOSTNAMES = ("a.test", "x.a.test", "*.a.test", "*.x.a.test", "*.test")
HOSTS = ("a.test", "x.a.test", "X.A.test", "y.a.test", "y.x.a.test", "xa.test", "other")
PATHS = ("/", "/v", "/v/", "/v2", "/v/x", "/v/x/", "/v/xy", "/v/x/v", "/V/x", "/x", "/x/v", "/v/V")
EXPRESSIONS = ("/v/x.+", "^/v/(x|V)$", "/x/v?", "/v2|/x", ".*/v", "/[^/]*/x.?")
VALUES = ("1", "12", "21")


def conditions(random: Random, names: list[str], kinds: list[str]) -> Iterator[Json]:
    for name in random.sample(names, random.choice([0, 0, 1, 2])):
        kind = random.choice(kinds)
        yield {"Match": kind, "Name": name, "Value": {"present": "", "regex": "1.?"}.get(kind, "1")}


def some_match(random: Random, paths: list[str]) -> Json:
    kind = random.choices(["prefix", "exact", "regex"], [6, 2, 1])[0]
    kinds = ["exact", "present", "regex"]
    headers = list(conditions(random, ["h", "K"], [*kinds, "prefix", "suffix"]))
    headers += (
        row | {"Invert": True} for row in conditions(random, ["h", "K"], [*kinds, "suffix"])
    )
    return {
        "Path": {"Match": kind, "Value": random.choice(EXPRESSIONS if kind == "regex" else paths)},
        "Method": random.choice(["", "", "GET", "POST"]),
        "Headers": headers,
        "Query": list(conditions(random, ["q", "Q"], kinds)),
    }


def some_rule(random: Random, label: str, paths: list[str]) -> Json:
    matches = [some_match(random, paths) for _ in range(random.choice([0, 1, 1, 2, 3]))]
    kinds = {match["Path"]["Match"] for match in matches}
    changes = random.sample(
        [{"Set": {"h": "1"}}, {"Set": {"h": "2"}}, {"Remove": ["h"]}], random.randrange(3)
    )
    filters: Json = {"Headers": [{"Set": {"rule": label}}, *changes]}
    if kinds == {"prefix"} and random.random() < 0.6:
        filters["URLRewrite"] = {"Path": random.choice(["/", "/v", "/v/", "/x"])}
    service = random.choice("ab")
    return {"Matches": matches, "Filters": filters, "Services": [{"Name": service}]}


def some_routes(random: Random, listeners: list[Json]) -> Iterator[Json]:
    paths = ["/", "/v", *random.sample(PATHS, 2)]  # few, so that matches compete
    sections = ["", "", *(listener["Name"] for listener in listeners)]
    for name in random.sample("mnopqrst", random.randint(2, 8)):
        yield route(
            name,
            *(some_rule(random, f"{name}{index}", paths) for index in range(random.randint(1, 4))),
            Hostnames=random.sample(HOSTNAMES, random.randrange(3)),
            Parents=[{"Name": "edge", "SectionName": random.choice(sections)}],
            CreateIndex=random.randint(1, 3),
        )


def some_router(random: Random, name: str, kinds: list[str]) -> Json:
    routes = []
    for kind in random.choices(kinds, k=random.randrange(5)):
        header: Json = {"Present": True} if random.random() < 0.5 else {"Exact": "1"}
        http = {
            kind: random.choice(EXPRESSIONS if kind == "PathRegex" else PATHS),
            "CaseInsensitive": random.random() < 0.3,
            "Header": [{"Name": "h", "Invert": random.random() < 0.3, **header}]
            * random.randrange(2),
        }
        rewrite = "" if kind == "PathRegex" else random.choice(["", "/r", "/r/"])
        destination = {"Service": random.choice("cd"), "PrefixRewrite": rewrite}
        routes.append({"Match": {"HTTP": http}, "Destination": destination})
    return {"Kind": "service-router", "Name": name, "Routes": routes}


def some_request(random: Random) -> model.ModelRequest:
    return model.ModelRequest(
        host=random.choice(HOSTS),
        method=random.choice(["GET", "POST"]),
        path=random.choice(PATHS),
        headers={name: random.choice(VALUES) for name in "hk" if random.random() < 0.8},
        query={name: random.choice(VALUES) for name in "qQ" if random.random() < 0.7},
    )


async def compare(edge: EdgeRouter, seed: int) -> Counter[str]:
    """Tries one configuration, and returns how many requests each service got."""
    random = Random(seed)
    hostnames = dict.fromkeys(random.choices([*[""] * 7, *HOSTNAMES], k=random.randint(1, 3)))
    entry = gateway(*({"Hostname": hostname} for hostname in hostnames))
    routes = list(some_routes(random, entry["Listeners"]))
    routers = {
        "a": some_router(random, "a", ["PathExact", "PathPrefix"]),
        "b": some_router(random, "b", ["PathExact", "PathPrefix", "PathRegex"]),
    }
    assert not await edge.configure(entry, *routes, *routers.values()), f"seed {seed}"
    table = precedence.route_table(bind(entry, *routes)[0])
    reached = Counter[str]()
    for request in (some_request(random) for _ in range(50)):
        where = f"seed {seed} disagrees about {request}"
        query = f"?{urlencode(request.query)}".removesuffix("?")
        call = await edge.call(
            request.path + query, {"host": request.host, **request.headers}, request.method
        )
        reached[call.service or "404"] += 1
        if chosen := model.choose(entry["Listeners"], routes, request):
            changed = model.apply_filters(*chosen, request)
            service, path = model.follow_router(routers[chosen[0]["Services"][0]["Name"]], changed)
            headers = {
                name: call.headers[name] for name in call.headers.keys() & {"rule", "h", "k"}
            }
            assert (headers, call.service, call.target) == (
                changed.headers,
                service,
                path + query,
            ), where
        else:
            assert call.status == 404, where
        found = precedence.find_candidate(table, precedence.EdgeRequest(**asdict(request)))
        label = f"{found.route.entry.name}{found.rule_index}" if found else None
        assert label == call.headers.get("rule"), where
    return reached


def seeds() -> Iterator[int]:
    yield from range(12)
    deadline = time.monotonic() + _SECONDS
    while time.monotonic() < deadline:
        yield Random().randrange(1 << 32)


async def compare_all(folder: Path) -> Counter[str]:
    async with edge_router(folder) as edge:
        return sum([await compare(edge, seed) for seed in seeds()], Counter[str]())


@pytest.mark.timeout(_SECONDS + 300)
async def test_envoy_routes_as_the_specification_says(tmp_path: Path) -> None:
    reached = await compare_all(tmp_path)
    print(f"{reached.total()} requests: {reached}")
    assert reached.keys() == {"a", "b", "c", "d", "404"}


@pytest.mark.nightly
@pytest.mark.parametrize(
    "criterion", range(6), ids=["kind", "length", "method", "headers", "query", "age"]
)
async def test_the_comparison_notices_a_missing_criterion(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, criterion: int
) -> None:
    rank = precedence._rank
    monkeypatch.setattr(
        precedence, "_rank", lambda each: rank(each)[:criterion] + rank(each)[criterion + 1 :]
    )
    with pytest.raises(AssertionError, match="disagrees"):
        await compare_all(tmp_path)
