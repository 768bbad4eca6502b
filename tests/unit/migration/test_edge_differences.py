"""`migrate check` names exactly the routes that our API gateway and Consul's treat differently."""

from pathlib import Path
from typing import Any

import pytest

from proconsul.migration.differences import check_differences
from proconsul.migration.findings import ClusterMember, Findings
from proconsul.migration.report import build_report
from proconsul.migration.way_back import check_way_back
from tests.support.certs import TestAuthority
from tests.support.edge_entries import (
    EdgeState,
    Json,
    gateway,
    http_route,
    inline_certificate,
    listener,
    protocol,
    rule,
)

HEADER = {"Match": "exact", "Name": "x", "Value": "1"}
ROUTER = {
    "Kind": "service-router",
    "Name": "web",
    "Routes": [{"Match": {"HTTP": {"PathRegex": r".*\bb"}}}],
}


def _check(*entries: Json) -> Findings:
    findings = Findings(store=EdgeState(protocol("web"), gateway(), *entries).fsm.store)
    check_differences(findings)
    check_way_back(findings)
    return findings


def _affected(findings: Findings, words: str) -> list[str]:
    return [
        name for title, names in findings.differences.items() if words in title for name in names
    ]


def _route(*rules: Json, **fields: Any) -> list[Json]:
    return [http_route("r", *rules, **fields)]


def _path(match: str, value: str, **conditions: Any) -> Json:
    return rule("web", Matches=[{"Path": {"Match": match, "Value": value}, **conditions}])


def _rewrite(prefix: str, path: str) -> list[Json]:
    return _route(rule("web", prefix=prefix, Filters={"URLRewrite": {"Path": path}}))


def _weights(*weights: int) -> list[Json]:
    return _route(rule(Services=[{"Name": "web", "Weight": weight} for weight in weights]))


def _header(value: str) -> list[Json]:
    return _route(rule("web", Filters={"Headers": [{"Set": {"x": value}}]}))


def _under_wildcard(hostname: str) -> list[Json]:
    return [gateway(listener("a", 80, Hostname="*.a.test")), *_route(Hostnames=[hostname])]


def _beside_host(prefix: str) -> list[Json]:
    return [http_route("host", rule("web", prefix=prefix), Hostnames=["a.test"]), *_route()]


@pytest.mark.parametrize(
    ("words", "noticed", "unnoticed"),
    [
        ("prefix matches", _route(_path("prefix", "/v2")), _route(_path("exact", "/v2"))),
        (
            "precedence",
            _route(_path("prefix", "/x"), _path("exact", "/x")),
            _route(_path("prefix", "/long"), _path("exact", "/x"), _path("prefix", "/x")),
        ),
        (
            "precedence",
            _route(_path("exact", "/", Headers=[HEADER]), _path("exact", "/", Method="GET")),
            _route(_path("exact", "/"), _path("exact", "/", Headers=[HEADER])),
        ),
        (
            "first condition",
            _route(_path("exact", "/", Headers=[HEADER, HEADER | {"Name": "X"}])),
            _route(_path("exact", "/", Headers=[HEADER], Query=[HEADER])),
        ),
        ("Hostnames match", _under_wildcard("a.test"), _under_wildcard("x.a.test")),
        ("Hostnames match", _beside_host("/a"), _beside_host("/")),
        ("request's Host", _route(Hostnames=["a.test"]), _route()),
        ("weight 0", _weights(100, 1), _weights(90, 10)),
        ("rewrite", _rewrite("/strip", "/"), _rewrite("/old", "/new")),
        ("service-router applies", [ROUTER, *_route()], _route()),
        ("cannot be combined", [ROUTER, *_route(_path("regex", "/a.*"))], [ROUTER, *_route()]),
        ("Routes to http2", [protocol("web", "grpc"), *_route()], _route()),
        ("invalid backend", _route(rule("web", "db")), _route()),
        (
            "missing certificate",
            [gateway(listener("a", 80), listener("b", 443, "lost")), *_route()],
            [gateway(listener("b", 443, "lost")), *_route()],
        ),
        ("Invalid routes", _route(_path("regex", "(")), _route(_path("regex", "/(a)"))),
        ("Invalid routes", _header("%ENVIRONMENT(NAME)%"), _header("%PROTOCOL%")),
        ("limits slow and idle", _route(), _route(Parents=[{"Name": "other"}])),
        ("forwarding headers", _route(), []),
    ],
)
def test_only_an_affected_route_is_named(
    words: str, noticed: list[Json], unnoticed: list[Json]
) -> None:
    findings = _check(*noticed)
    assert _affected(findings, words) == ["http-route/r"]
    assert findings.verdict == (
        "unsafe" if words in ("Invalid routes", "cannot be combined") else "safe"
    )
    assert _affected(_check(*unnoticed), words) == []


def test_a_listener_that_relies_on_the_certificate_of_the_mesh_is_an_obstacle() -> None:
    findings = _check(gateway(listener("a", 443, TLS={"MinVersion": "TLSv1_2"})))
    assert "needs a certificate: correct api-gateway/edge" in str(findings.obstacles)


def test_the_effects_of_tls_are_named(tmp_path: Path) -> None:
    findings = _check(
        inline_certificate("site", TestAuthority(tmp_path).issue("site", ["a.test"])),
        gateway(listener("plain", 80), listener("tls", 443, "site")),
        http_route("r", Parents=[{"Name": "edge", "SectionName": "tls"}]),
    )
    assert _affected(findings, "offer HTTP/2") == ["http-route/r"]
    assert _affected(findings, "redirected to HTTPS") == ["api-gateway/edge"]
    assert findings.warnings == []


@pytest.mark.parametrize(
    ("entry", "remedy"),
    [
        *(
            ({"Kind": kind, "Name": "x"}, f"delete {kind}/x")
            for kind in (
                "gateway-policy",
                "route-policy",
                "acme-certificate",
                "file-system-certificate",
            )
        ),
        (
            http_route("r", rule("web", Filters={"RetryFilter": {"NumRetries": 1}})),
            "RetryFilter from http-route/r",
        ),
        (http_route("r", Hostnames=["*.a.test"]), "wildcard in the Hostnames of http-route/r"),
        (gateway(listener("a", 80), listener("b", 80, Hostname="b.test")), "a port of its own"),
    ],
)
def test_an_entry_that_consul_would_not_take_gets_a_remedy(entry: Json, remedy: str) -> None:
    (warning,) = _check(entry).warnings
    assert remedy in warning


@pytest.mark.parametrize(
    ("version", "warnings", "flag"),
    [
        ("2.0.4", [], " -for-consul 2.0.4"),
        ("1.22.7", ["snapshot save -for-consul 2.0.4 FILE", "Consul 1.16, delete"], ""),
    ],
)
def test_the_way_back_names_the_version_that_keeps_a_later_kind(
    version: str, warnings: list[str], flag: str
) -> None:
    store = EdgeState({"Kind": "file-system-certificate", "Name": "x"}).fsm.store
    findings = Findings([ClusterMember("s", version, "server")], store=store)
    check_way_back(findings)
    assert all(part in text for part, text in zip(warnings, findings.warnings, strict=True))
    assert build_report(findings).steps[-1].endswith(f"`proconsul snapshot save{flag} FILE`")
