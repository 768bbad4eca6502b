"""Connects to everything that our agent or its Envoys would verify, with our TLS code and the given files.

OpenSSL refuses some certificates that Go accepts, and only a handshake shows which.
"""

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, suppress
from copy import replace
from functools import partial

from proconsul.acl.auth.jwt_validator import JwtValidator
from proconsul.acl.auth.kubernetes import KubernetesValidator
from proconsul.acl.auth.validators import build_validator
from proconsul.app import secure_ports
from proconsul.config.tls import tls_config
from proconsul.domain.acl import oidc
from proconsul.domain.acl.types import ACLAuthMethod
from proconsul.domain.federation.server_names import server_name
from proconsul.domain.mesh.ca.vault_config import auth_params, parse_vault
from proconsul.domain.mesh.config_entries import jwt_provider
from proconsul.mesh.ca.vault_client import VaultClient
from proconsul.migration.findings import ClusterMember, Findings
from proconsul.net import trust
from proconsul.net.outbound import converse
from proconsul.net.tcp import ConnectError, connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import TYPE_BYTE_TLS_INSECURE, Destination, DialStage, HopError, Purpose
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.settings.agent import AgentConfig
from proconsul.state.table import AUTH_METHODS
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ConfigError, ProconsulError

TIMEOUT_S = 10.0
type Attempt = tuple[str, Callable[[], Awaitable[object]]]
"""The name of a peer, and a function that raises if we cannot use it."""


async def check_handshakes(findings: Findings) -> None:
    """Adds failed handshakes to `findings`, which must have the members, state and configuration."""

    async def attempt(peer: str, work: Callable[[], Awaitable[object]]) -> None:
        try:
            await work()
        except (ProconsulError, TimeoutError) as error:
            if isinstance(error, ConnectError | TimeoutError) or (
                isinstance(error, HopError) and error.hop is DialStage.DIAL
            ):
                findings.unchecked.append(f"Cannot reach {peer} from here: {error}")
            else:
                findings.obstacles.append(f"proconsul could not use {peer}: {error}")

    async with TaskScope("handshakes") as scope:
        attempts = [*_servers(findings), *_other_peers(findings, scope), *_key_servers(findings)]
        await run_concurrently("peers", (attempt(*each) for each in attempts))


def _servers(findings: Findings) -> Iterator[Attempt]:
    if (config := findings.config) is None or (tls := _load_files(findings, config)) is None:
        return
    for member in () if findings.is_by_snapshot else findings.members:
        name = f"the server {member.name}"
        if member.role == "server" and config.auto_encrypt.tls:
            yield name, partial(_verify_without_certificate, tls, config, member)
        elif member.role == "remote server" and config.federates_through_gateways:
            yield name, partial(_verify_through_gateway, tls, config, member, findings)
        elif member.role != "client" and (tls.config.use_tls or member.uses_tls):
            yield name, partial(_ping, tls, config, member)


def _load_files(findings: Findings, config: AgentConfig) -> TlsContexts | None:
    files = tls_config(config)
    for path in filter(None, (files.ca_file, files.ca_path, files.cert_file, files.key_file)):
        if not os.access(path, os.R_OK):
            findings.unchecked.append(f"{path} cannot be read, so no handshake was made")
            return None
    if config.federates_through_gateways:  # Raft then needs the servers' names (docs/design/rpc.md)
        files = replace(files, verify_server_hostname=True)
    try:
        tls = TlsContexts(files)
        if files.verify_incoming:
            _accept_own_certificate(tls)
        if config.addresses.https and not config.auto_encrypt.tls:
            secure_ports.https_context(config.tls_https)
        if config.addresses.grpc_tls and config.tls_grpc.cert_file:
            secure_ports.grpc_context(config.tls_grpc)
    except (ConfigError, ssl.SSLError) as error:
        findings.obstacles.append(f"proconsul would refuse this agent's certificates: {error}")
        return None
    return tls


