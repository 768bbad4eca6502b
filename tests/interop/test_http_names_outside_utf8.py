"""Go's strings are bytes, so Consul stores keys and names that are not UTF-8."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.interfaces.http.routes import routes
from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, until

pytestmark = [*needs_consul, pytest.mark.ci]


def test_a_key_of_consuls_snapshot_is_usable_and_no_route_minds_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(Agents(tmp_path)) as agents:
        ours = agents.make(OURS, "ours")
        theirs = agents.make(THEIRS, "theirs")
        for agent in (ours, theirs):
            del agent.config["data_dir"]
            agent.start("-dev")
        until(lambda: theirs.request("PUT", "/v1/kv/caf%e9", b"old")[0] == 200)
        until(lambda: ours.get("/v1/agent/connect/ca/leaf/web"))

        different = {}
        for pattern, route in routes().items():
            # A join would look the name up in DNS.
            for method in route.methods if pattern.endswith("/") and "join" not in pattern else ():
                latin, utf8 = (
                    ours.request(method, pattern + name)[0] for name in ("%e9", "%c3%a9")
                )
                if latin != utf8:
                    different[pattern] = latin
        assert different == {"/v1/agent/connect/ca/leaf/": 400}
        until(lambda: ours.get("/v1/event/list?name=%e9"))

        snapshot = theirs.request("GET", "/v1/snapshot")[2]
        assert ours.request("PUT", "/v1/snapshot?foreign", snapshot)[0] == 200
        assert ours.get("/v1/kv/caf%e9") == theirs.get("/v1/kv/caf%e9")
        monkeypatch.setenv("PYTHONIOENCODING", "utf-8:strict")
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"{ours.address}:8500")
        assert b"caf\xe9" in subprocess.check_output([*OURS, "kv", "put", b"caf\xe9", "new"])
        assert ours.request("GET", "/v1/kv/caf%e9?raw")[2] == b"new"
