"""Generated chains, files, keys and names: each port and each client accepts the same peers as Consul.

The test is the peer of every connection. It counts as accepted if the agent sends it application data.
`tests/current` runs this with another fixture `consul`. Clients that trust only the system's CAs, or that
Consul lacks, are in `tests/unit/net/test_trust.py`.

    FUZZ_SECONDS   how long to run, with random seeds; without it, the seeds are fixed
    FUZZ_SEED      the first seed, to repeat a failure
"""

import itertools
import json
import os
import random
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from proconsul.wire.netrpc import encode_request
from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, until
from tests.support.tls_shapes import (
    NAME,
    STRICTER,
    Files,
    Shape,
    is_accepted_by,
    peer_context,
    random_shape,
    write_files,
)

_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
pytestmark = [*needs_consul, pytest.mark.timeout(300 + _SECONDS), pytest.mark.nightly]

FIXED_SEEDS = 16
_REQUESTS = {
    8300: b"\0" + encode_request("Status.Ping", 1, b"\x80"),
    8501: b"GET /v1/status/leader HTTP/1.0\r\n\r\n",
    8503: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0",
}
_NOT_IN_1_8 = {"port 8503": "port 8501", "H2PING check": "HTTP check"}
"""What Consul 1.8 lacks, and what is compared in its place."""


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return THEIRS


class Program:
    """A server of one program, and a client agent whose only server the test impersonates."""

    def __init__(self, agents: Agents, command: tuple[str, ...], name: str, files: Files) -> None:
        self.command = command
        self.files = files
        self.is_old = command == THEIRS
        self.token = jwt.encode(
            {"sub": "a"}, jwt.Key.load(rsa.generate_private_key(65537, 2048), "RS256")
        )
        common: dict[str, Any] = {
            **self._paths(),
            "verify_server_hostname": True,
            "log_level": "warn",
            # On a busy machine, Consul 1.8 needs more than the default for a chain of P-521 keys.
            "limits": {"rpc_handshake_timeout": "60s", "https_handshake_timeout": "60s"},
        }
        grpc = {} if self.is_old else {"tls": {"grpc": {"verify_incoming": True}}}
        self.server = agents.server(
            command, f"{name}-server", **common, **grpc, verify_incoming=True, server_name=NAME,
            enable_agent_tls_for_checks=True, ports={"dns": -1, "https": 8501}, connect={"enabled": True},
            primary_datacenter="dc1", acl={"enabled": True, "tokens": {"master": "m"}},
        )  # fmt: skip
        self.absent = agents.server(THEIRS, f"{name}-absent", **common)
        self.client = agents.client(
            command, f"{name}-client", self.absent, **common,
            gossip_lan={"probe_interval": "24h"}, performance={"rpc_hold_timeout": "1ms"},
        )  # fmt: skip

    def wait(self) -> None:
        until(lambda: self.server.get("/v1/connect/ca/roots")["Roots"])
        until(lambda: self.server.get("/v1/acl/tokens?token=m"))
        until(lambda: self.client.get("/v1/status/peers"))
        self.absent.stop()

    def observe(self, shape: Shape, files: Files) -> dict[str, bool]:
        """Returns for each port and client whether it accepts the peer."""
        self.files = files
        is_loaded = True
        for agent in (self.server, self.client):
            (agent.path / "agent.json").write_text(json.dumps(agent.config | self._paths()))
            is_loaded &= agent.request("PUT", "/v1/agent/reload")[0] == 200
        dials = partial(partial, is_accepted_by, shape, files)
        trials: dict[str, Callable[[], bool]] = {
            "command": dials(self._command),
            "Vault": dials(self._vault),
        }
        trials |= {
            kind: dials(partial(self._login, kind)) for kind in ("jwks", "oidc", "kubernetes")
        }
        if is_loaded:
            trials["RPC"] = dials(self._rpc, (self.absent.address, 8300), repeats=True)
            trials |= {
                f"{kind} check": dials(partial(self._check, kind))
                for kind in ("HTTP", "GRPC", "H2PING")
            }
            trials |= {f"port {port}": partial(self._serves, shape, port) for port in _REQUESTS}
        stand_ins = _NOT_IN_1_8 if self.is_old else {}
        with ThreadPoolExecutor(len(trials)) as pool:
            running = {
                name: pool.submit(run) for name, run in trials.items() if name not in stand_ins
            }
        return {name: running[stand_ins.get(name, name)].result() for name in trials}

    def _paths(self) -> dict[str, str]:
        return {
            key: getattr(self.files, key) for key in ("ca_file", "ca_path", "cert_file", "key_file")
        }

    def _serves(self, shape: Shape, port: int) -> bool:
        context = peer_context(shape, self.files, ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"] if port == 8503 else [])
        with socket.create_connection((self.server.address, port), 60) as plain:
            plain.sendall(b"\3" if port == 8300 else b"")
            with suppress(ssl.SSLError, ConnectionError), context.wrap_socket(plain) as secure:
                secure.sendall(_REQUESTS[port])
                return bool(secure.recv(1))
        return False

    def _rpc(self, _port: int) -> None:
        self.client.request("GET", "/v1/status/leader")

    def _command(self, port: int) -> None:
        files = self.files
        *_, errors = self.server.cli(
            self.command, "members", f"-http-addr=https://127.0.0.1:{port}", f"-tls-server-name={NAME}",
            f"-ca-file={files.ca_file}", f"-ca-path={files.ca_path}",
            f"-client-cert={files.cert_file}", f"-client-key={files.key_file}",
        )  # fmt: skip
        assert "Traceback" not in errors

    def _check(self, kind: str, port: int) -> None:
        name = f"{kind}-{port}"
        target = f"127.0.0.1:{port}"
        how = (
            {kind: f"https://{target}"} if kind == "HTTP" else {kind: target, f"{kind}UseTLS": True}
        )
        self.server.put(
            "/v1/agent/check/register",
            {"Name": name, "Interval": "1s", "Status": "passing", "Timeout": "30s", **how},
        )
        until(
            lambda: self.server.get("/v1/agent/checks")[name]["Status"] == "critical",
            interval_s=0.1,
        )
        self.server.put(f"/v1/agent/check/deregister/{name}")

    def _vault(self, port: int) -> None:
        files = self.files
        config = {
            "Address": f"https://127.0.0.1:{port}", "Token": "t", "RootPKIPath": "root",
            "IntermediatePKIPath": "issuing", "TLSServerName": NAME, "CAFile": files.ca_file,
            "CAPath": files.ca_path, "CertFile": files.cert_file, "KeyFile": files.key_file,
        }  # fmt: skip
        self.server.request(
            "PUT", "/v1/connect/ca/configuration", {"Provider": "vault", "Config": config}
        )

    def _login(self, kind: str, port: int) -> None:
        url = f"https://localhost:{port}"
        bundle = self.files.bundle
        config = {
            "jwks": {"JWKSURL": url, "JWKSCACert": bundle},
            "oidc": {
                "OIDCDiscoveryURL": url,
                "OIDCDiscoveryCACert": bundle,
                "BoundAudiences": ["a"],
            },
            "kubernetes": {
                "Host": f"https://127.0.0.1:{port}",
                "CACert": bundle,
                "ServiceAccountJWT": self.token,
            },
        }[kind]
        method = {"Name": kind, "Type": kind if kind == "kubernetes" else "jwt", "Config": config}
        if self.server.request("PUT", "/v1/acl/auth-method?token=m", method)[0] == 200:
            self.server.request(
                "POST", "/v1/acl/login", {"AuthMethod": kind, "BearerToken": self.token}
            )
            self.server.request("DELETE", f"/v1/acl/auth-method/{kind}?token=m")


def _seeds() -> Iterator[int]:
    first = int(os.environ.get("FUZZ_SEED") or (time.time_ns() % 10**9 if _SECONDS else 1))
    deadline = time.monotonic() + _SECONDS
    if not _SECONDS:
        return iter(range(first, first + FIXED_SEEDS))
    return itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.count(first))


