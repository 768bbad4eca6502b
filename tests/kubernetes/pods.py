"""Runs one pod as processes, from its binding to its deletion, and reports its status.

Each container has its own root and process namespace. Readiness probes run; liveness and startup probes
do not, because a busy test machine would fail them.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

from proconsul.dev import netns
from tests.e2e.bare_machines import IN_ROOT
from tests.kubernetes import pod_spec
from tests.kubernetes.kube_api import BRIDGE_IP, KubeApi, Object, path_of

RESTART_DELAY_S = 10.0
"""The first back-off of a kubelet."""
READY_PROBE_PERIOD_S = 10.0
"""Ready containers are probed less often than the chart asks, to save CPU."""


def directory_of(node_directory: Path, pod: Object) -> Path:
    """It has the logs and `stopped.json`, and outlives the pod."""
    return node_directory / "pods" / f"{pod['metadata']['name']}.{pod['metadata']['uid'][:8]}"


def entering(state: Path) -> list[str]:
    """Returns the prefix of a command that runs in the container with this directory."""
    pid = (state / "pid").read_text().strip()
    return ["nsenter", "-m", "-n", "-p", "-u", "-t", pid, "/usr/bin/env", "-i", "PATH=/usr/bin"]


class Container:
    def __init__(self, pod: Pod, spec: Object) -> None:
        self._pod = pod
        self._spec = spec
        self.name = spec["name"]
        self._state = pod.directory / self.name
        self._process: subprocess.Popen[bytes] | None = None
        self._starts = self._failed_probes = 0
        self._start_at = self._probe_at = 0.0
        self.is_ready = False
        self.exit_code: int | None = None

    def advance(self, may_restart: bool) -> None:
        """Starts or probes the container if that is due, and notices its exit."""
        now = time.monotonic()
        if self._process is None:
            if now >= self._start_at and (may_restart or not self._starts):
                self._start()
        elif self._process.poll() is not None:
            self.exit_code = self._process.returncode
            self._process = None
            self.is_ready = False
            self._start_at = now + RESTART_DELAY_S
        elif now >= self._probe_at:
            probe = self._spec.get("readinessProbe", {})
            self._failed_probes = 0 if self._passes(probe) else self._failed_probes + 1
            threshold = probe.get("failureThreshold", 1) if self.is_ready else 1
            self.is_ready = self._failed_probes < threshold
            self._probe_at = now + (READY_PROBE_PERIOD_S if self.is_ready else 3)

    def signal(self, number: int) -> None:
        if self._process is not None and self._process.poll() is None:
            with suppress(OSError, ValueError):
                os.kill(int((self._state / "pid").read_text()), number)

    def wait_or_kill(self, deadline: float) -> None:
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(0.0, deadline - time.monotonic()))
            self.signal(signal.SIGKILL)
            self._process.kill()
            self.exit_code = self._process.wait()

    def status(self) -> Object:
        state: Object = {"running" if self._process else "waiting": {}}
        if self.exit_code is not None:
            state = {"terminated": {"exitCode": self.exit_code}}
        names = {"name": self.name, "image": self._spec["image"], "imageID": ""}
        restarts = max(0, self._starts - 1)
        return names | {"ready": self.is_ready, "restartCount": restarts, "state": state}

    def _start(self) -> None:
        pod = self._pod
        manifest = self._pod.manifest
        image = pod.node["images"][self._spec["image"].partition(":")[0]]
        variables = pod_spec.environment(pod.api, manifest, self._spec)
        shutil.rmtree(self._state, ignore_errors=True)
        (etc := self._state / "upper/etc").mkdir(parents=True)
        (etc / "resolv.conf").write_text(pod_spec.resolv_conf(manifest))
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n{pod.ip} {variables['HOSTNAME']}\n")
        mounts = [
            # /var/run is an absolute link, which would lead out of the container's root.
            f"{pod.volumes[mount['name']]}:{mount['mountPath'].replace('/var/run/', '/run/')}"
            + (":ro" if mount.get("readOnly") else "")
            for mount in self._spec.get("volumeMounts", [])
        ]
        argv = [str(IN_ROOT), str(self._state), image["layers"], *mounts, "--"]
        argv += pod_spec.command(manifest, self._spec, image, variables)
        with (pod.directory / f"{self.name}.log").open("ab") as log, netns.entered(pod.network):
            self._process = subprocess.Popen(argv, stdout=log, stderr=log)
        self._starts = self._starts + 1
        self.exit_code = None
        delay_s = self._spec.get("readinessProbe", {}).get("initialDelaySeconds", 0)
        self._probe_at = time.monotonic() + delay_s

    def _passes(self, probe: Object) -> bool:
        try:
            match probe:
                case {"exec": {"command": command}}:
                    argv = [*entering(self._state), *command]
                    subprocess.run(argv, capture_output=True, check=True, timeout=30)
                case {"tcpSocket": {"port": port}}:
                    socket.create_connection((self._pod.ip, port), 30).close()
                case {"httpGet": {"port": port, "path": path}}:
                    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
                    opener.open(f"http://{self._pod.ip}:{port}{path}", timeout=30).close()
        except OSError, subprocess.SubprocessError:
            return False
        return True


class Pod:
    """`node` is the configuration of node.py, and `number` ends the pod's address."""

    def __init__(self, api: KubeApi, node: Object, manifest: Object, number: int) -> None:
        self.api = api
        self.node = node
        self.manifest = manifest
        self.ip = f"{BRIDGE_IP.removesuffix('.1')}.{number}"
        self._link = f"pod{number}"
        self.network = f"{node['network']}-pod{number}"
        self.directory = directory_of(Path(node["directory"]), manifest)
        self.volumes: dict[str, Path] = {}
        self.deleted = threading.Event()
        self._path = path_of("pods", manifest)
        self._reported = {}
        self._init = [Container(self, spec) for spec in manifest["spec"].get("initContainers", [])]
        self._main = [Container(self, spec) for spec in manifest["spec"]["containers"]]
        manifest["status"] = {"podIP": self.ip, "hostIP": node["address"]}

    def run(self) -> None:
        """Returns when the pod is deleted."""
        self.directory.mkdir(parents=True)
        self._connect()
        delay_s = 0.0
        while not self.deleted.wait(delay_s):
            try:
                self._advance()
                delay_s = 0.5
            except OSError as error:
                print(f"{self._path} waits: {error}", flush=True)
                delay_s = 3
        self._stop()

    def refresh(self, secret: Object) -> None:
        """Rewrites the volumes of a secret that has changed."""
        for volume in self.manifest["spec"].get("volumes", []):
            if volume.get("secret", {}).get("secretName") == secret["metadata"]["name"]:
                with suppress(OSError):
                    self._prepare(volume)

    def _connect(self) -> None:
        netns.add(self.network)
        link = f"link add {self._link} up master pods type veth peer eth0 netns {self.network}"
        netns.ip_batch([link, f"link set {self._link} type bridge_slave hairpin on"])
        inside = [f"addr add {self.ip}/24 dev eth0", f"route add default via {BRIDGE_IP}"]
        netns.ip_batch(["link set eth0 up", *inside], self.network)

    def _advance(self) -> None:
        spec = self.manifest["spec"]
        if "nodeName" not in spec:
            name = self.manifest["metadata"]["name"]
            target = {"name": self.node["name"]}
            binding = {"metadata": {"name": name}, "target": target}
            self.api.request("POST", f"{self._path}/binding", binding)
            spec["nodeName"] = target["name"]
        for volume in spec.get("volumes", []):
            if volume["name"] not in self.volumes:
                self.volumes[volume["name"]] = self._prepare(volume)
        pending = [container for container in self._init if container.exit_code != 0]
        for container in pending[:1] or self._main:
            container.advance(may_restart=spec["restartPolicy"] == "Always")
        codes = [container.exit_code for container in self._main]
        if spec["restartPolicy"] != "Always" and None not in codes:
            self._report("Failed" if any(codes) else "Succeeded")
        else:
            self._report("Pending" if pending else "Running")

    def _prepare(self, volume: Object) -> Path:
        directory = self.directory / "volumes" / volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            directory = Path(self.node["directory"], "claims", claim["claimName"])
        if claim or "emptyDir" in volume:
            # in-root would fill an empty directory from the image.
            (directory / "lost+found").mkdir(parents=True, exist_ok=True)
            directory.chmod(0o777)
        else:
            pod_spec.write_volume(directory, pod_spec.volume_files(self.api, self.manifest, volume))
        return directory

    def _report(self, phase: str) -> None:
        is_ready = all(container.is_ready for container in self._main)
        status = self.manifest["status"] | {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
            "initContainerStatuses": [container.status() for container in self._init],
            "containerStatuses": [container.status() for container in self._main],
        }
        if status != self._reported:
            self.api.request("PATCH", f"{self._path}/status", {"status": status})
            self._reported = status

    def _stop(self) -> None:
        containers = [*self._init, *self._main]
        started = time.monotonic()
        for container in containers:
            container.signal(signal.SIGTERM)
        for container in containers:
            container.wait_or_kill(started + self.manifest["spec"]["terminationGracePeriodSeconds"])
        codes = {container.name: container.exit_code for container in self._main}
        record = {"seconds": time.monotonic() - started, "exit_codes": codes}
        (self.directory / "stopped.json").write_text(json.dumps(record))
        netns.ip_batch([f"link delete {self._link}"])
        netns.remove(self.network)
        same = {"uid": self.manifest["metadata"]["uid"]}
        with suppress(OSError):
            self.api.request("DELETE", self._path, {"gracePeriodSeconds": 0, "preconditions": same})
