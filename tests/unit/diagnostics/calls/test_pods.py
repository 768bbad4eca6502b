"""`mesh why` for the registrations of consul-k8s."""

from types import SimpleNamespace

from proconsul.rpc import methods
from tests.support.why_support import TwoDatacenters, to_api

POD = {"pod-name": "api-1", "k8s-namespace": "shop"}


def remedy(world: TwoDatacenters) -> str:
    problem = world.why().problem
    assert problem is not None
    return problem.remedy


def test_remedies_name_annotations_and_pods() -> None:
    world = TwoDatacenters()
    world.dc1.sidecar("web", meta=POD)
    world.dc1.register("api", meta={"external-source": "kubernetes"})
    assert "api:PORT to the annotation" in remedy(world)
    world.dc1.sidecar("web", to_api(), meta=POD)
    assert "connect-inject" in remedy(world)
    world.dc1.sidecar("api", meta=POD, status="critical", check="kubernetes-readiness")
    assert "`kubectl describe -n shop pod/api-1`" in remedy(world)


def test_the_central_defaults_count_for_a_pod() -> None:
    world = TwoDatacenters()
    world.dc1.sidecar("web", to_api("dc2"), meta=POD)
    world.dc2.sidecar("api")
    world.gateway(world.dc2)
    world.dc1.configure("service-defaults", "web", MeshGateway={"Mode": "local"})
    assert world.outcome() == "fails at local-gateway: no-gateway"


def test_a_transparent_call_is_explained_by_the_intention_that_denies_it() -> None:
    world = TwoDatacenters()
    world.dc1.sidecar("web", meta=POD)
    world.dc1.configure("service-defaults", "web", Mode="transparent")
    world.dc1.fixed[methods.INTERNAL_IMPLICIT_UPSTREAMS] = SimpleNamespace(upstreams=[])
    world.dc1.intend("web", "api", "deny")
    assert remedy(world) == "check the name, or add the service"
    world.dc1.register("api")
    assert "-replace -allow web api" in remedy(world)
