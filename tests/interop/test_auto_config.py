"""A client joins a secure datacenter with nothing but a JWT, and gets further tokens at run time."""

import asyncio
import base64
import socket
from contextlib import closing
from copy import replace
from pathlib import Path

import pytest

from proconsul.config.auto_config import FILE, received_token
from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.auto_config import AutoConfigRequest, ClientSettings
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.rpc.dialer import Destination
from proconsul.rpc.methods import AUTO_CONFIG_REQUEST
from proconsul.util.errors import ProconsulError
from tests.interop.acl_support import acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, Agents, until
from tests.interop.login_support import acl, run
from tests.support.blocking import run_blocking
from tests.support.certs import TestAuthority
from tests.support.issuer_support import Issuer, public_pem

pytestmark = [pytest.mark.peer, pytest.mark.ci]

ROOT = [{"Name": "global-management"}]
QUESTION = b"\0\1\0\0\0\1\0\0\0\0\0\0\3web\7service\6consul\0\0\1\0\1"


def resolves_web(address: str) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as resolver:
        resolver.settimeout(60)
        resolver.sendto(QUESTION, (address, 8600))
        return socket.inet_aton(address) in resolver.recv(512)


def token_for(address: str, ca_file: str, request: AutoConfigRequest) -> str:
    async def send() -> str:
        tls = TlsContexts(TlsConfig(ca_file=ca_file, verify_outgoing=True))
        caller = InsecureCaller(tls, "consul.", address)
        server = Destination("dc1", "", (address, 8300))
        deadline = asyncio.get_running_loop().time() + 60
        body = await caller.call(server, AUTO_CONFIG_REQUEST.name, encode(request), deadline)
        return decode(body, ClientSettings).agent_token

    return run_blocking(send())


def test_only_the_right_jwt_introduces_a_client(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).server("s1", "dc1")
    issuer = Issuer()
    jwt = tmp_path / "jwt"
    tls = {"ca_file": files.ca, "verify_server_hostname": True}
    static = {
        "jwt_validation_pub_keys": [public_pem(issuer.key)],
        "bound_audiences": ["consul"],
        "claim_mappings": {"sub": "node"},
        "claim_assertions": ['value.node == "${node}"'],
    }
    with closing(Agents(tmp_path)) as agents:
        server = agents.server(
            OURS, "s1", cert_file=files.certificate, key_file=files.key, verify_incoming_rpc=True,
            encrypt=base64.b64encode(bytes(range(32))).decode(), **tls, **acls(),
            auto_config={"authorization": {"enabled": True, "static": static}},
            default_intention_policy="deny",
        )  # fmt: skip
        acl_ready(server)
        jwt.write_text(issuer.sign(sub="c2"))
        auto = {"enabled": True, "intro_token_file": str(jwt), "server_addresses": [server.address]}
        client = agents.client(
            OURS, "c1", auto_config=auto, service={"name": "web"}, ports={}, **tls
        )
        fake = {"Description": 'Auto Config Token for Node "c3"', "Local": True, "Policies": ROOT}
        imitation = call_json(server, "PUT", "/v1/acl/token", fake)["SecretID"]
        without_jwt = agents.client(
            OURS, "c3", server, auto_encrypt={"tls": True}, **tls, **acls(agent=imitation)
        )
        until(lambda: "Failed JWT claim assertion" in client.log())
        jwt.write_text(issuer.sign(sub="c1"))
        until(lambda: call_json(client, "GET", "/v1/catalog/node/c1")["Node"]["TaggedAddresses"])
        until(lambda: "without a token from auto_config" in without_jwt.log())
        assert call(client, "GET", "/v1/agent/self", token="")[0] == 403
        settings = call_json(client, "GET", "/v1/agent/self")["DebugConfig"]
        assert settings["DefaultIntentionPolicy"] == "deny"

        request = AutoConfigRequest("dc1", "c1", settings["NodeID"], jwt.read_text())
        with pytest.raises(ProconsulError, match="another node is named c1"):
            token_for(server.address, files.ca, request)
        (stored,) = tmp_path.rglob(FILE)
        own = received_token(str(stored.parent))
        assert token_for(server.address, files.ca, replace(request, earlier_token=own)) == own

        request = AutoConfigRequest("dc1", "c4", "", issuer.sign(sub="c4"))
        first = token_for(server.address, files.ca, request)
        assert token_for(server.address, files.ca, request) == first
        token = call_json(server, "GET", "/v1/acl/token/self", token=first)
        call_json(server, "PUT", f"/v1/acl/token/{token['AccessorID']}", token | {"Policies": ROOT})
        assert token_for(server.address, files.ca, request) != first

        client.stop()
        jwt.write_text(Issuer().sign(sub="c1"))
        acl_ready(client.start())
        assert "no known key" in client.log()

        secret = acl(client, "token create -service-identity web")["SecretID"]
        assert not call_json(client, "GET", "/v1/catalog/service/web")
        run(client, "acl set-agent-token config_file_service_registration", secret)
        until(lambda: call_json(client, "GET", "/v1/health/service/web?passing"))
        assert not resolves_web(client.address)
        run(client, "acl set-agent-token dns", secret)
        until(lambda: resolves_web(client.address))
        for text in (server.log(), client.log(), call(client, "GET", "/v1/agent/self")[2]):
            assert not any(word in text for word in ("eyJ", "Traceback", secret))