def _differences(shape: Shape, ours: dict[str, bool], theirs: dict[str, bool]) -> list[str]:
    """Returns the differences that docs/reference/divergence.md does not list."""
    has_no_dns_name = shape.names in ("address", "common name")
    is_stricter = shape.leaf in STRICTER or (has_no_dns_name and shape.issuer == "constrained")
    is_stricter |= shape.trusted == "leaves" and shape.issuer not in ("", "bare", "permitted")
    return [
        f"{name}: ours={ours.get(name)}"
        for name in ours | theirs
        if ours.get(name) != theirs.get(name)
        and not (is_stricter and ours.get(name) is False)
        and (name, shape.bundle) != ("kubernetes", "not DER")
    ]


def test_ports_and_clients_accept_the_same_peers_as_consul(
    consul: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAULT_MAX_RETRIES", "0")
    ordinary = Shape(depth=1, trusted="issuer", text="comments", place="directory")
    first = write_files(ordinary, tmp_path / "first")
    counts = Counter[str]()
    failures = []
    with closing(Agents(tmp_path)) as agents, ThreadPoolExecutor(2) as pool:
        programs = Program(agents, OURS, "ours", first), Program(agents, consul, "theirs", first)
        for program in programs:
            program.wait()
        for accepted in pool.map(partial(Program.observe, shape=ordinary, files=first), programs):
            assert list(accepted.values()) == [True] * 12, str(accepted)
        for seed in _seeds():
            shape = random_shape(random.Random(seed))
            files = write_files(shape, tmp_path / str(seed))
            ours, theirs = pool.map(partial(Program.observe, shape=shape, files=files), programs)
            counts.update(shapes=1, compared=len(ours), accepted=sum(ours.values()))
            if differences := _differences(shape, ours, theirs):
                failures.append(f"seed {seed}: {shape}: {differences}")
        print(dict(counts))
        assert not failures, "\n".join(failures)
        assert "Traceback" not in programs[0].server.log() + programs[0].client.log()
