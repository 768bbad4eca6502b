"""`acl auth-method create`, `read`, `update`, `delete` and `list`."""

import json
from collections.abc import Callable
from functools import cache
from typing import Any

from proconsul.cli import arrival
from proconsul.cli.acl import formats
from proconsul.cli.acl import support as s
from proconsul.cli.check_and_set import check_and_set
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect, load_text
from proconsul.client import ApiCall, Client, calls
from proconsul.client.models import (
    ACLAuthMethod,
    ACLAuthMethodListStub,
)
from proconsul.config.goflags import Flag, Parsed, string_flag
from proconsul.util import json_text
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.goquote import go_quote

type _Load = Callable[[str, str], str]
_KUBERNETES = {
    "kubernetes-host": "Host",
    "kubernetes-ca-cert": "CACert",
    "kubernetes-service-account-jwt": "ServiceAccountJWT",
}
_METHOD_FIELDS = (
    "MaxTokenTTL", "Name", "Type", "DisplayName", "Description", "TokenLocality", "TokenNameFormat",
    "MaxExpirationTime", "Config!", "CreateIndex", "ModifyIndex", "Namespace",
)  # fmt: skip
_NAME = string_flag("name", "The name of the auth method.")
_SHOWN = (s.meta_flag("auth method"), FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (
    _NAME,
    string_flag("display-name", "A name for people"),
    string_flag("description", "A description of the auth method"),
    Flag(
        "max-token-ttl",
        "How long its tokens are valid",
        parse_duration_ns,
        0,
        value_name="duration",
    ),
    string_flag(
        "max-expiration-time",
        "A time in RFC 3339 that no new token outlives, or never. Even -no-merge keeps it",
    ),
    string_flag("token-locality", "Where its tokens are valid {local|global}"),
    string_flag("token-name-format", "The name of its tokens, with variables as in ${value.team}"),
    string_flag("config", "The configuration as JSON, @ and a file, or - for standard input"),
    string_flag("kubernetes-host", "The address of the Kubernetes API server"),
    string_flag("kubernetes-ca-cert", "The CA of the API server as PEM, or @ and a file"),
    string_flag(
        "kubernetes-service-account-jwt", "The token that reviews other tokens, or @ and a file"
    ),
    *_SHOWN,
)


def _pretty_method(method: ACLAuthMethod, *, meta: bool) -> str:
    text = f"Name:          {method.name}\nType:          {method.type}\n"
    if method.display_name:
        text += f"DisplayName:   {method.display_name}\n"
    text += f"Description:   {method.description}\n"
    if method.max_token_ttl:
        text += f"MaxTokenTTL:   {method.max_token_ttl}\n"
    if method.max_expiration_time:
        text += f"MaxExpirationTime: {method.max_expiration_time}\n"
    if method.token_locality:
        text += f"TokenLocality: {method.token_locality}\n"
    if method.token_name_format:
        text += f"TokenNameFormat: {method.token_name_format}\n"
    if meta:
        text += formats.index_lines(method, 15)
    return f"{text}Config:\n{json.dumps(method.raw.get('Config'), indent=2, sort_keys=True)}"


def _pretty_method_stub(method: ACLAuthMethodListStub, *, meta: bool) -> str:
    text = f"{method.name}:\n   Type:         {method.type}\n"
    if method.display_name:
        text += f"   DisplayName:  {method.display_name}\n"
    text += f"   Description:  {method.description}\n"
    return text + (formats.index_lines(method, 14, "   ") if meta else "")


@command(*_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the auth methods, by which people and programs log in.

    $ proconsul acl auth-method list
    """
    methods = s.attempt(
        connect(parsed), calls.acl.auth_methods(), "Failed to retrieve the auth method list"
    )
    shown = "".join(_pretty_method_stub(method, meta=parsed["meta"]) for method in methods)
    formats.show(parsed, methods, shown)


def _show(parsed: Parsed, method: ACLAuthMethod) -> None:
    formats.show(
        parsed,
        formats.in_order(method, _METHOD_FIELDS),
        _pretty_method(method, meta=parsed["meta"]),
    )


def _name(parsed: Parsed) -> str:
    if not parsed["name"]:
        raise CommandError("Must specify the -name parameter")
    return str(parsed["name"])


def _stored(parsed: Parsed) -> ACLAuthMethod:
    name = _name(parsed)
    with error_prefix(f"Error reading auth method {go_quote(name)}"):
        method = connect(parsed).acl.auth_method(name)
    if method is None:
        raise CommandError(f"Auth method not found with name {go_quote(name)}")
    return method


def _load(flag: str, argument: str) -> str:
    is_pem = flag == "kubernetes-ca-cert"
    text = load_text(argument, "", lossy=is_pem)
    return text if is_pem else text.strip()


def _config(parsed: Parsed, base: ACLAuthMethod, load: _Load) -> Any:
    """Returns the configuration of -config, or else that of `base` with the changes of other flags."""
    given = {key: load(flag, parsed[flag]) for flag, key in _KUBERNETES.items() if parsed[flag]}
    if parsed["config"]:
        if given:
            raise CommandError("Cannot use command line arguments with '-config' flags")
        with error_prefix("Error parsing JSON configuration file", ValueError):
            return json_text.parse(load("config", parsed["config"]))
    if base.type == "kubernetes" and not base.config:
        s.require_flags(parsed, *_KUBERNETES)
    return base.config | given


def _fields(parsed: Parsed, base: ACLAuthMethod, load: _Load) -> dict[str, Any]:
    """Returns the arguments of a write. `load` reads a value that may name a file or standard input."""
    return {
        "display_name": parsed.given.get("display-name"),
        "description": parsed.given.get("description"),
        "max_token_ttl": parsed.given.get("max-token-ttl"),
        "max_expiration_time": parsed.given.get("max-expiration-time"),
        "token_locality": parsed.given.get("token-locality"),
        "token_name_format": parsed.given.get("token-name-format"),
        "config": _config(parsed, base, load),
        "body": base,
    }


@command(string_flag("type", "The type {jwt|kubernetes|oidc}"), *_CONTENT)
def create(parsed: Parsed) -> None:
    r"""Lets programs log in with the JWTs of an issuer, or with the service accounts of
    Kubernetes. Binding rules decide what they may do.

    $ proconsul acl auth-method create -name ci -type jwt -max-token-ttl 1h \
        -config '{"JWKSURL": "https://ci.example/keys", "BoundAudiences": ["consul"]}'
    """
    s.require_flags(parsed, "type", "name")
    base = ACLAuthMethod(name=parsed["name"], type=parsed["type"])
    call = calls.acl.create_auth_method(**_fields(parsed, base, _load))
    _show(parsed, s.attempt(connect(parsed), call, "Failed to create new auth method"))


@command(_NAME, *_SHOWN, usage="-name NAME [options]")
def read(parsed: Parsed) -> None:
    """Shows an auth method and its configuration.

    $ proconsul acl auth-method read -name minikube
    """
    _show(parsed, _stored(parsed))


@command(s.no_merge_flag("auth method"), *_CONTENT)
def update(parsed: Parsed) -> None:
    """Changes an auth method. What is not given stays as it is, unless -no-merge is set.
    -config replaces the whole configuration.

    $ proconsul acl auth-method update -name ci -max-token-ttl 15m
    """
    failure = f"Error updating auth method {go_quote(_name(parsed))}"
    load = cache(_load)  # Standard input can be read only once.

    def prepare() -> ApiCall[ACLAuthMethod]:
        old = _stored(parsed)
        base = ACLAuthMethod(name=old.name, type=old.type) if parsed["no-merge"] else old
        fields = _fields(parsed, base, load)
        return calls.acl.update_auth_method(old.name, cas=old.modify_index, **fields)

    _show(parsed, check_and_set(connect(parsed), prepare, failure))


@command(_NAME, arrival.WAIT_FLAG, *NAMESPACED_FLAGS)
def delete(parsed: Parsed) -> int:
    """Deletes an auth method with its binding rules and all tokens that it has issued.

    $ proconsul acl auth-method delete -name ci
    """
    name = _name(parsed)
    client = connect(parsed)
    is_local = arrival.is_demanded(parsed) and _has_only_local_tokens(client, name)
    s.delete(client.acl.delete_auth_method, "auth method", name)
    return arrival.await_on_request(parsed, client, None if is_local else arrival.TOKENS)


def _has_only_local_tokens(client: Client, name: str) -> bool:
    """Returns True if the deletion of this auth method concerns no other datacenter."""
    failure = f"Error reading auth method {go_quote(name)}"
    method = s.attempt(client, calls.acl.auth_method(name), failure)
    if method is None or method.token_locality == "global":
        return False
    # Its TokenLocality may have been global before.
    return all(
        token.local for token in s.attempt(client, calls.acl.tokens(authmethod=name), failure)
    )
