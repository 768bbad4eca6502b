"""People sign in at a real Keycloak over HTTPS, with the settings of docs/how-to/people.md."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from proconsul.dev.ports import free_port
from tests.interop.acl_support import call_json
from tests.interop.agent_support import AgentProcess
from tests.interop.login_support import secure_client
from tests.support.keycloak import PASSWORD, Keycloak, keycloak

pytestmark = [pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

GUIDE = Path(__file__).parents[2] / "docs/how-to/people.md"
SECRET = "a-secret+of/the=client"


def _user(name: str, email: str, group: str = "ops", *, is_verified: bool = True) -> dict[str, Any]:
    return {
        "username": name, "email": email, "emailVerified": is_verified, "groups": [f"/{group}"],
        "firstName": name, "lastName": name, "enabled": True,
        "credentials": [{"type": "password", "value": PASSWORD}],
    }  # fmt: skip


def _client(name: str, redirect: str, *, is_signed: bool = False) -> dict[str, Any]:
    """With `is_signed`, the groups are only in UserInfo, which is a JWT."""
    mapper = {
        "claim.name": "groups",
        "full.path": "false",
        "id.token.claim": json.dumps(not is_signed),
        "userinfo.token.claim": "true",
    }
    groups = {"protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper"}
    return {
        "clientId": name,
        "secret": SECRET,
        "redirectUris": [redirect],
        "protocolMappers": [{"name": "groups", "config": mapper, **groups}],
        "attributes": {"user.info.response.signature.alg": "RS256"} if is_signed else {},
    }


class Site(NamedTuple):
    provider: Keycloak
    agent: AgentProcess
    callback: str
    home: Path

    def configure(self, **changes: Any) -> None:
        """Stores the guide's `staff.json`, with this provider's address and secret."""
        config = json.loads(re.findall(r"(?s)```json\n(.*?)```", GUIDE.read_text())[0])
        config |= {
            "OIDCDiscoveryURL": self.provider.issuer,
            "OIDCDiscoveryCACert": Path(self.provider.ca_file).read_text(),
            "OIDCClientSecret": SECRET,
            "AllowedRedirectURIs": [f"http://{self.callback}/oidc/callback"],
        }
        exists = call_json(self.agent, "GET", "/v1/acl/auth-methods")
        method = {"Name": "staff", "Type": "oidc", "Config": config | changes}
        call_json(self.agent, "PUT", f"/v1/acl/auth-method{'/staff' if exists else ''}", method)

    def login(self, user: str) -> str:
        """Runs `login`, pastes the browser's last address, and returns the output."""
        address = f"http://{self.agent.address}:8500"
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "CONSUL_HTTP_ADDR": address,
        }
        line = f"-m proconsul login -type=oidc -oidc-callback-listen-addr {self.callback}"
        pipe = subprocess.PIPE
        with subprocess.Popen(
            [sys.executable, *line.split()],
            env=variables, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True,
        ) as process:  # fmt: skip
            try:
                url = next(text.strip() for text in process.stdout if "https://" in text)
                print(self.provider.sign_in(url, user), file=process.stdin, flush=True)
                return process.stdout.read()
            finally:
                process.kill()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    home = tmp_path_factory.mktemp("keycloak")
    callback = f"127.0.0.1:{free_port()}"
    redirect = f"http://{callback}/oidc/callback"
    realm = {
        "realm": "staff",
        "enabled": True,
        "groups": [{"name": "ops"}, {"name": "guests"}],
        "clients": [_client("proconsul", redirect), _client("signed", redirect, is_signed=True)],
        "users": [
            _user("ada", "ada@example.com"),
            _user("pat", "o'neill@example.com"),
            _user("eve", "eve@example.com", is_verified=False),
            _user("gus", "gus@example.com", "guests"),
        ],
    }
    with keycloak(home / "keycloak", realm) as provider, secure_client(home) as agent:
        site = Site(provider, agent, callback, home)
        site.configure()
        call_json(agent, "PUT", "/v1/acl/role", {"Name": "ops"})
        rule = {"Selector": "ops in list.groups", "BindType": "role", "BindName": "ops"}
        call_json(agent, "PUT", "/v1/acl/binding-rule", {"AuthMethod": "staff", **rule})
        yield site


@pytest.mark.parametrize(
    ("user", "changes", "output"),
    [
        ("ada", {}, "Signed in as the person ada@example.com"),
        ("pat", {}, "Signed in as the person o'neill@example.com"),
        ("eve", {}, "has not verified the email address"),
        ("gus", {}, "no binding rule"),
        ("ada", {"OIDCClientID": "signed"}, "Signed in as the person ada@example.com"),
        ("eve", {"ClaimMappings": {"preferred_username": "person"}}, "Signed in as the person eve"),
        ("ada", {"OIDCScopes": ["groups"]}, "invalid_scope: Invalid scopes.*from OIDCScopes"),
        ("ada", {"OIDCClientSecret": "a-secret-that-is-wrong"}, "Invalid client.*OIDCClientSecret"),
    ],
)
def test_a_sign_in_succeeds_or_names_its_cause(
    site: Site, user: str, changes: dict[str, Any], output: str
) -> None:
    site.configure(**changes)
    assert re.search(output, site.login(user))
