"""A Kubernetes cluster on one test machine, whose pods are processes.

etcd, the API server, the controller manager, kube-proxy, kubectl and Helm are real. node.py replaces the
rest. Other machines reach only the API server and the services of the type LoadBalancer.

Resource limits, liveness and startup probes, anti-affinity and host ports are not enforced. Envoy is the one
in `.venv`. The tested consul-k8s and consul-dataplane were built from their tags. That consul-k8s 2.0.3
lacks the cloud providers of go-discover, and takes its fork of the Gateway API from the same tag.
"""

import base64
import json
import os
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.dev import netns
from proconsul.dev.process import Process
from proconsul.dev.spec import WorldError
from proconsul.dev.waiting import until
from tests.e2e.typed_machines import Machine
from tests.kubernetes import kube_api, pods
from tests.kubernetes.kube_api import KubeApi, Object, has_condition
from tests.support.certs import TestAuthority

TIMEOUT_S = 600
NODE_NAME = "node1"
_CONTROLLERS = (
    "deployment,replicaset,statefulset,job,endpoint,endpointslice,garbagecollector,"
    "serviceaccount,serviceaccount-token,root-ca-cert-publisher"
)
_NETWORK = f"""ip link add pods address 02:00:00:00:00:01 up type bridge &&
ip addr add {kube_api.BRIDGE_IP}/24 dev pods && ip route add {kube_api.SERVICE_RANGE} dev pods &&
echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/bridge/bridge-nf-call-iptables &&
iptables -t nat -A POSTROUTING -s {kube_api.POD_RANGE} -o lan -j MASQUERADE &&
iptables -I INPUT -p tcp --dport {kube_api.PORT} -j ACCEPT"""


def given(name: str) -> Path:
    """Returns the path that a variable of `make test-all` names."""
    return Path(os.environ[f"PROCONSUL_{name}"])


eventually: Callable[..., Any] = partial(
    until, timeout_s=180, interval_s=2, not_yet=(OSError, AssertionError, LookupError, WorldError)
)
"""Repeats a function until its assertions hold and its commands succeed."""


