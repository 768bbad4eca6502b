"""Turns the specification of a pod into files and command lines, as a kubelet does.

It covers what the chart and the injector use. Resource limits and seccomp profiles are ignored.
"""

import base64
import re
import tempfile
from collections.abc import Mapping
from pathlib import Path

from tests.kubernetes.kube_api import API_SERVICE_IP, BRIDGE_IP, KubeApi, Object


def environment(api: KubeApi, pod: Object, container: Object) -> dict[str, str]:
    variables = {
        "HOSTNAME": pod["metadata"]["name"],
        "KUBERNETES_SERVICE_HOST": API_SERVICE_IP,
        "KUBERNETES_SERVICE_PORT": "443",
    }
    for entry in container.get("env", []):
        match entry.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                value = _field(pod, path)
            case {"secretKeyRef": {"name": name, "key": key}}:
                value = _data(api, pod, "secrets", name)[key].decode()
            case None:
                value = _expand(entry.get("value", ""), variables)
            case _:
                raise NotImplementedError(entry)
        variables[entry["name"]] = value
    return variables


def command(
    pod: Object, container: Object, image: Object, variables: Mapping[str, str]
) -> list[str]:
    """Returns the command of process 1. It starts as root, and drops its privileges."""
    security = pod["spec"].get("securityContext", {}) | container.get("securityContext", {})
    prepare = f"hostname {pod['metadata']['name'][:63]}"
    if security.get("readOnlyRootFilesystem"):
        prepare += "; mount -o remount,bind,ro /"
    words = [*container.get("command", image["entrypoint"]), *container.get("args", [])]
    return [
        *("sh", "-ec", f'{prepare}; exec "$@"', "-"),
        *("setpriv", "--no-new-privs", "--clear-groups"),
        f"--reuid={security.get('runAsUser', image['user'])}",
        f"--regid={security.get('runAsGroup', 1000)}",
        *("env", "-C", container.get("workingDir", "/"), "HOME=/"),
        *(f"{name}={value}" for name, value in variables.items()),
        *(_expand(word, variables) for word in words),
    ]


def resolv_conf(pod: Object) -> str:
    domains = [f"{pod['metadata']['namespace']}.svc.cluster.local", "svc.cluster.local"]
    default = {"nameservers": [BRIDGE_IP], "searches": [*domains, "cluster.local"]}
    config = pod["spec"]["dnsConfig"] if pod["spec"]["dnsPolicy"] == "None" else default
    servers = "".join(f"nameserver {address}\n" for address in config["nameservers"])
    return f"{servers}search {' '.join(config['searches'])}\noptions ndots:5\n"


def volume_files(api: KubeApi, pod: Object, source: Object) -> dict[str, bytes]:
    """Returns the content of a volume by file name. Raises OSError if its object is missing."""
    match source:
        case {"projected": {"sources": parts}}:
            return dict(file for part in parts for file in volume_files(api, pod, part).items())
        case {"downwardAPI": {"items": items}}:
            return {i["path"]: _field(pod, i["fieldRef"]["fieldPath"]).encode() for i in items}
        case {"serviceAccountToken": {"path": path}}:
            return {path: _token(api, pod).encode()}
        case {"secret": reference}:
            data = _data(api, pod, "secrets", reference["secretName"])
        case {"configMap": reference}:
            data = _data(api, pod, "configmaps", reference["name"])
        case _:
            raise NotImplementedError(source)
    return {item["path"]: data[item["key"]] for item in reference.get("items", [])} or data


def write_volume(directory: Path, files: Mapping[str, bytes]) -> None:
    """Replaces all files in one step, with the symbolic links that a kubelet uses."""
    directory.mkdir(parents=True, exist_ok=True)
    version = Path(tempfile.mkdtemp(prefix="..", dir=directory))
    version.chmod(0o755)
    for name, content in files.items():
        (version / name).write_bytes(content)
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")
    link = directory / f"{version.name}.link"
    link.symlink_to(version.name)
    link.replace(directory / "..data")


def _expand(text: str, variables: Mapping[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)


def _field(pod: Object, path: str) -> str:
    section, name = path.split(".")
    return pod[section][name]


def _data(api: KubeApi, pod: Object, plural: str, name: str) -> dict[str, bytes]:
    item = api.get(f"/api/v1/namespaces/{pod['metadata']['namespace']}/{plural}/{name}")
    decode = base64.b64decode if plural == "secrets" else str.encode
    return {key: decode(value) for key, value in item.get("data", {}).items()}


def _token(api: KubeApi, pod: Object) -> str:
    meta = pod["metadata"]
    account = pod["spec"]["serviceAccountName"]
    bound = {"apiVersion": "v1", "kind": "Pod", "name": meta["name"], "uid": meta["uid"]}
    path = f"/api/v1/namespaces/{meta['namespace']}/serviceaccounts/{account}/token"
    request = {"spec": {"boundObjectRef": bound, "expirationSeconds": 86400}}
    return api.request("POST", path, request)["status"]["token"]
