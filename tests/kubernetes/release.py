"""An installation of HashiCorp's chart, and the applications in its cluster."""

import json
import re
import socket
import ssl

from proconsul.dev import netns
from proconsul.dev.api import Api
from tests.e2e.typed_machines import Machine
from tests.kubernetes.cluster import Cluster, eventually, given
from tests.kubernetes.kube_api import Object, has_condition

NAMESPACE = "consul"
FEDERATION_SECRET = "consul-federation"
_IMAGE = "global.image=proconsul:1"
UPSTREAM = "localhost:5000"
"""The address at which pods and machines call their upstream in the other datacenter."""


def primary_values() -> Object:
    """Returns the values that HashiCorp documents for a primary, with one server."""
    return {
        "global": {
            "name": "consul",
            "datacenter": "dc1",
            "tls": {"enabled": True},
            "acls": {"manageSystemACLs": True, "createReplicationToken": True},
            "federation": {"enabled": True, "createFederationSecret": True},
            "gossipEncryption": {"autoGenerate": True},
        },
        "meshGateway": {"enabled": True},
    }


def secondary_values(cluster: Cluster) -> Object:
    """Returns the values that HashiCorp documents for a secondary, with one server."""

    def key(name: str) -> Object:
        return {"secretName": FEDERATION_SECRET, "secretKey": name}

    items = [{"key": "serverConfigJSON", "path": "config.json"}]
    volume = {"type": "secret", "name": FEDERATION_SECRET, "items": items, "load": True}
    return {
        "global": {
            "name": "consul",
            "datacenter": "dc2",
            "tls": {"enabled": True, "caCert": key("caCert"), "caKey": key("caKey")},
            "acls": {"manageSystemACLs": True, "replicationToken": key("replicationToken")},
            "federation": {
                "enabled": True,
                "primaryDatacenter": "dc1",
                "k8sAuthMethodHost": cluster.url,
            },
            "gossipEncryption": key("gossipEncryptionKey"),
        },
        "meshGateway": {"enabled": True},
        "server": {"extraVolumes": [volume]},
    }


def resource(
    kind: str, name: str, version: str = "consul.hashicorp.com/v1alpha1", **spec: object
) -> Object:
    head = {"apiVersion": version, "kind": kind, "metadata": {"name": name}}
    return head | ({"spec": spec} if spec else {})


def intentions(destination: str, actions: dict[str, str]) -> Object:
    sources = [{"name": name, "action": action} for name, action in actions.items()]
    return resource(
        "ServiceIntentions", destination, destination={"name": destination}, sources=sources
    )


def application(name: str, upstream: str = "", *, is_meshed: bool = True) -> list[Object]:
    """Returns the objects of a service that responds with its name. `upstream` is NAME.DATACENTER."""
    labels = {"app": name}
    annotations = {"consul.hashicorp.com/connect-inject": json.dumps(is_meshed)}
    if upstream:
        annotations["consul.hashicorp.com/connect-service-upstreams"] = upstream.replace(
            ".", ":5000:"
        )
    container = {
        "name": "application",
        "image": "application",
        "args": [name, "0.0.0.0", "8080"],
        "ports": [{"containerPort": 8080}],
        "readinessProbe": {"httpGet": {"port": 8080, "path": "/ready"}},
    }
    template = {
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {"serviceAccountName": name, "containers": [container]},
    }
    service = resource(
        "Service", name, "v1", selector=labels, ports=[{"port": 80, "targetPort": 8080}]
    )
    service["metadata"]["annotations"] = {
        "consul.hashicorp.com/service-sync": json.dumps(not is_meshed)
    }
    return [
        resource("ServiceAccount", name, "v1"),
        service,
        resource(
            "Deployment", name, "apps/v1", selector={"matchLabels": labels}, template=template
        ),
    ]


