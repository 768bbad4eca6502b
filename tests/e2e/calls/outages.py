"""The events in which each kind of process and machine is stopped, killed or silenced."""

import signal
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from copy import replace
from dataclasses import dataclass
from functools import partial

from proconsul.dev.process import Process, end_all
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import Host
from tests.e2e.calls.deployment import CalledServices, Instance, Proxy, wait
from tests.e2e.calls.plan import ACROSS_THE_WAN, ALL_SERVICES, EXTERNAL, PATHS, THROUGH_TUNNELS
from tests.e2e.calls.trial import WATCH_S, Event, Trial
from tests.e2e.calls.verdict import Stop

DETECTION_S = 22
"""A little more than the interval and the timeout of a proxy's check."""


@dataclass(frozen=True, slots=True)
class Target:
    processes: Sequence[Process] = ()
    """Applications and Envoys."""
    agents: Sequence[Host] = ()
    proxies: Sequence[Proxy] = ()
    """What planned work drains first."""
    paths: Collection[str] = ()
    """The paths that lead through the processes."""
    instance: Instance | None = None
    machine: Host | None = None
    needs_check: bool = False
    """True if the proxies stay healthy, so that only the application's check can report a failure."""

    def stop(self, at: float) -> Stop:
        return Stop(at, self.paths, self.instance.name if self.instance else "")


def application(deployment: CalledServices) -> Target:
    instance = deployment.instances[0]
    return Target(
        [instance.application],
        proxies=instance.sidecars,
        paths=PATHS,
        instance=instance,
        needs_check=True,
    )


def _envoys(paths: Collection[str], *proxies: Proxy) -> Target:
    return Target([proxy.envoy for proxy in proxies], proxies=proxies, paths=paths)


def _sidecars(deployment: CalledServices) -> Target:
    instance = deployment.instances[0]
    return replace(_envoys(set(PATHS) - {"terminating"}, *instance.sidecars), instance=instance)


def _called_gateway(deployment: CalledServices) -> Target:
    return _envoys(ACROSS_THE_WAN, deployment.mesh_gateway(deployment.world.host("dc1-g1")))


def _calling_gateway(deployment: CalledServices) -> Target:
    gateway = deployment.mesh_gateway(deployment.world.host("dc2-g1"))
    paths = ("two gateways", "terminating", "relayed")
    return _envoys(THROUGH_TUNNELS if deployment.layout.has_tunnels else paths, gateway)


def _terminating_gateway(deployment: CalledServices) -> Target:
    return _envoys(("terminating",), deployment.terminating[0])


def _agents(deployment: CalledServices) -> Target:
    hosts = map(deployment.world.host, ("dc1-g1", "dc2-g1", "dc2-c1"))
    return Target(agents=[deployment.instances[0].host, *hosts])


def _servers(deployment: CalledServices) -> Target:
    return Target(agents=deployment.world.servers()[:2])


def _instance_machine(deployment: CalledServices) -> Target:
    instance = deployment.instances[0]
    processes = [instance.application, *(proxy.envoy for proxy in instance.sidecars)]
    return Target(processes, [instance.host], instance.sidecars, PATHS, instance, instance.host)


def _gateway_machine(deployment: CalledServices) -> Target:
    host = deployment.terminating[1].host
    gateways = _envoys(ACROSS_THE_WAN, deployment.mesh_gateway(host), deployment.terminating[1])
    return replace(gateways, agents=[host], machine=host)


type Select = Callable[[CalledServices], Target]
TARGETS: dict[str, tuple[str, Select]] = {
    "application": ("An application", application),
    "sidecar": ("A called sidecar", _sidecars),
    "called_gateway": ("A mesh gateway of the service", _called_gateway),
    "calling_gateway": ("A mesh gateway of the caller or the relay", _calling_gateway),
    "terminating_gateway": ("A terminating gateway", _terminating_gateway),
    "agents": ("The agent of an instance, of a caller and of a gateway on each side", _agents),
    "servers": ("The only server on each side", _servers),
    "instance_machine": ("The machine of an instance", _instance_machine),
    "gateway_machine": ("The machine of a mesh and a terminating gateway", _gateway_machine),
}


def set_maintenance(
    deployment: CalledServices,
    instance: Instance,
    services: Iterable[str] = ALL_SERVICES,
    *,
    on: bool,
) -> None:
    for service in services:
        _maintain(deployment, instance.host, f"{service}-{instance.name}", on=on)


def _maintain(deployment: CalledServices, host: Host, service_id: str, *, on: bool) -> None:
    path = f"/v1/agent/service/maintenance/{service_id}"
    deployment.world.api(host).put(path, enable=str(on).lower())


def _maintain_proxy(deployment: CalledServices, proxy: Proxy, *, on: bool) -> None:
    """Includes the sidecar's own registration, as `services drain` does."""
    registered = deployment.world.api(proxy.host).get("/v1/agent/services")
    for service_id in registered.keys() & {proxy.id, f"{proxy.id}-sidecar-proxy"}:
        _maintain(deployment, proxy.host, service_id, on=on)


