"""A person signs in at a real Vault: in the console, and by `login` with and without a local browser."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from playwright.sync_api import Browser, Page

from proconsul.dev.ports import free_port
from tests.e2e.console_browser import chromium, tab
from tests.interop.acl_support import call, call_json
from tests.interop.agent_support import AgentProcess
from tests.interop.login_support import secure_client
from tests.support import peers
from tests.support.certs import TestAuthority
from tests.support.vault_support import NAME, Vault

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]

EMAIL = """{"email": {{identity.entity.metadata.email}},
"email_verified": {{identity.entity.metadata.verified}}, "groups": {{identity.entity.groups.names}}}"""


class LoginEndpoints(NamedTuple):
    url: str
    agent: AgentProcess
    vault: Vault
    callback: str
    """The address at which `login` listens."""


def configure_vault(vault: Vault, redirects: list[str]) -> dict[str, Any]:
    """Adds Ada, and Eve with an unverified address. Returns the configuration of the auth method."""
    vault.call("sys/auth/userpass", type="userpass")
    mount = vault.call("sys/auth")["data"]["userpass/"]["accessor"]
    members = []
    for name, verified in (("ada", "true"), ("eve", "false")):
        vault.call(f"auth/userpass/users/{name}", password="password")
        metadata = {"email": "ada@example.com", "verified": verified}
        entity = vault.call("identity/entity", name=name, metadata=metadata)["data"]["id"]
        vault.call("identity/entity-alias", name=name, canonical_id=entity, mount_accessor=mount)
        members.append(entity)
    vault.call("identity/group", name="ops", member_entity_ids=members)
    vault.call("identity/oidc/scope/email", template=EMAIL)
    vault.call("identity/oidc/client/mesh", redirect_uris=redirects, assignments=["allow_all"])
    vault.call("identity/oidc/provider/staff", allowed_client_ids="*", scopes_supported="email")
    client = vault.call("identity/oidc/client/mesh")["data"]
    return {
        "OIDCDiscoveryURL": f"{vault.address}/v1/identity/oidc/provider/staff",
        "OIDCDiscoveryCACert": Path(vault.files.ca).read_text(),
        "OIDCClientID": client["client_id"],
        "OIDCClientSecret": client["client_secret"],
        "AllowedRedirectURIs": redirects,
        "ListClaimMappings": {"groups": "groups"},
    }


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoginEndpoints]:
    peers.chromium()
    home = tmp_path_factory.mktemp("oidc")
    vault = Vault(home / "vault")
    vault.files = TestAuthority(vault.home).issue("provider", (NAME, "127.0.0.1"))
    with vault.running(ui=True), secure_client(home, ui_config={"enabled": True}) as agent:
        url = f"http://{agent.address}:8500"
        put = partial(call_json, agent, "PUT")
        callback = f"127.0.0.1:{free_port()}"
        config = configure_vault(vault, [f"{url}/ui/", f"http://{callback}/oidc/callback"])
        put("/v1/acl/auth-method", {"Name": "staff", "Type": "oidc", "Config": config})
        put("/v1/acl/policy", {"Name": "ops", "Rules": 'key_prefix "" { policy = "write" }'})
        put("/v1/acl/role", {"Name": "ops", "Policies": [{"Name": "ops"}]})
        rule = {"Selector": "ops in list.groups", "BindType": "role", "BindName": "ops"}
        put("/v1/acl/binding-rule", {"AuthMethod": "staff", **rule})
        yield LoginEndpoints(url, agent, vault, callback)


@pytest.fixture(scope="module")
def browser(site: LoginEndpoints) -> Iterator[Browser]:
    with chromium() as running:
        yield running


def authorize(vault: Vault, auth_url: str, user: str = "ada") -> dict[str, str]:
    """Makes the two calls of Vault's login page. Returns the state and the code."""
    root = vault.token
    session = vault.call(f"auth/userpass/login/{user}", password="password")
    vault.token = session["auth"]["client_token"]
    try:
        return vault.call(f"identity/oidc/provider/staff/authorize?{urlsplit(auth_url).query}")
    finally:
        vault.token = root


