"""An attacker with a copy of a machine's disk, who reaches the server port of every server."""

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.agent_ca import AGENT_CA, AgentName, SignedRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.net import tcp, trust
from proconsul.net.tls import client_handshake
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import claims_of, sign_request, split_key
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import TYPE_BYTE_TLS, TYPE_BYTE_TLS_INSECURE, Purpose
from proconsul.rpc.methods import enrolment, operator
from proconsul.util import defaults
from proconsul.util.errors import ProconsulError
from tests.support.simulation.machine import Machine

CALL_S = 2.0


class Thief:
    def __init__(self, victim: Machine) -> None:
        self.victim = victim
        self.identities = [(victim.data / defaults.AGENT_CERT_FILE).read_text()]
        """Certificate chains, each followed by its key. The first is the victim's."""
        secrets = (victim.config / "secrets.hcl").read_text()
        self.tokens = dict(re.findall(r'\b(agent|dns|replication) = "(.*)"', secrets))
        if victim.is_gateway:
            self.tokens["gateway"] = (victim.config / "tokens/gateway").read_text().strip()
        state = ca_state(victim)
        self.signers = state.signers if state else ()
        """Those of a server that was running."""

    def invent(self, datacenter: str, node: str) -> None:
        """Certifies a server with each stolen signer."""
        name = AgentName(datacenter, node, True)
        now = datetime.fromtimestamp(self.victim.wall(), UTC)
        for signer in self.signers:
            request = agent_ca.signing_request(key := agent_ca.new_key())
            chain = agent_ca.sign_agent(signer, name, "consul", request, now, 86400)
            self.identities.append(chain + key)

    def call(self, server: Machine, method: Any, request: Any, identity: str = "") -> Any:
        """Makes an RPC, without a certificate if `identity` is empty. Returns None after any failure."""
        with suppress(ProconsulError, TimeoutError):
            body = server.wait(_call(server, method.name, encode(request), identity), CALL_S)
            return decode(body, method.response)
        return None

    def attack(self, server: Machine) -> Iterator[str]:
        """Yields each success with a stolen key. Certificates that it obtains replace the old ones."""
        for number, identity in enumerate(self.identities):
            name = claims_of(identity).name
            who = f"{name.node}.{name.datacenter}"
            request = DCSpecificRequest(datacenter=server.datacenter, allow_stale=True)
            if self.call(server, operator.STATUS_LEADER, request, identity) is not None:
                yield f"makes an RPC as {who}"
            if name.is_server and self._gets_signer(server, identity):
                yield f"gets a CA certificate as {who}"
            if name.is_server and self._is_readmitted(server, identity):
                yield f"is readmitted as {who}"
            if name.datacenter == server.datacenter and (renewed := self._renew(server, identity)):
                self.identities[number] = renewed
                yield f"renews the certificate of {who}"

    def valid_tokens(self, machine: Machine) -> list[str]:
        """Returns the kinds of the stolen tokens that an agent accepts."""
        path = "/v1/catalog/nodes?stale"
        return [
            kind for kind, token in self.tokens.items() if machine.http("GET", path, b"", token)
        ]

    def _renew(self, server: Machine, identity: str) -> str:
        for key in (agent_ca.new_key(), split_key(identity)[1]):
            csr = agent_ca.signing_request(key)
            request = SignedRequest(datacenter=server.datacenter, csr=csr, is_due=True)
            response = self.call(server, enrolment.AGENT_CA_RENEW, sign_request(request, identity))
            if response and response.certificate:
                return response.certificate + key
        return ""

    def _is_readmitted(self, server: Machine, identity: str) -> bool:
        request = SignedRequest(csr=agent_ca.signing_request(split_key(identity)[1]))
        response = self.call(server, enrolment.AGENT_CA_READMIT, sign_request(request, identity))
        return bool(response and response.certificate)

    def _gets_signer(self, server: Machine, identity: str) -> bool:
        if (state := ca_state(server)) is None:
            return False
        csr = agent_ca.signing_request(agent_ca.new_key())
        root = state.trust.roots[-1]
        request = sign_request(SignedRequest(csr=csr, root_id=root.key_id), identity)
        response = self.call(server, enrolment.AGENT_CA_SIGN_INTERMEDIATE, request, identity)
        return bool(response and response.certificate)


def ca_state(machine: Machine) -> Any:
    """Returns the state of the agents' CA, or None unless the machine is a running server."""
    program = getattr(machine.running.get("agent"), "program", None)
    if not (machine.is_server and hasattr(program, "_agent")):
        return None
    return machine.agent.core.server.context.store.metadata.get(AGENT_CA).value


async def _call(server: Machine, method: str, body: bytes, identity: str) -> bytes:
    deadline = asyncio.get_running_loop().time() + CALL_S
    context = trust.client_context(verify=False)
    if identity:
        trust.load_pair(context, identity, identity)
    plain = await tcp.connect((server.address, 8300), deadline)
    if method == enrolment.AGENT_CA_READMIT.name:
        context.set_alpn_protocols([Purpose.ENROLMENT.alpn])
    else:
        await plain.write(bytes([TYPE_BYTE_TLS if identity else TYPE_BYTE_TLS_INSECURE]))
    stream = await client_handshake(plain, context, deadline=deadline)
    if identity:
        await stream.write(bytes([Purpose.RPC_SINGLE.type_byte]))
    return await RpcClientStream(stream, 4 << 20).call(method, body)
