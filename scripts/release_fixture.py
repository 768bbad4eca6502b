"""Lets the code of a commit write its files, and packs them as `tests/golden/releases/NAME.tar.xz`.

    python -m scripts.release_fixture COMMIT           a release, which is named by its version
    python -m scripts.release_fixture COMMIT NAME      a format from between two releases

It needs git's history, but no root. The old code runs in this environment, so put dependencies that we no
longer have into PYTHONPATH. The archive has:

    data/, config/      one server that was killed, so that its last writes are only in the log
    backup.snap         a snapshot from before those writes
    policy/             the result of `config export`
    invitation          the line that `federation invite` has printed
    responses.json      what the old server itself responded, at the snapshot and at the end

Early commits lack some of these. For a release, it needs Vault, and also writes:

    sites/VERSION.tar.xz    the disks of the scenario `tests/support/release_sites`
    stored.txt              the release's records, message types and capabilities
    names.txt               its documented names

All keys and tokens are made for the fixture, and protect nothing.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import until
from scripts import documented_names

ROOT = Path(__file__).parents[1]
FIXTURES = ROOT / "tests/golden/releases"
WORKPLACE = Path("/tmp/proconsul-fixture")
"""It gets into the files of `setup` and into unused bytes of LMDB, so it is the same on every machine."""
TOKEN = "11111111-2222-4333-8444-555555555555"
"""The management token of a server without `setup`."""
READS = (
    "/v1/kv/app/?recurse",
    "/v1/session/list",
    "/v1/health/service/db",
    "/v1/config/service-defaults",
    "/v1/config/service-resolver",
    "/v1/connect/intentions",
    "/v1/connect/ca/roots",
    "/v1/acl/policy/name/web",
    "/v1/acl/roles",
    "/v1/acl/tokens",
    "/v1/query",
)
# The earliest commits that have the managed CA, all formats of 0.3.0, and journals of the history.
_SETUP = "a19263f51"
_ALL_FORMATS = "78fef59ed"
_HISTORY_JOURNAL = "f837a0305"
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
_SCENARIO = "tests/support/release_sites"
_SAMPLES_S = 3.0
"""The timeline samples every second or two, and no response tells when it has written its file."""


@dataclass
class OldServer:
    """The code of a commit, with a directory for one server."""

    commit: str
    checkout: Path
    directory: Path
    http_port: int
    token: str = TOKEN

    @classmethod
    def set_up(cls, commit: str, checkout: Path, directory: Path) -> OldServer:
        """Writes the configuration, with `setup` if the commit has the managed CA."""
        server = cls(commit, checkout, directory, free_port())
        ports = {name: free_port() for name in ("server", "serf_lan", "serf_wan", "grpc")}
        ports |= {"http": server.http_port, "dns": -1}
        settings: dict[str, Any] = {"ports": ports}
        if server.has(_SETUP):
            ports["grpc_tls"] = free_port()
        else:
            acl = {"enabled": True, "default_policy": "deny"}
            settings |= {
                "node_name": "s1",
                "bind_addr": "127.0.0.1",
                "data_dir": str(directory / "data"),
                "server": True,
                "bootstrap_expect": 1,
                "primary_datacenter": "dc1",
                "connect": {"enabled": True},
                "acl": acl | {"tokens": {"master": TOKEN, "agent": TOKEN}},
            }
        (directory / "config").mkdir(mode=0o700)
        (directory / "config/local.json").write_text(json.dumps(settings))
        if server.has(_SETUP):
            machine = "-datacenter=dc1", "-node=s1", "-address=127.0.0.1", "-role=server"
            server.run("setup", f"-dir={directory}", *machine)
            server.token = (directory / "config/tokens/management").read_text().strip()
        return server

    def has(self, commit: str) -> bool:
        """Returns True if its code includes that commit."""
        command = ["git", "merge-base", "--is-ancestor", commit, self.commit]
        return subprocess.run(command, cwd=ROOT, check=False).returncode == 0

    def command(self, *arguments: str) -> list[str]:
        """Returns the command line of the old `proconsul`."""
        project = (self.checkout / "pyproject.toml").read_text()
        module = re.findall(r'^proconsul = "([\w.]+):main"', project, re.MULTILINE)[0]
        paths = filter(None, (str(self.checkout / "src"), os.environ.get("PYTHONPATH")))
        return [
            "env",
            f"PYTHONPATH={os.pathsep.join(paths)}",
            f"CONSUL_HTTP_ADDR=127.0.0.1:{self.http_port}",
            f"CONSUL_HTTP_TOKEN={self.token}",
            sys.executable,
            "-c",
            f"import sys; from {module} import main; sys.exit(main())",
            *arguments,
        ]

    def run(self, *arguments: str) -> str:
        """Runs a command, and returns its output."""
        return subprocess.check_output(self.command(*arguments), text=True)

    @contextmanager
    def running(self, stop: signal.Signals) -> Iterator[None]:
        """Runs the agent, and ends it with that signal."""
        flags = f"-config-dir={self.directory / 'config'}", "-log-level=err"
        with subprocess.Popen(self.command("agent", *flags)) as agent:
            try:
                until(lambda: self.call("GET", "/v1/connect/ca/roots")["Roots"], accept=bool)
                until(lambda: self.call("GET", "/v1/health/node/s1"), accept=bool)
                yield
            finally:
                agent.send_signal(stop)

    def send(self, method: str, path: str, body: bytes | None = None) -> bytes:
        """Returns the body of the response. Raises `OSError` unless it is a success."""
        url = f"http://127.0.0.1:{self.http_port}{path}"
        request = urllib.request.Request(url, body, {"X-Consul-Token": self.token}, method=method)
        try:
            with _DIRECT.open(request) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            raise OSError(f"{method} {path}: {error.read().decode()}") from None

    def call(self, method: str, path: str, **fields: Any) -> Any:
        """Sends the fields as JSON, and returns the decoded response."""
        body = json.dumps(fields).encode() if fields else None
        return json.loads(self.send(method, path, body) or "null")

    def responses(self) -> dict[str, Any]:
        """Returns what it responds to `READS`."""
        return {path: self.call("GET", path) for path in READS}


def extract(commit: str, directory: Path) -> Path:
    """Writes the code, the references and the tests of a commit into a directory, and returns that."""
    parts = "pyproject.toml", "src", "docs", "tests", "scripts"
    archive = subprocess.check_output(["git", "archive", commit, *parts], cwd=ROOT)
    directory.mkdir()
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return directory


def write_files(server: OldServer) -> None:
    """Lets the server write everything that a fixture has."""
    directory = server.directory
    with server.running(signal.SIGTERM):  # It then saves all of its history.
        _write_first(server)
        if server.has(_ALL_FORMATS):
            _write_history(server)
    with server.running(signal.SIGKILL):  # A graceful stop could replace the log by a snapshot.
        if server.has(_ALL_FORMATS):
            server.run("config", "export", str(directory / "policy"))
            invitation = server.run("federation", "invite", "-role=client", "dc1")
            (directory / "invitation").write_text(re.findall(r"\S{100,}", invitation)[0])
        responses = {"backup.snap": server.responses()}
        (directory / "backup.snap").write_bytes(server.send("GET", "/v1/snapshot"))
        _write_last(server)
        if server.has(_ALL_FORMATS):  # This is the last row of the membership record's journal.
            server.run("machines", "grant", "s1", "cache")
        time.sleep(2 * _SAMPLES_S)
        if server.has(
            _HISTORY_JOURNAL
        ):  # The first change after a start has rewritten the pool's file.
            server.call("PUT", "/v1/config", Kind="service-defaults", Name="journalled")
            time.sleep(2 * _SAMPLES_S)
        responses["data"] = server.responses()
    (directory / "responses.json").write_text(json.dumps(responses, indent=1))


def _write_first(server: OldServer) -> None:
    server.send("PUT", "/v1/kv/app/gr%C3%BC%C3%9Fe?flags=42", "Grüße".encode())
    server.send("PUT", "/v1/kv/app/binary", bytes(range(256)))
    server.send("PUT", "/v1/kv/app/deleted", b"only in the snapshot")
    service = {"Service": "db", "Port": 5432, "Tags": ["main"], "Meta": {"version": "15"}}
    check = {"CheckID": "up", "Name": "up", "Status": "passing", "ServiceID": "db"}
    node = {"Node": "box", "Address": "192.0.2.7"}
    server.call("PUT", "/v1/catalog/register", **node, Service=service, Check=check)
    server.call("PUT", "/v1/agent/service/register", Name="cache", Port=6379)
    session = server.call("PUT", "/v1/session/create", Name="job")
    server.send("PUT", f"/v1/kv/app/lock?acquire={session['ID']}", b"held")
    server.call("PUT", "/v1/config", Kind="service-defaults", Name="web", Protocol="http")
    server.call("PUT", "/v1/config", Kind="service-resolver", Name="web", ConnectTimeout="7s")
    _write_intention(server, "web", "allow")
    rules = 'service "web" { policy = "write" }'
    policy = server.call("PUT", "/v1/acl/policy", Name="web", Rules=rules)
    role = server.call("PUT", "/v1/acl/role", Name="frontend", Policies=[{"ID": policy["ID"]}])
    server.call("PUT", "/v1/acl/token", Description="web", Roles=[{"ID": role["ID"]}])
    server.call("POST", "/v1/query", Name="database", Service={"Service": "db"})


def _write_last(server: OldServer) -> None:
    server.send("DELETE", "/v1/kv/app/deleted")
    server.send("PUT", "/v1/kv/app/late", b"only in the log")
    server.call("PUT", "/v1/config", Kind="service-defaults", Name="api", Protocol="grpc")
    server.call("PUT", "/v1/acl/token", Description="late", Policies=[{"Name": "web"}])
    _write_intention(server, "*", "deny")


def _write_intention(server: OldServer, source: str, action: str) -> None:
    names = {"SourceName": source, "DestinationName": "db", "SourceType": "consul"}
    server.call("POST", "/v1/connect/intentions", **names, Action=action)


def _write_history(server: OldServer) -> None:
    """Adds a peer that never connects, and a gateway that fails for a while."""
    addresses = {"ServerExternalAddresses": ["192.0.2.1:8503"]}
    server.call("POST", "/v1/peering/token", PeerName="partner", **addresses)
    gateway = {"Kind": "mesh-gateway", "Service": "mesh-gateway", "Port": free_port()}
    for status in "passing", "critical", "passing":
        check = {"CheckID": "up", "Name": "up", "Status": status, "ServiceID": "mesh-gateway"}
        node = {"Node": "gw1", "Address": "127.0.0.1"}
        server.call("PUT", "/v1/catalog/register", **node, Service=gateway, Check=check)
        time.sleep(4 * _SAMPLES_S)


def write_sites(checkout: Path, version: str) -> None:
    """Runs today's scenario with the code and the simulation of a release."""
    shutil.rmtree(checkout / _SCENARIO, ignore_errors=True)
    shutil.copytree(ROOT / _SCENARIO, checkout / _SCENARIO)
    (checkout / ".peers").symlink_to(ROOT / ".peers")
    paths = filter(None, (str(checkout / "src"), os.environ.get("PYTHONPATH")))
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    disks = WORKPLACE / "sites"
    command = [sys.executable, "-m", _SCENARIO.replace("/", "."), str(disks)]
    names = subprocess.check_output(command, cwd=checkout, env=environment, text=True)
    _pack(disks, FIXTURES / "sites" / f"{version}.tar.xz")
    (FIXTURES / "stored.txt").write_text(f"{version}\n{names}")
    shutil.rmtree(disks)


def _pack(directory: Path, archive: Path) -> None:
    """Leaves out the owners. Raises `ValueError` for a file that tells where the checkout is."""

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        return member

    for path in filter(Path.is_file, directory.rglob("*")):
        if any(os.fsencode(local) in path.read_bytes() for local in (ROOT, sys.prefix)):
            raise ValueError(f"{path} has a path of this machine")
    with tarfile.open(archive, "w:xz") as packed:
        for path in sorted(directory.iterdir()):
            packed.add(path, path.name, filter=anonymous)


def main(commit: str, name: str = "") -> None:
    WORKPLACE.mkdir(mode=0o700)
    try:
        checkout = extract(commit, WORKPLACE / "code")
        package = (checkout / "src/proconsul/__init__.py").read_text()
        version = re.findall(r'^VERSION = "(.*)"', package, re.MULTILINE)[0]
        if not name:
            write_sites(checkout, version)
            documented_names.record(checkout, version)
        write_files(OldServer.set_up(commit, checkout, WORKPLACE))
        shutil.rmtree(checkout)
        _pack(WORKPLACE, FIXTURES / f"{name or version}.tar.xz")
    finally:
        shutil.rmtree(WORKPLACE)


if __name__ == "__main__":
    main(*sys.argv[1:])
