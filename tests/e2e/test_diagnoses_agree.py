"""Calls through real Envoys do what `intention check`, `mesh why` and what-if say, in generated cases.

The sites and the cases are those of `three_sites` in the simulation, so this also checks its model of Envoy.
"""

import json
import re
import shlex
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

import pytest

from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import GET, HEAL_S, Node
from tests.support.agreement.cases import (
    CALLEE,
    PATHS,
    PERSON,
    Entry,
    Failure,
    Site,
    draw_case,
    proxy_defaults,
)
from tests.support.agreement.comparison import (
    SAMPLE_CALLS,
    SAMPLE_SEEDS,
    Call,
    Comparison,
    draw_calls,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(2400)]

SITES = (
    Site("dc1", "s1", "s1", "web"),
    Site("dc2", "box", "box", "till"),
    Site("dc3", "box", "box", "web", is_branch=True),
)
PORTS = {site.name: 5000 + number for number, site in enumerate(SITES)}
_IN_MAINTENANCE = {"critical-gateway": "mesh-gateway", "critical-instance": CALLEE}
_RUN_COMMANDS = """python -c '
import contextlib, io, json, shlex, sys
from proconsul.cli.main import main
outputs = []
for command in sys.argv[1:]:
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        main(shlex.split(command))
    outputs.append((out.buffer.getvalue() or err.buffer.getvalue()).decode())
print(json.dumps(outputs))
'"""
"""Runs its arguments in one process, since the start of Python takes longer than most commands."""
_WRITTEN = (
    *(("service-intentions", name) for name in (CALLEE, "*")),
    *((kind, CALLEE) for kind in ("service-resolver", "service-failover")),
)


class RealDeployment:
    """Each site is one machine. It has only failures that leave the machine running."""

    sites = SITES

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._nodes = {node.datacenter: node for node in nodes}
        self._hub = nodes[0]
        for site, node in zip(SITES, nodes, strict=True):
            _add_services(site, node)
        self._secret = self._hub.run(f"proconsul people add -identity {PERSON} carl 2> people.log")

    def run(self, commands: Sequence[tuple[Site, str]]) -> list[str]:
        outputs = {}
        for site in dict.fromkeys(site for site, _ in commands):
            own = [command for where, command in commands if where == site]
            printed = self._nodes[site.name].run(f"{_RUN_COMMANDS} {shlex.join(own)}")
            outputs[site] = iter(json.loads(printed))
        return [next(outputs[site]) for site, _ in commands]

    def write(self, entry: Entry) -> None:
        self._hub.run(f"{GET}/config -fX PUT -d {shlex.quote(json.dumps(entry))}")

    def request(self, calls: Sequence[Call], path: str) -> list[str]:
        return [self._send(call, path) for call in calls]

    def _send(self, call: Call, path: str) -> str:
        command = f"curl -sm 10 localhost:{PORTS[call.target]}{path}"
        if call.source == PERSON:
            request = f"GET {path} HTTP/1.1\\r\\nHost: db\\r\\nConnection: close\\r\\n\\r\\n"
            command = (
                f"(printf '{request}'; sleep 5) | CONSUL_HTTP_TOKEN={self._secret.split()[0]}"
                f" timeout 30 proconsul connect dial -service {PERSON} {call.callee}"
            )
        found = re.search(r"served in (\w+)", self._nodes[call.origin.name].run(f"{command}; true"))
        return found[1] if found else ""

    def fail(self, failure: Failure) -> None:
        node = self._nodes[failure.site.name]
        if service := _IN_MAINTENANCE.get(failure.kind):
            node.run(f"proconsul maint -enable -service {service}")
        else:
            node.stop({"gateway": "connect", "sidecar": "sidecar"}[failure.kind])
        node.until(f"{GET}/health/state/critical", "CheckID")

    def reset(self, failure: Failure | None = None) -> None:
        """Ends the failure, and deletes the entries of a case."""
        if failure:
            node = self._nodes[failure.site.name]
            if service := _IN_MAINTENANCE.get(failure.kind):
                node.run(f"proconsul maint -disable -service {service}")
            elif failure.kind == "gateway":
                node.start("connect")
            else:
                _start_sidecar(node)
        for name, node in self._nodes.items():
            node.until(f"{GET}/health/state/critical | grep -qv CheckID")
            self._hub.until(f"{GET}/catalog/nodes?dc={name} -f")
        for kind, name in _WRITTEN:
            self._hub.run(f"{GET}/config/{kind}/{shlex.quote(name)} -fX DELETE")
        self.write(proxy_defaults("local"))

    def settled(self, compare: Callable[[], list[str]], *, after_failure: bool) -> list[str]:
        """Envoys follow within moments of the servers, so a disagreement counts only if it lasts."""
        if not after_failure:
            self._await_replication()
        deadline = time.monotonic() + HEAL_S
        attempts = count(1)
        while (found := compare()) and (next(attempts) < 3 or time.monotonic() < deadline):
            print(*found, sep="\n")
        return found

    def _await_replication(self) -> None:
        """Changes an entry that every site gets. A site that has it also has the earlier changes."""
        entry = json.dumps({"Kind": "mesh", "Meta": {"written": str(time.time())}})
        self._hub.run(f"proconsul config write -wait 50s - <<< {shlex.quote(entry)}")


def _add_services(site: Site, node: Node) -> None:
    files = " ".join(f"www{path}" for path in PATHS)
    node.run(f"mkdir www && echo served in {site.name} | tee {files}")
    node.run("(python3 -m http.server -p HTTP/1.1 -b 127.0.0.1 -d www 8080 > www.log 2>&1 &)")
    choice = "" if site.is_branch else "-shared"
    output = node.until(f"proconsul services add -dir own {CALLEE} -port 8080 {choice}")
    node.run(f"SIDECAR={shlex.quote(re.findall('connect envoy .*', output)[0])}")
    _start_sidecar(node)
    upstreams = " ".join(f"-upstream {site.upstream(name)}:{port}" for name, port in PORTS.items())
    node.add_service(f"{site.caller} {upstreams} {choice}")


def _start_sidecar(node: Node) -> None:
    command = 'unset CONSUL_HTTP_TOKEN; eval "proconsul $SIDECAR"'
    node.run(f"({command}) >> sidecar.log 2>&1 & sidecar=$!; disown")


def test_real_calls_agree_with_the_commands(tmp_path: Path) -> None:
    seen = set()
    with nat_sites(tmp_path, "dc2", "dc3") as (hub, (member, branch)):
        member.join(hub, "-full -outbound-only")
        branch.join(hub, "-branch -outbound-only")
        deployment = RealDeployment([hub, member, branch])
        deployment.reset()
        for seed in SAMPLE_SEEDS:
            case = draw_case(seed, SITES)
            calls = draw_calls(seed, case, SITES, SAMPLE_CALLS)
            rounds = Comparison(deployment, case, calls).play()
            print(seed, *zip(map(str, calls), rounds.routed, strict=True), rounds.after_failure)
            seen |= {(case.protocol, *arrival) for arrival in rounds.routed}
            deployment.reset(case.failure)
    assert {("tcp", "works", "dc3"), ("tcp", "fails", ""), ("http", "depends", "dc3")} <= seen
