"""Equal catalogs look equal to a peer, whether Consul exports them to us or we export them to Consul."""

import json
import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import OURS, Agents, current, until
from tests.interop.peer_stream_support import Side

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(300),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

_NAMES = [name + suffix for name in ("web", "db", "api") for suffix in ("", "-sidecar-proxy")]
_SERVICES: list[dict[str, Any]] = [
    {"Service": "web", "Port": 80, "Tags": ["v1"], "Meta": {"a": "b"}, "Weights": {"Passing": 3}},
    {"Service": "web-sidecar-proxy", "Kind": "connect-proxy", "Port": 1,
     "Proxy": {"DestinationServiceName": "web"}},
    {"Service": "db", "Address": "db.test", "Port": 2, "Connect": {"Native": True}},
    {"Service": "api"},
    {"Service": "gateway", "Kind": "mesh-gateway", "Port": 8443,
     "TaggedAddresses": {"wan": {"Address": "203.0.113.1", "Port": 443}}},
]  # fmt: skip


def _fill(side: Side) -> None:
    for number, status in ((1, "passing"), (2, "warning")):
        node = {
            "Node": f"n{number}", "ID": f"abcdef00-0000-0000-0000-00000000000{number}",
            "Address": f"10.0.0.{number}", "NodeMeta": {"rack": "a"},
            "Check": {"Name": "disk", "Status": status, "Output": "secret"},
        }  # fmt: skip
        for service in _SERVICES:
            side.call("PUT", "catalog/register", node | {"Service": service})
    side.call("PUT", "config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    side.call(
        "PUT", "config", {"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "db"}}
    )


def _export(side: Side, *names: str) -> None:
    services = [{"Name": name, "Consumers": [{"Peer": "peer"}]} for name in names]
    side.call(
        "PUT", "config", {"Kind": "exported-services", "Name": "default", "Services": services}
    )


def _comparable(value: Any) -> Any:
    """Leaves out empty fields and indexes."""
    if isinstance(value, dict):
        items = ((key, _comparable(item)) for key, item in value.items())
        return {key: item for key, item in items if item and not key.endswith("Index")}
    return list(map(_comparable, value)) if isinstance(value, list) else value


def _assert_equal_imports(ours: Side, theirs: Side, counts: list[int]) -> bool:
    views = []
    for side in (ours, theirs):
        rows = [side.call("GET", f"health/service/{name}?peer=peer") for name in _NAMES]
        assert list(map(len, rows)) == counts, side.name
        own_names = r"[-0-9a-f]{36}\.consul|240\.0\.0\.\d+|\b(ours|theirs)\b"
        views.append(_comparable(json.loads(re.sub(own_names, "X", json.dumps(rows)))))
    assert views[0] == views[1]
    return True


def test_both_programs_share_the_same_rows(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        sides = ours, theirs = Side(agents, "ours", OURS), Side(agents, "theirs", current())
        theirs.establish(ours.token())
        for side in sides:
            _fill(side)
            _export(side, "*")
        until(lambda: _assert_equal_imports(*sides, [2] * 6))
        for side in sides:
            side.call("PUT", "catalog/deregister", {"Node": "n1"})
            _export(side, "web")
        until(lambda: _assert_equal_imports(*sides, [1, 1, 0, 0, 0, 0]))
        for side in sides:
            side.assert_no_crash()