class Release:
    """`token` is a management token of the federation."""

    def __init__(self, cluster: Cluster, token: str = "") -> None:
        self.cluster = cluster
        self.token = token
        self.instructions = ""
        """What the last `federation invite` has printed beside its script."""

    def install(self, values: Object, *settings: str) -> None:
        (path := self.cluster.directory / "values.json").write_text(json.dumps(values))
        self._helm(["install", "--create-namespace", f"--values={path}"], _IMAGE, *settings)

    def upgrade(self, *settings: str) -> None:
        self._helm(["upgrade", "--reuse-values"], *settings)

    def install_primary(self, *settings: str) -> dict[str, str]:
        """Returns the federation secret that the chart has created."""
        self.install(primary_values(), *settings)
        self.token = self.cluster.secret(NAMESPACE, "consul-bootstrap-acl-token")["token"]
        return self.cluster.secret(NAMESPACE, FEDERATION_SECRET)

    def install_secondary(self, secret: dict[str, str]) -> None:
        manifest = resource("Secret", FEDERATION_SECRET, "v1") | {"stringData": secret}
        self.cluster.apply(resource("Namespace", NAMESPACE, "v1"), manifest, namespace=NAMESPACE)
        self.install(secondary_values(self.cluster))

    def install_invited(self, primary: Machine, servers: int, *settings: str) -> None:
        self.token = primary.types("echo $CONSUL_HTTP_TOKEN")
        self.invite(primary, f"-servers {servers}")
        self._helm(["install", "--values=dc2-values.yaml"], _IMAGE, *settings)

    def invite(self, primary: Machine, options: str = "") -> None:
        """Runs the script that `federation invite -kubernetes` prints for dc2."""
        command = f"proconsul federation invite -kubernetes {self.cluster.url} {options} dc2"
        self.instructions = eventually(lambda: primary.types(f"{command} > dc2.sh"))
        print(self.instructions)
        self.cluster.run("sh", str(primary.directory / "dc2.sh"))

    def replace_pods(self, selector: str) -> None:
        """Deletes pods, and waits until their successors are ready."""
        count = len(self.cluster.pods(selector))
        self.cluster.kubectl("delete", "pods", "--timeout=3m", "-A", "-l", selector)
        eventually(lambda: self.cluster.ready_pods(selector)[count - 1])

    def servers(self) -> list[Object]:
        return self.cluster.ready_pods("component=server")

    def api(self, server: Object | None = None) -> Api:
        address = ((server or self.servers()[0])["status"]["podIP"], 8501)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE

        def connect(timeout_s: float) -> socket.socket:
            return tls.wrap_socket(
                netns.connect(self.cluster.machine.namespace, address, timeout_s)
            )

        return Api(connect, 60, self.token)

    def command(self, line: str) -> str:
        """Runs a command in a server's pod. Returns its output, followed by `exit STATUS`."""
        variables = (
            "CONSUL_HTTP_ADDR=https://localhost:8501",
            "CONSUL_CACERT=/consul/tls/ca/tls.crt",
            f"CONSUL_HTTP_TOKEN={self.token}",
        )
        script = f"consul {line} 2>&1; printf 'exit %s' $?"
        return self.cluster.execute(self.servers()[0], "consul", *variables, "sh", "-c", script)

    def wait_for_command(self, line: str, ending: str = "exit 0") -> str:
        """Repeats a command until the end of its output matches a pattern, and returns the output."""

        def output_matches() -> str:
            output = self.command(line)
            assert re.search(f"{ending}$", output, re.DOTALL), output
            return output

        return eventually(output_matches)

    def wait_for_three_voters(self) -> None:
        self.wait_for_command("operator raft list-peers", "( true .*){3}exit 0")

    def stored(self, item: Object) -> Object:
        """Returns a custom resource with its status."""
        return json.loads(
            self.cluster.kubectl("get", "-ojson", item["kind"], item["metadata"]["name"])
        )

    def configure(self, *objects: Object) -> None:
        """Applies custom resources, and waits until they have been written to the servers once."""

        def are_synced() -> None:
            for item in map(self.stored, objects):
                assert has_condition(item, "Synced"), item

        self.cluster.apply(*objects)
        eventually(are_synced)

    def remove(self, item: Object) -> None:
        self.cluster.kubectl("delete", "--timeout=3m", "-f-", text=json.dumps(item))

    def deploy(self, *objects: Object) -> None:
        self.cluster.apply(*objects)
        self.cluster.wait_for_rollouts()

    def call(self, source: str, address: str) -> str:
        """Returns the name of the service that responds to a pod, or curl's error."""
        pod = self.cluster.ready_pods(f"app={source}")[0]
        script = f"curl -fsS -m 20 {address} 2>&1 || true"
        output = self.cluster.execute(pod, "application", "sh", "-c", script)
        return json.loads(output)["name"] if output.startswith("{") else output

    def wait_for_call(self, source: str, address: str, *beginnings: str) -> None:
        def call_has_the_result() -> None:
            result = self.call(source, address)
            assert result.startswith(beginnings), result

        eventually(call_has_the_result)

    def _helm(self, command: list[str], *settings: str) -> None:
        options = [f"--namespace={NAMESPACE}"]
        options += [f"--set-json={text}" if "=[" in text else f"--set={text}" for text in settings]
        self.cluster.helm(*command, "consul", str(given("CHART")), *options)
        self.cluster.wait_for_rollouts()