def _accept_own_certificate(tls: TlsContexts) -> None:
    """Verifies the agent's certificate as a client certificate. Raises `ssl.SSLError`."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = tls.client(verify=False).wrap_bio(to_client, to_server)
    server = tls.server(client_certificate=True).wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()


def _deadline() -> float:
    return asyncio.get_running_loop().time() + TIMEOUT_S


async def _ping(tls: TlsContexts, config: AgentConfig, member: ClusterMember) -> None:
    """In TLS 1.3, only a response shows that the server has accepted our certificate."""
    to = Destination(member.datacenter or config.datacenter, member.name, member.address)
    async with aclosing(ConnectionPool(DirectDialer(tls, config.domain), Metrics())) as pool:
        await pool.rpc(to, "Status.Ping", b"\x80", _deadline())


async def _verify_without_certificate(
    tls: TlsContexts, config: AgentConfig, member: ClusterMember
) -> None:
    name = server_name(config.datacenter, config.domain)
    stream = await connect(member.address, _deadline())
    await stream.write(bytes((TYPE_BYTE_TLS_INSECURE,)))
    secure = await client_handshake(
        stream,
        tls.client(verify=tls.config.has_ca),
        deadline=_deadline(),
        server_name=name,
        needed_name=name if tls.config.verify_server_hostname else None,
    )
    await secure.aclose()


async def _verify_through_gateway(
    tls: TlsContexts, config: AgentConfig, member: ClusterMember, findings: Findings
) -> None:
    name = server_name(member.datacenter, config.domain, member.name.rpartition(".")[0])
    alpn = Purpose.RPC_MULTI.alpn
    for gateway in findings.gateways:
        with suppress(ConnectError):
            secure = await client_handshake(
                await connect(gateway, _deadline()),
                tls.client(alpn=alpn),
                deadline=_deadline(),
                server_name=name,
                needed_name=name,
                alpn=alpn,
            )
            await secure.aclose()
            return
    findings.unchecked.append(f"No mesh gateway leads from here to the server {member.name}")


def _other_peers(findings: Findings, scope: TaskScope) -> Iterator[Attempt]:
    config = findings.config
    tables = findings.store.tables
    for method in AUTH_METHODS.rows(tables).values():
        if method.type in ("jwt", "kubernetes", oidc.TYPE):  # the others are missing features
            yield f"the auth method {method.name}", partial(_probe_method, method, scope)
    if config and (rules := config.auto_config.rules):
        yield "the issuer of auto_config", lambda: JwtValidator(rules.jwt, scope.spawn).probe()
    ca = next(iter(tables.ca_config.values()), None)
    if ca and ca.provider == "vault":
        own_files = auth_params(config.connect.ca_config if config else {}).values()
        yield "the mesh's CA", lambda: VaultClient(parse_vault(ca.config).access, own_files).probe()


async def _probe_method(method: ACLAuthMethod, scope: TaskScope) -> None:
    validator = build_validator(method, scope.spawn)
    if isinstance(validator, KubernetesValidator):
        await validator.review_own_token()
    else:
        await validator.probe()


def _key_servers(findings: Findings) -> Iterator[Attempt]:
    """Yields the JWKS servers of `jwt-provider` entries. Our Envoys verify more of them than Consul's."""
    for entry in findings.store.tables.config_entries.values():
        if not isinstance(entry, jwt_provider.JWTProviderConfigEntry) or any(entry.problems()):
            continue  # the check of the state reports invalid entries
        remote = entry.json_web_key_set.remote if entry.json_web_key_set else None
        if remote is None or not remote.uri.startswith("https://"):
            continue
        peer = f"the JWKS server of jwt-provider/{entry.name}"
        try:
            authorities = _envoys_authorities(remote.trusted_ca())
        except ConfigError as error:
            findings.unchecked.append(
                f"Cannot verify {peer}: {error}. Provide the CA here as its Envoys have it"
            )
        else:
            yield peer, partial(_verify_key_server, remote, authorities)


def _envoys_authorities(trusted: jwt_provider.JWKSTrustedCA) -> list[str]:
    """Returns the PEM bundles that an Envoy on this machine would trust. Raises `ConfigError`."""
    if trusted.inline_pem:
        return [trusted.inline_pem]
    if variable := trusted.environment_variable:
        if variable not in os.environ:
            raise ConfigError(f"the environment variable {variable!r} is not set")
        return [os.environ[variable]]
    path = trusted.filename or jwt_provider.SYSTEM_ROOTS
    if not os.path.isfile(path):  # the entry could also name a device or a pipe
        raise ConfigError(f"{path!r} is not a file")
    return trust.read_authorities(path, settings=("TrustedCA", ""))


async def _verify_key_server(remote: jwt_provider.RemoteJWKS, authorities: list[str]) -> None:
    host, port = remote.address()
    context = trust.client_context(authorities)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await converse(host, port, context, "", lambda *_: asyncio.sleep(0))
    except (ssl.SSLError, UnicodeError) as error:
        raise ConfigError(
            f"{error}. Requests with its tokens would be denied: give it a certificate for {host},"
            " and name its CA in JWKSCluster.TLSCertificates.TrustedCA"
        ) from error
    except OSError as error:
        raise ConnectError(str(error) or "no response") from error
