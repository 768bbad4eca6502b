"""A client of either program joins the servers of the other with nothing but a JWT."""

from pathlib import Path

import pytest

from tests.current.roles_support import PROGRAMS, command_of, datacenter
from tests.interop.acl_support import acl_ready, call, call_json
from tests.interop.agent_support import OURS, until
from tests.support.issuer_support import Issuer, public_pem

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]


@pytest.mark.parametrize(("servers", "program"), [PROGRAMS, PROGRAMS[::-1]])
def test_only_the_right_jwt_introduces_a_client(tmp_path: Path, servers: str, program: str) -> None:
    issuer = Issuer()
    jwt = tmp_path / "jwt"
    static = {
        "jwt_validation_pub_keys": [public_pem(issuer.key)],
        "bound_audiences": ["consul"],
        "claim_mappings": {"sub": "node"},
        "claim_assertions": ['value.node == "${node}"'],
    }
    rules = {"authorization": {"enabled": True, "static": static}}
    with datacenter(tmp_path, servers, auto_config=rules) as site:
        jwt.write_text(issuer.sign(sub="another"))
        auto = {
            "enabled": True,
            "intro_token_file": str(jwt),
            "server_addresses": [site.server.address],
        }
        tls = {key: site.server.config[key] for key in ("ca_file", "verify_server_hostname")}
        client = site.agents.client(command_of(program), "c1", auto_config=auto, **tls)
        until(lambda: "Failed JWT claim assertion" in client.log())
        jwt.write_text(issuer.sign(sub="c1"))
        until(lambda: call_json(client, "GET", "/v1/catalog/node/c1")["Node"]["TaggedAddresses"])
        assert call(client, "GET", "/v1/agent/self", token="")[0] == 403

        client.stop()
        acl_ready(client.start())
        if not client.ours:  # ours takes over its data directory, and needs no JWT
            client.stop()
            jwt.unlink()
            client.command = OURS
            acl_ready(client.start())
            assert call(client, "GET", "/v1/agent/self", token="")[0] == 403
        assert call(client, "GET", "/v1/acl/tokens")[2].count("Auto Config Token") == 1
