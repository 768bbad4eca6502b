"""The Secret and the values with which HashiCorp's Helm chart redeems an invitation.

See docs/design/envoy.md.
"""

import json
import re
import uuid

from proconsul.domain.catalog.kubernetes import is_namespace
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.util.address import host_port
from proconsul.util.command_errors import UsageError

CHART_VERSION = "1.9.3"
SECRET = "consul-federation"


def check_cluster(api_server: str, namespace: str) -> None:
    """Raises `UsageError` for a value that the chart or the shell could not take."""
    if not re.fullmatch(r"https://[\w.:/\[\]-]+", api_server):
        raise UsageError(
            "-kubernetes needs the URL at which the primary's servers reach the cluster's API server, such as"
            " https://192.0.2.10:6443"
        )
    if not is_namespace(namespace):
        raise UsageError(
            "-kubernetes-namespace needs up to 63 lower-case letters, digits and inner dashes"
        )


def install_script(invitation: str, api_server: str, namespace: str, servers: int) -> str:
    """Returns a shell script that creates the Secret, and writes two files that contain no secret.

    It uses server-side apply, because `kubectl` would otherwise copy the Secret into an annotation.
    """
    line = InvitationLine.parse(invitation)
    return f"""\
set -e
kubectl apply --server-side --force-conflicts -f - <<'EOF'
apiVersion: v1
kind: Namespace
metadata: {{name: "{namespace}"}}
---
apiVersion: v1
kind: Secret
metadata: {{name: {SECRET}, namespace: "{namespace}"}}
stringData:
  replicationToken: {uuid.uuid4()}
  serverConfigJSON: '{_server_config(invitation)}'
EOF
cat > ./{line.datacenter}-values.yaml <<'EOF'
global:
  name: consul
  datacenter: "{line.datacenter}"
  domain: {json.dumps(line.domain)}
  tls: {{enabled: true}}
  acls:
    manageSystemACLs: true
    replicationToken: {{secretName: {SECRET}, secretKey: replicationToken}}
  federation:
    enabled: true
    primaryDatacenter: {json.dumps(line.primary_datacenter)}
    primaryGateways: {json.dumps([host_port(address) for address in line.gateways])}
    k8sAuthMethodHost: "{api_server}"
server:
  replicas: {servers}
  extraVolumes:
    - {{type: secret, name: {SECRET}, load: true, items: [{{key: serverConfigJSON, path: config.json}}]}}
connectInject: {{enabled: true}}
meshGateway: {{enabled: true}}
EOF
cat > ./{line.datacenter}-proxy-defaults.yaml <<'EOF'
apiVersion: consul.hashicorp.com/v1alpha1
kind: ProxyDefaults
metadata: {{name: global, namespace: "{namespace}"}}
spec:
  meshGateway: {{mode: local}}
  accessLogs: {{}}  # Without this, consul-k8s finds a difference from the federation's entry.
EOF"""


def renewal_script(invitation: str, namespace: str) -> str:
    """Returns a shell script that gives a running cluster a new invitation, and keeps its token."""
    patch = json.dumps({"stringData": {"serverConfigJSON": _server_config(invitation)}})
    return f"kubectl patch secret {SECRET} -n {namespace} --patch-file /dev/stdin <<'EOF'\n{patch}\nEOF"


def install_command(datacenter: str, namespace: str) -> str:
    return (
        f"helm install consul hashicorp/consul --version {CHART_VERSION} -n {namespace}"
        f" -f {datacenter}-values.yaml --set global.image=IMAGE:TAG"
    )


def optional_steps(datacenter: str, namespace: str) -> str:
    """Returns the instructions for two features that fail if they are set up as HashiCorp describes."""
    return f"""\
==> `setup` has set the gateway mode for all datacenters. If you want a ProxyDefaults object, use this one:
    kubectl apply -f {datacenter}-proxy-defaults.yaml
==> If you enable dns.proxy, run this in the primary after Helm, so that its pods can log in:
    proconsul acl binding-rule create -method consul-k8s-component-auth-method-{datacenter} \\
      -bind-type role -bind-name consul-dns-proxy-acl-role-{datacenter} \\
      -selector 'serviceaccount.name=="consul-dns-proxy" and serviceaccount.namespace=="{namespace}"'"""


def _server_config(invitation: str) -> str:
    config = {
        "agent_ca": {"enabled": True, "invitation": invitation},
        "acl": {"enable_remote_discovery": True},
        "retry_interval": "5s",
    }
    return json.dumps(config)
