"""`acl auth-method create`, `read`, `update`, `delete` and `list`."""

from __future__ import annotations

import json

from proconsul.cli.acl import support as s
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect
from proconsul.config.goflags import Flag, Parsed, string_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.goquote import go_quote

_PATH = "/v1/acl/auth-method"
_SETTINGS = {
    "display-name": "DisplayName",
    "description": "Description",
    "max-token-ttl": "MaxTokenTTL",
    "token-locality": "TokenLocality",
}
_KUBERNETES = {
    "kubernetes-host": "Host",
    "kubernetes-ca-cert": "CACert",
    "kubernetes-service-account-jwt": "ServiceAccountJWT",
}
_METHOD_FIELDS = (
    "MaxTokenTTL", "Name", "Type", "DisplayName", "Description", "TokenLocality", "Config!",
    "CreateIndex", "ModifyIndex", "Namespace",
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
    string_flag("token-locality", "Where its tokens are valid {local|global}"),
    string_flag("config", "The configuration as JSON, @ and a file, or - for standard input"),
    string_flag("kubernetes-host", "The address of the Kubernetes API server"),
    string_flag("kubernetes-ca-cert", "The CA of the API server as PEM, or @ and a file"),
    string_flag(
        "kubernetes-service-account-jwt", "The token that reviews other tokens, or @ and a file"
    ),
    *_SHOWN,
)


def _pretty_method(row: s.AclRow, *, meta: bool) -> str:
    text = f"Name:          {row['Name']}\nType:          {row['Type']}\n"
    if row.get("DisplayName"):
        text += f"DisplayName:   {row['DisplayName']}\n"
    text += f"Description:   {row.get('Description', '')}\n"
    for field in ("MaxTokenTTL", "TokenLocality"):
        if row.get(field):
            text += f"{field}:".ljust(15) + f"{row[field]}\n"
    if meta:
        text += s.meta_lines(row, 15, digest=False)
    return f"{text}Config:\n{json.dumps(row.get('Config'), indent=2, sort_keys=True)}"


def _pretty_method_stub(row: s.AclRow, *, meta: bool) -> str:
    text = f"{row['Name']}:\n   Type:         {row['Type']}\n"
    if row.get("DisplayName"):
        text += f"   DisplayName:  {row['DisplayName']}\n"
    text += f"   Description:  {row.get('Description', '')}\n"
    return text + (s.meta_lines(row, 14, "   ", digest=False) if meta else "")


@command(*_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the auth methods, by which people and programs log in.

    $ proconsul acl auth-method list
    """
    rows = s.list_rows(parsed, "auth method", "/v1/acl/auth-methods")
    shown = "".join(_pretty_method_stub(row, meta=parsed["meta"]) for row in rows)
    s.show(parsed, rows, shown)


def _show(parsed: Parsed, row: s.AclRow) -> None:
    s.show(parsed, s.in_order(row, _METHOD_FIELDS), _pretty_method(row, meta=parsed["meta"]))


def _name(parsed: Parsed) -> str:
    if not parsed["name"]:
        raise CommandError("Must specify the -name parameter")
    return str(parsed["name"])


def _stored(parsed: Parsed) -> s.AclRow:
    name = _name(parsed)
    with error_prefix(f"Error reading auth method {go_quote(name)}"):
        row: s.AclRow | None = connect(parsed).get_or_none(f"{_PATH}/{name}")
    if row is None:
        raise CommandError(f"Auth method not found with name {go_quote(name)}")
    return row


def _config(parsed: Parsed, base: s.AclRow) -> object:
    """Returns the configuration of -config, or else that of `base` with the changes of other flags."""
    given = {key: s.data_source(parsed[flag]) for flag, key in _KUBERNETES.items() if parsed[flag]}
    if parsed["config"]:
        if given:
            raise CommandError("Cannot use command line arguments with '-config' flags")
        with error_prefix("Error parsing JSON configuration file", ValueError):
            return json.loads(s.data_source(parsed["config"]))
    if base["Type"] == "kubernetes" and "Config" not in base:
        s.require_flags(parsed, *_KUBERNETES)
    return (base.get("Config") or {}) | given


def _write(parsed: Parsed, base: s.AclRow, failure: str) -> None:
    method = base | s.given_fields(parsed, _SETTINGS) | {"Config": _config(parsed, base)}
    _show(parsed, json.loads(s.attempt(failure, lambda: connect(parsed).put_json(_PATH, method))))


@command(string_flag("type", "The type {jwt|kubernetes}"), *_CONTENT)
def create(parsed: Parsed) -> None:
    r"""Lets programs log in with the JWTs of an issuer, or with the service accounts of
    Kubernetes. Binding rules decide what they may do.

    $ proconsul acl auth-method create -name ci -type jwt -max-token-ttl 1h \
        -config '{"JWKSURL": "https://ci.example/keys", "BoundAudiences": ["consul"]}'
    """
    s.require_flags(parsed, "type", "name")
    base = {"Name": parsed["name"], "Type": parsed["type"]}
    _write(parsed, base, "Failed to create new auth method")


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
    old = _stored(parsed)
    base = s.in_order(old, ("Name", "Type")) if parsed["no-merge"] else old
    _write(parsed, base, f"Error updating auth method {go_quote(old['Name'])}")


@command(_NAME, *NAMESPACED_FLAGS)
def delete(parsed: Parsed) -> None:
    """Deletes an auth method with its binding rules and all tokens that it has issued.

    $ proconsul acl auth-method delete -name ci
    """
    s.delete(connect(parsed), "auth method", _name(parsed))
