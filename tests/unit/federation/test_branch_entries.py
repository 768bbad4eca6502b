"""Which config entries a branch gets, and which of their fields."""

import base64
import re
from itertools import product
from pathlib import Path

import pytest

from proconsul.domain.branch_config.entries import WITHHELD, entry_for
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from tests.support.filled_structs import filled

REVIEWED = Path(__file__).with_name("branch_entry_texts.txt")
"""Add a new field there only if nobody would keep a credential in it."""


def passing_texts() -> list[str]:
    """Also leaves out the conditions, because they take their whole route or source with them."""
    found = set()
    for kind, struct in ENTRY_TYPES.items():
        for conditions, scopes in product(
            ("^$", "jwt", r"jwt|\.header\.|query_param"), ("^$", "sources.destination_")
        ):
            entry = filled(struct, lambda path: f"<{path}>", f"{conditions}|{scopes}")
            found |= {f"{kind} {p}" for p in re.findall(r"<(\S+)>", repr(entry_for(entry, "shop")))}
    return sorted(found)


def test_a_branch_gets_only_the_reviewed_texts_of_an_entry() -> None:
    assert passing_texts() == REVIEWED.read_text().splitlines()


@pytest.mark.parametrize(
    ("branches", "is_sent"), [("", False), ("shop2", False), ("a, Shop", True), ("*", True)]
)
def test_a_gateways_entry_reaches_only_the_branches_that_it_names(
    branches: str, is_sent: bool
) -> None:
    entry = from_map({"Kind": "ingress-gateway", "Name": "in", "Meta": {"branches": branches}})
    assert entry_for(entry, "shop") is (entry if is_sent else None)


def test_a_secret_key_is_never_sent() -> None:
    keys = {"Local": {"JWKS": base64.b64encode(b'{"keys":[{"kty":"oct","k":"YQ"}]}').decode()}}
    entry = {"Kind": "jwt-provider", "Name": "a", "JSONWebKeySet": keys, "Meta": {"branches": "*"}}
    assert entry_for(from_map(entry), "shop") is None


def test_a_source_with_a_withheld_condition_is_denied() -> None:
    by_path = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    by_header = {"Action": "deny", "HTTP": {"Header": [{"Name": "key", "Exact": "secret"}]}}
    sources = [
        {"Name": "a", "Permissions": [by_header, by_path]},
        {"Name": "b", "Permissions": [by_path]},
    ]
    written = {"Kind": "service-intentions", "Name": "web", "Sources": sources}
    copy = entry_for(from_map(written), "shop")
    assert [source.action for source in copy.sources] == ["deny", ""]
    assert copy.meta == {WITHHELD: "Sources"}
    copy = entry_for(from_map(written | {"JWT": {"Providers": [{"Name": "okta"}]}}), "shop")
    assert [source.action for source in copy.sources] == ["deny", "deny"]


def test_proxy_defaults_keep_their_plain_settings() -> None:
    plain = {"Protocol": "http", "local_connect_timeout_ms": 5}
    config = plain | {"envoy_tracing_json": "{}", "api_key": "secret"}
    entry = from_map({"Kind": "proxy-defaults", "Name": "global", "Config": config})
    assert entry_for(entry, "shop").config == plain


def test_a_branch_gets_the_requests_to_disconnect_and_no_other_metadata() -> None:
    requests = {
        "proconsul-disconnect-1": '["dc:shop9/","*","db"]',
        "proconsul-disconnect-2": '["dc:shop/","till","*"]',
    }
    secrets = {"password": "hunter2", "proconsul-disconnect-3": "hunter2"}
    entry = from_map({"Kind": "mesh", "Meta": requests | secrets})
    copy = entry_for(entry, "shop", {"shop", "shop8", "shop9"})
    assert copy.meta == requests | {"proconsul-disconnected-branches": "shop9"}
