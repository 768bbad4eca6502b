"""The services of the comparison in a simulated federation, whose Envoys follow their real resources."""

import asyncio
import re
import shlex
from collections.abc import Callable, Coroutine, Iterable, Sequence
from itertools import cycle
from typing import Any

from proconsul.net import tcp
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError
from tests.support.agreement.cases import CALLEE, PERSON, Entry, Failure, Site
from tests.support.agreement.comparison import Call
from tests.support.simulation import people
from tests.support.simulation.commands import run_command
from tests.support.simulation.federation import Federation
from tests.support.simulation.kernel import Process
from tests.support.simulation.services import AddedService
from tests.support.simulation.views import dial

CALLERS = "web", "till"
REPLICATED_S = 5
"""A write has reached all proxies after this time."""
FAILED_OVER_S = 60
"""docs/design/calls.md promises working calls a minute after an accident."""
CALL_S = 20
COMMAND_S = 120
_SIDECAR_PORTS = range(21000, 21256)


def sites_of(federation: Federation) -> list[Site]:
    """The services run on the last machine of each site."""
    names = dict.fromkeys(machine.datacenter for machine in federation.machines.values())
    return [
        Site(name, machines[0].name, machines[-1].name, caller, name in federation.branches)
        for name, caller in zip(names, cycle(CALLERS), strict=False)
        for machines in [federation.of(name)]
    ]


def allow_by_default(federation: Federation) -> None:
    for machine in federation.machines.values():
        (machine.config / "intentions.hcl").write_text('default_intention_policy = "allow"\n')
        machine.restart()
    for machine in federation.machines.values():
        federation.until(machine.is_ready)
    federation.until(federation.server().status)


class SimulatedDeployment:
    def __init__(self, federation: Federation) -> None:
        """Adds the services and the person."""
        self._federation = federation
        self.sites = sites_of(federation)
        self._open_direct_routes()
        self._callers = {}
        for site in self.sites:
            machine = federation[site.node]
            upstreams = [site.upstream(other.name) for other in self.sites]
            options = "" if site.is_branch else "-shared"
            AddedService(machine, CALLEE, options=options)
            self._callers[site] = AddedService(machine, site.caller, upstreams, options)
        self._secret = people.add(federation.server(), f"-identity {PERSON} carl")
        for site in self.sites:
            federation[site.node].running[site.caller].program.is_strict = True
        federation.server().http("DELETE", f"/v1/config/service-failover/{CALLEE}")

    def _open_direct_routes(self) -> None:
        """The commands assume that the operator has opened what the modes `none` and `remote` need."""
        federation = self._federation
        documented = federation.network.firewall

        def firewall(source: Any, target: Any, address: Any) -> bool:
            pair = source.datacenter, target.datacenter
            if address[1] in _SIDECAR_PORTS:
                return pair not in federation.broken_links
            is_from_client = not (source.is_server or source.is_gateway) and pair[0] != pair[1]
            source = federation.servers(pair[0])[0] if is_from_client else source
            return documented(source, target, address)

        federation.network.firewall = firewall

    def run(self, commands: Sequence[tuple[Site, str]]) -> list[str]:
        results = self._gather(
            (site, run_command(shlex.split(command), self._federation[site.node].token))
            for site, command in commands
        )
        return [result.stdout or result.output for result in results]

    def write(self, entry: Entry) -> None:
        self._federation.server().put("/v1/config", entry)

    def request(self, calls: Sequence[Call], path: str) -> list[str]:
        request = f"GET {path} HTTP/1.1\r\n\r\n".encode()
        return self._gather((call.origin, self._send(call, request)) for call in calls)

    async def _send(self, call: Call, request: bytes) -> str:
        try:
            async with asyncio.timeout(CALL_S) as timeout:
                if call.source == PERSON:
                    response = await dial(PERSON, call.callee, request, self._secret)
                else:
                    upstream = call.origin.upstream(call.target)
                    address = self._callers[call.origin].upstream_address(upstream)
                    stream = await tcp.connect(address, timeout.when())
                    await stream.write(request)
                    response = await stream.read()
        except CommandError, ProconsulError, TimeoutError:
            return ""
        found = re.match(rf"{CALLEE}\.(\S+) on ", response.decode())
        return found[1] if found else ""

    def _gather(self, jobs: Iterable[tuple[Site, Coroutine[Any, Any, Any]]]) -> list[Any]:
        """Runs the jobs concurrently, because each virtual second of waiting costs CPU time."""
        processes = [(Process(self._federation[site.node]), job) for site, job in jobs]
        tasks = [process.create_task(job) for process, job in processes]
        self._federation.network.kernel.run(COMMAND_S, lambda: all(task.done() for task in tasks))
        for process, _ in processes:
            process.kill()
        return [task.result() for task in tasks]

    def fail(self, failure: Failure) -> None:
        federation = self._federation
        gateway = federation[failure.site.gateway]
        node = federation[failure.site.node]
        match failure.kind:
            case "gateway":
                gateway.stop("gateway")
            case "sidecar":
                node.stop(CALLEE)
            case "critical-gateway":
                gateway.run("maint -enable -service mesh-gateway")
            case "critical-instance":
                node.run(f"maint -enable -service {CALLEE}")
            case "link":
                federation.cut_link(failure.site.name, failure.other)
            case _:
                for name in failure.stopped_nodes:
                    federation[name].power_off()

    def settled(self, compare: Callable[[], list[str]], *, after_failure: bool) -> list[str]:
        self._federation.sleep(FAILED_OVER_S if after_failure else REPLICATED_S)
        return compare()