class Cluster:
    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.directory = machine.directory
        self.url = f"https://{machine.address}:{kube_api.PORT}"
        names = ("localhost", "kubernetes.default.svc", kube_api.API_SERVICE_IP, machine.address)
        self._tls = TestAuthority(self.directory).issue("apiserver", names)
        self._kubeconfig = self.directory / "kubeconfig"
        self.api = KubeApi(machine.namespace, self._tls.ca)

    @contextmanager
    def running(self, images: Object) -> Iterator[Cluster]:
        """`images` has the layers, the entry point and the user by repository."""
        self.machine.types(_NETWORK)
        self._write_credentials()
        with ExitStack() as stack:
            stack.callback(self._remove_pods)
            for name, argv in self._programs(images).items():
                process = Process(name, argv, self.directory / f"{name}.log")
                with netns.entered(self.machine.namespace):
                    process.start()
                stack.callback(process.kill)
                if name == "kube-apiserver":
                    eventually(lambda: self.kubectl("get", "--raw", "/readyz"), timeout_s=TIMEOUT_S)
            eventually(lambda: self.api.get("/api/v1/namespaces/default/serviceaccounts/default"))
            yield self

    def kubectl(self, *arguments: str, text: str = "") -> str:
        return self.run("kubectl", *arguments, text=text)

    def helm(self, *arguments: str) -> str:
        return self.run("helm", *arguments, f"--timeout={TIMEOUT_S}s")

    def apply(self, *objects: Object, namespace: str = "default") -> None:
        text = "\n".join(map(json.dumps, objects))
        self.kubectl(
            "apply", "--server-side", "--validate=false", "-n", namespace, "-f-", text=text
        )

    def secret(self, namespace: str, name: str) -> dict[str, str]:
        data = self.api.get(f"/api/v1/namespaces/{namespace}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def pods(self, selector: str = "") -> list[Object]:
        return self.api.get(f"/api/v1/pods?labelSelector={selector}")["items"]

    def ready_pods(self, selector: str) -> list[Object]:
        ready = [pod for pod in self.pods(selector) if has_condition(pod, "Ready")]
        return [pod for pod in ready if "deletionTimestamp" not in pod["metadata"]]

    def files_of(self, pod: Object) -> Path:
        return pods.directory_of(self.directory, pod)

    def execute(self, pod: Object, container: str, *argv: str) -> str:
        """Does what `kubectl exec` would. Raises WorldError if the command fails."""
        return netns.run([*pods.entering(self.files_of(pod) / container), *argv])

    def wait_for_rollouts(self) -> None:
        def all_replicas_are_current_and_ready() -> None:
            for plural in ("statefulsets", "deployments"):
                for item in self.api.get(f"/apis/apps/v1/{plural}")["items"]:
                    meta = item["metadata"]
                    status = item["status"]
                    problem = f"{meta['name']}; the logs are in {self.directory}"
                    assert status["observedGeneration"] == meta["generation"], problem
                    for count in ("replicas", "updatedReplicas", "readyReplicas"):
                        assert status.get(count, 0) == item["spec"]["replicas"], problem

        eventually(all_replicas_are_current_and_ready, timeout_s=TIMEOUT_S)

    def run(self, *argv: str, text: str = "") -> str:
        """Runs a program as the cluster's administrator. Raises WorldError if it fails."""
        variables = (
            f"HOME={self.directory}",
            f"KUBECONFIG={self._kubeconfig}",
            f"PATH={given('KUBE_BIN')}:/usr/bin",
        )
        with netns.entered(self.machine.namespace):
            return netns.run(["env", "-i", "-C", str(self.directory), *variables, *argv], text)

    def _write_credentials(self) -> None:
        (self.directory / "tokens").write_text(f"{kube_api.ADMIN_TOKEN},admin,1,system:masters\n")
        server = {"server": self.url, "certificate-authority": self._tls.ca}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": kube_api.ADMIN_TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self._kubeconfig.write_text(json.dumps(config))

    def _programs(self, images: Object) -> dict[str, list[str]]:
        tls = self._tls
        machine = self.machine
        options = {
            "etcd": f"--data-dir {self.directory}/etcd --unsafe-no-fsync --log-level warn",
            "kube-apiserver": f"""--etcd-servers http://127.0.0.1:2379 --authorization-mode RBAC
                --advertise-address {machine.address} --token-auth-file {self.directory}/tokens
                --tls-cert-file {tls.certificate} --tls-private-key-file {tls.key}
                --service-account-key-file {tls.certificate}
                --service-account-signing-key-file {tls.key}
                --service-account-issuer https://kubernetes.default.svc --allow-privileged
                --service-cluster-ip-range {kube_api.SERVICE_RANGE}
                --enable-priority-and-fairness=false""",
            "kube-controller-manager": f"""--kubeconfig {self._kubeconfig} --leader-elect=false
                --controllers {_CONTROLLERS} --secure-port 0 --root-ca-file {tls.ca}
                --service-account-private-key-file {tls.key}""",
            # The size of the conntrack table belongs to the host, so kube-proxy must not set it.
            "kube-proxy": f"""--kubeconfig {self._kubeconfig} --hostname-override {NODE_NAME}
                --cluster-cidr {kube_api.POD_RANGE} --conntrack-max-per-core 0 --oom-score-adj 0""",
        }
        node = {
            "name": NODE_NAME,
            "address": machine.address,
            "network": machine.namespace,
            "directory": str(self.directory),
            "ca_file": tls.ca,
            "images": images,
        }
        return {
            name: [
                "env",
                "-i",
                "PATH=/usr/sbin:/usr/bin",
                str(given("KUBE_BIN") / name),
                *shlex.split(text),
            ]
            for name, text in options.items()
        } | {"node": [sys.executable, "-m", "tests.kubernetes.node", json.dumps(node)]}

    def _remove_pods(self) -> None:
        for network in Path("/run/netns").glob(f"{self.machine.namespace}-pod*"):
            netns.remove(network.name)