def sign_in_at_vault(vault: Vault, page: Page, user: str) -> None:
    """Our build of Vault has only a placeholder for its login page, so this does the page's work there."""
    page.wait_for_url(f"{vault.address}/**")
    back = dict(parse_qsl(urlsplit(page.url).query))["redirect_uri"]
    query = urlencode(authorize(vault, page.url, user))
    page.evaluate("(url) => location.assign(url)", f"{back}?{query}")


@contextmanager
def command(site: LoginEndpoints, home: Path, line: str) -> Iterator[subprocess.Popen[str]]:
    """Starts a command in a terminal without a display, and without any token."""
    variables = {"PATH": os.environ["PATH"], "HOME": str(home), "CONSUL_HTTP_ADDR": site.url}
    argv = [sys.executable, "-m", "proconsul", *line.split()]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        argv, env=variables, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def output(site: LoginEndpoints, home: Path, line: str) -> str:
    with command(site, home, line) as process:
        return process.communicate()[0]


def test_a_person_signs_in_to_the_console(site: LoginEndpoints, browser: Browser) -> None:
    with tab(browser, site.url, ignore_https_errors=True) as console:
        console.visit("keys")
        console.press("Continue with your provider")
        sign_in_at_vault(site.vault, console.page, "ada")
        console.shows("person ada@example.com")
        assert console.page.url == f"{site.url}/ui/#/keys"
        with console.page.expect_event("load"):
            console.press("Sign out")
    assert not call_json(site.agent, "GET", "/v1/acl/tokens?authmethod=staff")


def test_an_unverified_address_names_nobody(site: LoginEndpoints, browser: Browser) -> None:
    with tab(browser, site.url, ignore_https_errors=True) as console:
        console.visit("keys")
        console.press("Continue with your provider")
        sign_in_at_vault(site.vault, console.page, "eve")
        console.shows("has not verified the email address")


@pytest.mark.parametrize("is_local", [True, False], ids=["local browser", "pasted address"])
def test_later_commands_find_the_token_of_login(
    site: LoginEndpoints, browser: Browser, tmp_path: Path, is_local: bool
) -> None:
    line = f"login -type=oidc -oidc-callback-listen-addr {site.callback}"
    with command(site, tmp_path, line) as login:
        url = next(text.strip() for text in login.stdout if "https://" in text)
        if is_local:
            with tab(browser, site.url, ignore_https_errors=True) as window:
                window.page.goto(url)
                sign_in_at_vault(site.vault, window.page, "ada")
                window.shows("Return to your terminal")
        else:
            query = urlencode(authorize(site.vault, url))
            login.stdin.write(f"http://{site.callback}/oidc/callback?{query}\n")
            login.stdin.flush()
        assert "Signed in as the person ada@example.com" in login.stdout.read()
        assert login.wait() == 0
    assert "Success" in output(site, tmp_path, "kv put price 119")
    assert "Permission denied" in output(site, tmp_path, "acl policy create -name mine")
    assert output(site, tmp_path, "logout") == ""
    assert "Success" not in output(site, tmp_path, "kv put price 1")
    assert not call_json(site.agent, "GET", "/v1/acl/tokens?authmethod=staff")


def test_a_replayed_code_and_a_foreign_redirect_are_refused(site: LoginEndpoints) -> None:
    def post(step: str, **body: str) -> tuple[int, Any]:
        status, _, text = call(site.agent, "POST", f"/v1/acl/oidc/{step}", body, token="")
        return status, json.loads(text) if status == 200 else text

    assert post("auth-url", RedirectURI="https://evil.example/")[0] == 403
    found = authorize(site.vault, post("auth-url", RedirectURI=f"{site.url}/ui/")[1]["AuthURL"])
    status, token = post("callback", State=found["state"], Code=found["code"])
    assert status == 200
    assert post("callback", State=found["state"], Code=found["code"])[0] == 403
    call_json(site.agent, "POST", "/v1/acl/logout", token=token["SecretID"])
