"""An attacker with mesh certificates, who has reached the network of the called service."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.mesh.envoy.names import service_sni
from proconsul.net import tcp, trust
from proconsul.net.tls import client_handshake
from proconsul.util.errors import ProconsulError
from tests.support.mesh_signers import Signer
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service


def stolen_signer(server: Machine) -> Signer:
    """Returns the key with which a server signs leaves."""
    connect = server.agent.core.server.context.store.connect
    (state,) = connect.signing_states()
    issuers = "".join(state.root_in(connect.roots().value).intermediate_certs or ())
    domain = SigningId(connect.config().value.cluster_id)
    now = datetime.fromtimestamp(server.wall(), UTC)
    return Signer(state.signing_cert, state.private_key, domain, issuers, now)


def stolen_leaf(service: Service) -> IssuedCert:
    """Returns the certificate and key of a running sidecar."""
    leaf = service.machine.get(f"/v1/agent/connect/ca/leaf/{service.name}", service.token)
    return IssuedCert(
        leaf["SerialNumber"], leaf["CertPEM"], leaf["PrivateKeyPEM"], service_uri=leaf["ServiceURI"]
    )


class HeldCall:
    """A connection to a sidecar, or to the gateway on its machine. It is true while it works."""

    def __init__(
        self, leaf: IssuedCert, callee: Service, *hints: str, via_gateway: bool = False
    ) -> None:
        machine = self._machine = callee.machine
        callee.listen()
        port = machine.get(f"/v1/agent/service/{callee.name}-sidecar-proxy")["Port"]
        domain = machine.get("/v1/agent/connect/ca/roots")["TrustDomain"]
        context = trust.client_context(verify=False)
        trust.load_pair(context, leaf.cert_pem, leaf.private_key_pem)
        context.set_alpn_protocols(hints)
        self._is_working = False
        name = service_sni(callee.name, machine.datacenter, domain)
        self._task = machine.spawn(self._hold(8443 if via_gateway else port, name, context))
        machine.federation.until(lambda: self._is_working or self._task.done())

    async def _hold(self, port: int, name: str, context: Any) -> None:
        deadline = asyncio.get_running_loop().time() + 5
        with suppress(ProconsulError, TimeoutError):
            plain = await tcp.connect((self._machine.address, port), deadline)
            stream = await client_handshake(
                plain, context, deadline=deadline, server_name=name, needed_name=None
            )
            await stream.write(b"hello")
            while await stream.read():
                self._is_working = True

    def __bool__(self) -> bool:
        return self._is_working and not self._task.done()
