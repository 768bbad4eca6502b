"""`services drain` with Envoys that were started by hand: what counts as a call, and what it reports."""

from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S
from tests.e2e.typed_machines import some_machines, until_seen
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(600)]

START = """cat > mesh.hcl <<END
services { name = "api", port = 8080, connect { sidecar_service {} } }
services { name = "old", port = 8080 }
config_entries { bootstrap = [
  { kind = "service-defaults", name = "api", protocol = "$protocol" },
  { kind = "service-defaults", name = "old", protocol = "$protocol" },
  { kind = "terminating-gateway", name = "terminating-gateway", services = [{ name = "old" }] },
  { kind = "ingress-gateway", name = "ingress-gateway", listeners = [
    { port = 5000, protocol = "$protocol", services = [{ name = "api" }] },
    { port = 5001, protocol = "$protocol", services = [{ name = "old" }] },
  ] },
] }
END
echo hello > index.html; mkfifo endless
python -m http.server 8080 &> application.log &
proconsul agent -dev -config-file mesh.hcl &> agent.log &
envoy() { proconsul connect envoy -admin-bind localhost:$@ -- --concurrency 1 &> $1.log & }
envoy 19000 -sidecar-for api
envoy 19001 -register -gateway terminating -address 127.0.0.1:8444
envoy 19002 -register -gateway ingress -address 127.0.0.1:8445"""
CALLS = ("curl -sH Host:api.ingress.a localhost:5000", "curl -sH Host:old.ingress.a localhost:5001")
ADMIN_PORTS = {"api": 19000, "terminating-gateway": 19001, "ingress-gateway": 19002}
READY = "curl -s localhost:1900{0,1,2}/ready | xargs"


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_each_kind_of_proxy_is_drained_only_after_its_last_call(
    tmp_path: Path, protocol: str
) -> None:
    peers.namespaces()
    with some_machines(tmp_path, [1]) as [machine]:

        def drain_all(timeout: str) -> str:
            drain = f"proconsul services drain -force -timeout {timeout} -admin-addr localhost"
            jobs = "".join(f"{drain}:{port} {name} & " for name, port in ADMIN_PORTS.items())
            return machine.types(f"({jobs} wait)", SLOW_S)

        machine.types(f"PATH={Path(peers.envoy()).parent}:$PATH protocol={protocol}; {START}")
        for call in CALLS:
            until_seen(machine, call, "hello", SLOW_S)
        until_seen(machine, "curl -s localhost:8500/v1/health/state/critical", r"^\[\]")
        assert "only healthy instance" in machine.tries("proconsul services drain api")[0]
        assert "-admin-addr" in machine.tries("proconsul services drain ingress-gateway")[0]

        for call in CALLS:
            machine.types(f"{call}/endless &")
        report = drain_all("5s")
        assert report.count("calls are still open") == len(ADMIN_PORTS), report
        machine.types(": > endless")
        report = drain_all("30s")
        assert report.count("has no calls") == len(ADMIN_PORTS), report
        assert machine.types(READY) == "LIVE LIVE DRAINING"

        for name in ADMIN_PORTS:
            machine.types(f"proconsul services undrain {name}", SLOW_S)
        assert machine.types(READY) == "LIVE LIVE LIVE"
        assert [machine.types(call) for call in CALLS] == ["hello", "hello"]
