"""The demo's checks of the service mesh: a call across datacenters, an intention, and a failover."""

from collections.abc import Iterator

from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.proof import ProofStep
from proconsul.dev.waiting import Missing, until


def mesh_steps(mesh: Mesh) -> Iterator[ProofStep]:
    """Starts services in `dc1` and `dc2`, and yields the steps. Each depends on the ones before it."""
    story = _Story(mesh)
    yield ProofStep("web in dc1 calls api in dc2, through its sidecar and the gateways", story.call)
    yield ProofStep("an intention denies it, and the call fails", story.deny)
    yield ProofStep("the intention is removed, and the call works again", story.allow)
    yield ProofStep("the instance in dc2 dies, and one in dc1 answers", story.fail_over)


class _Story:
    """`web` prefers the instance of `api` in the other datacenter."""

    def __init__(self, mesh: Mesh) -> None:
        self._world = mesh.world
        self._mesh = mesh
        here = mesh.world.gateways("dc1")[0]
        there = mesh.world.gateways("dc2")[0]
        self._mesh.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc1"]}})
        self._remote = self._mesh.service(there, "api", instance="api-in-dc2")
        self._local = self._mesh.service(here, "api", instance="api-in-dc1")
        self._web = self._mesh.service(here, "web", upstream("api", "dc2", mode="local"))
        self._intention = ""

    def call(self, timeout_s: float) -> str:
        self._web.reaches("api", self._remote.id, timeout_s)
        gateways = until(self._used_gateways, "gateways count the call", timeout_s)
        return " -> ".join(["web", "sidecar", *gateways, "sidecar", self._remote.id])

    def deny(self, timeout_s: float) -> str:
        self._intention = self._mesh.intention("web", "api", "deny")

        def check() -> str:
            self._web.is_refused("api", timeout_s)
            if not any(self._remote.admin.stats("fail_verify_san").values()):
                raise Missing("the call has failed for another reason")
            return f"the sidecar of {self._remote.id} closes the connection"

        return until(check, "the call is denied", timeout_s)

    def allow(self, timeout_s: float) -> str:
        self._mesh.primary.delete(self._intention)
        self._web.reaches("api", self._remote.id, timeout_s)
        return f"{self._remote.id} answers"

    def fail_over(self, timeout_s: float) -> str:
        self._remote.kill()
        self._web.reaches("api", self._local.id, timeout_s)
        return f"{self._local.id} answers"

    def _used_gateways(self) -> list[str]:
        """Returns a gateway of each datacenter that has passed a call of a service on."""
        used = {}
        counter = r"dc2\.internal.*upstream_cx_total"
        for host in self._world.gateways():
            if any(EnvoyAdmin(self._world.envoy_admin(host)).stats(counter).values()):
                used[host.datacenter.name] = host.name
        if len(used) != 2:
            raise Missing(f"only {list(used.values())} have")
        return list(used.values())