def drain(trial: Trial, target: Target) -> None:
    """Consul cannot drain, so it gets maintenance and the same time. So do external services."""
    deployment = trial.deployment
    drain_s = deployment.layout.link.drain_s

    def drain_proxy(proxy: Proxy) -> None:
        if not deployment.ours:
            _maintain_proxy(deployment, proxy, on=True)
            time.sleep(drain_s)
            return
        flags = (f"-timeout={drain_s}s", f"-admin-addr={proxy.admin_address}")
        done = trial.command(proxy.host, proxy.token, "services", "drain", *flags, proxy.id)
        assert done.returncode == 0 or "is not drained after" in done.stdout, done.stdout

    trial.step("drain")
    if target.instance:
        set_maintenance(deployment, target.instance, EXTERNAL, on=True)
    with ThreadPoolExecutor() as pool:
        list(pool.map(drain_proxy, target.proxies))


def _undrain(trial: Trial, target: Target) -> None:
    trial.step("undrain")
    if target.instance:
        set_maintenance(trial.deployment, target.instance, EXTERNAL, on=False)

    def undrain_proxy(proxy: Proxy) -> None:
        if trial.deployment.ours:
            done = trial.command(proxy.host, proxy.token, "services", "undrain", proxy.id)
            assert done.returncode == 0, done.stdout
        else:
            _maintain_proxy(trial.deployment, proxy, on=False)

    with ThreadPoolExecutor() as pool:
        list(pool.map(undrain_proxy, target.proxies))


def _start(deployment: CalledServices, target: Target) -> None:
    """Starts the programs of the target, and waits until they respond."""
    world = deployment.world
    for host in target.agents:
        world.start_agent(host)
    for host in target.agents:
        wait(partial(world.api(host).get, "/v1/catalog/nodes"), f"{host.label} responds")
    for process in target.processes:
        process.start()

    def is_ready(proxy: Proxy) -> None:
        if not all(proxy.admin.stats("^listener_manager.workers_started$").values()):
            raise Missing(proxy.envoy.name)

    for proxy in target.proxies:
        wait(partial(is_ready, proxy), "Envoy listens")
    if instance := target.instance:
        wait(partial(instance.client.request, "GET", "/health"), "the application listens")


def restart(trial: Trial, target: Target) -> None:
    """Drains the target, stops it with SIGTERM, and brings it back."""
    drain(trial, target)
    trial.facts.stops.append(target.stop(trial.step("stop")))
    end_all(target.processes, 30)
    end_all([trial.deployment.world.agent(host) for host in target.agents], 30)
    trial.step("start")
    _start(trial.deployment, target)
    _undrain(trial, target)


def wait_for_verdict(trial: Trial, instance: Instance) -> float:
    """Returns the time at which the instance's own agent has found all its services critical."""
    api = trial.deployment.world.api(instance.host)

    def check() -> None:
        checks = api.get("/v1/agent/checks")
        for service in ALL_SERVICES:
            if checks[f"service:{service}-{instance.name}"]["Status"] != "critical":
                raise Missing(service)

    until(check, "the checks fail", interval_s=0.25)
    return trial.step("verdict")


def _watch_frozen(trial: Trial, proxies: Sequence[Proxy]) -> None:
    """Notes when the checks of the proxies fail. It takes the same time if they never do."""
    api = trial.deployment.world.api(proxies[0].host)
    while (elapsed_s := time.monotonic() - trial.facts.accident) < DETECTION_S:
        failing = [
            row for row in api.get("/v1/agent/checks").values() if row["Status"] == "critical"
        ]
        ids = {row["ServiceID"].removesuffix("-sidecar-proxy") for row in failing}
        if ids >= {proxy.id for proxy in proxies} and not trial.facts.detection_s:
            trial.step("verdict")
            trial.facts.detection_s = elapsed_s
        time.sleep(0.5)


def _stopped(select: Select, trial: Trial) -> None:
    with trial.calls():
        restart(trial, select(trial.deployment))
        trial.deployment.settle()
        trial.linger()


def _fails(fail: Callable[[Trial, Target], None], select: Select, trial: Trial) -> None:
    target = select(trial.deployment)
    with trial.calls():
        trial.facts.stops.append(target.stop(trial.facts.began))
        fail(trial, target)
        trial.facts.accident = trial.step("failed")
        if target.needs_check:
            trial.facts.accident = wait_for_verdict(trial, target.instance)
        elif fail is _silence and target.proxies and not target.machine:
            _watch_frozen(trial, target.proxies)
        time.sleep(WATCH_S)


def _kill(trial: Trial, target: Target) -> None:
    trial.cleanup.callback(_start, trial.deployment, target)
    for process in (*target.processes, *map(trial.deployment.world.agent, target.agents)):
        process.kill()


def _silence(trial: Trial, target: Target) -> None:
    """A machine drops all packets. A process is frozen, so its kernel still accepts connections."""
    network = trial.deployment.network
    if target.machine:
        for direction in ("in", "out"):
            network.cut(target.machine, direction, on=True)
            trial.cleanup.callback(network.cut, target.machine, direction, on=False)
        return
    for process in (*target.processes, *map(trial.deployment.world.agent, target.agents)):
        process.signal(signal.SIGSTOP)
        trial.cleanup.callback(process.signal, signal.SIGCONT)


def outages() -> Iterator[Event]:
    for verb, wording, play in (
        ("stopped", "is stopped and started", _stopped),
        ("killed", "is killed", partial(_fails, _kill)),
        ("silenced", "goes silent", partial(_fails, _silence)),
    ):
        for name, (subject, select) in TARGETS.items():
            yield Event(f"{name}_{verb}", f"{subject} {wording}", partial(play, select))
