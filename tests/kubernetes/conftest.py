"""The images of the pods. Ours is the last stage of the Containerfile, with freshly built packages."""

import shutil

import pytest

from proconsul.dev import application
from tests.e2e.bare_machines import packages
from tests.e2e.containers import image
from tests.kubernetes.cluster import given
from tests.kubernetes.invited import hosts, machine, release
from tests.kubernetes.kube_api import Object
from tests.support import peers

__all__ = ["hosts", "image", "machine", "packages", "release"]


@pytest.fixture(scope="session", autouse=True)
def programs(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The layers of a Debian with HashiCorp's programs, Envoy and the test application."""
    layer = tmp_path_factory.mktemp("programs")
    (directory := layer / "usr/local/bin").mkdir(parents=True)
    for name, source in {
        "consul-k8s-control-plane": given("CONSUL_K8S"),
        "consul-dataplane": given("DATAPLANE"),
        "envoy": peers.envoy(),
        "application.py": application.__file__,
    }.items():
        shutil.copy(source, directory / name)
    for path in layer.rglob("*"):
        path.chmod(0o755)
    return f"{layer}:{peers.debian_root()}"


@pytest.fixture(scope="module")
def images(image: str, programs: str) -> Object:
    def other(*entrypoint: str) -> Object:
        return {"layers": programs, "user": 100, "entrypoint": ["tini", "--", *entrypoint]}

    return {
        "proconsul": other("docker-entrypoint.sh") | {"layers": image, "user": 0},
        "hashicorp/consul-k8s-control-plane": other(),
        "hashicorp/consul-dataplane": other("consul-dataplane"),
        "application": other("python3", "/usr/local/bin/application.py"),
    }
