"""`acl token create`, `read`, `update`, `delete`, `list`, `clone`; `acl bootstrap` (command/acl)."""

from proconsul.cli import arrival
from proconsul.cli.acl import formats, templated_policy
from proconsul.cli.acl import support as s
from proconsul.cli.check_and_set import check_and_set
from proconsul.cli.command import (
    API_FLAGS,
    FORMAT_FLAG,
    NAMESPACED_FLAGS,
    command,
    connect,
    load_file,
    out,
    wants_json,
)
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiCall, Client, calls
from proconsul.client.models import (
    ACLToken,
    ACLTokenListStub,
    BootstrapToken,
)
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.goquote import go_quote
lazy from proconsul.cli.acl.expanded import expanded_lines

_FIELDS = (
    "CreateIndex", "ModifyIndex", "Name", "AccessorID", "SecretID", "Description", "Policies", "Roles",
    "ServiceIdentities", "NodeIdentities", "TemplatedPolicies", "Local", "AuthMethod", "ExpirationTTL",
    "ExpirationTime", "CreateTime", "Hash", "Rules", "Namespace",
)  # fmt: skip
_STUB_FIELDS = (
    "CreateIndex", "ModifyIndex", "Name", "AccessorID", "SecretID", "Description", "Policies", "Roles",
    "ServiceIdentities", "NodeIdentities", "TemplatedPolicies", "Local", "AuthMethod", "ExpirationTime",
    "CreateTime", "Hash!", "Legacy", "Namespace",
)  # fmt: skip
_GRANTS = {
    "policies": ("merge-policies", "policy-name", "policy-id"),
    "roles": ("merge-roles", "role-name", "role-id"),
    "service_identities": ("merge-service-identities", "service-identity"),
    "node_identities": ("merge-node-identities", "node-identity"),
}
"""For each field, the flag that keeps its items, and the flags that give new ones."""
_LINKS = [flag for _, *flags in _GRANTS.values() for flag in flags]
_LATER_FLAGS = ("accessor-id", "append-", "replace-")
_ID = (
    s.id_flag("token", "Accessor ID")._replace(name="accessor-id", dest="id"),
    string_flag("id", "The old name of -accessor-id"),
)
_DESCRIPTION = string_flag("description", "A description of the token")
_NAME = string_flag("name", "A name for people")
_SHOWN = (FORMAT_FLAG, *NAMESPACED_FLAGS)
_META = s.meta_flag("token")


def _merge(noun: str) -> Flag:
    name = noun.replace(" ", "-")
    return bool_flag(f"merge-{name}", f"Merge the new {noun} with the existing {noun}")


def _head(token: formats.AnyToken) -> str:
    text = f"AccessorID:       {token.accessor_id}\n"
    if token.secret_id:
        text += f"SecretID:         {token.secret_id}\n"
    if namespace := formats.namespace_of(token):
        text += f"Namespace:        {namespace}\n"
    if token.name:
        text += f"Name:             {token.name}\n"
    text += f"Description:      {token.description}\n"
    text += f"Local:            {str(token.local).lower()}\n"
    if token.auth_method:
        text += f"Auth Method:      {token.auth_method}\n"
    text += f"Create Time:      {formats.go_time(token.create_time)}\n"
    if token.expiration_time:
        text += f"Expiration Time:  {formats.go_time(token.expiration_time)}\n"
    return text


def _meta(parsed: Parsed, token: formats.AnyToken) -> str:
    return formats.meta_lines(token, 18) if parsed.given.get("meta") else ""


def _pretty_stub(parsed: Parsed, token: ACLTokenListStub) -> str:
    legacy = f"Legacy:           {str(token.legacy).lower()}\n"
    return (
        _head(token) + legacy + _meta(parsed, token) + formats.grant_lines(token, roles=token.roles)
    )


def _show(parsed: Parsed, token: ACLToken | BootstrapToken) -> None:
    text = _head(token) + _meta(parsed, token) + formats.grant_lines(token, roles=token.roles)
    if token.rules:
        text += f"Rules:\n{token.rules}\n"
    formats.show(parsed, formats.in_order(token, _FIELDS), text)


@command(
    string_flag("accessor", "Create the token with this Accessor ID, which must be a UUID"),
    string_flag("secret", "Create the token with this Secret ID, which must be a UUID"),
    bool_flag("local", "Create this as a datacenter local token"),
    Flag(
        "expires-ttl",
        "Duration of time this token should be valid for",
        parse=parse_duration_ns,
        default=0,
        value_name="duration",
    ),
    _NAME,
    _DESCRIPTION,
    _META,
    *templated_policy.flags(),
    templated_policy.VAR_FLAG,
    arrival.WAIT_FLAG,
    *s.link_flags("token", roles=True),
    *_SHOWN,
)
def create(parsed: Parsed) -> int:
    """Creates a token. What it may do comes from the policies, roles and identities
    that it is linked to. Programs use its SecretID, `acl` commands its AccessorID.

    $ proconsul acl token create -description "Deployments" -policy-name web-config
    $ proconsul acl token create -role-name on-call -expires-ttl 8h

    A token for the agent of a node, and one for a service:

    $ proconsul acl token create -description "Agent of n1" -node-identity n1:dc1
    $ proconsul acl token create -description "Web" -service-identity web
    """
    templated = templated_policy.given(parsed)
    if not templated and not any(parsed[flag] for flag in _LINKS):
        raise CommandError(
            "Cannot create a token without specifying -policy-name, -policy-id, -role-name,"
            " -role-id, -service-identity, or -node-identity at least once"
        )
    client = connect(parsed)
    token = ACLToken(
        description=parsed["description"],
        local=parsed["local"],
        service_identities=s.service_identities(parsed),
        node_identities=s.node_identities(parsed),
        policies=s.links(client, parsed, "policy"),
        roles=s.links(client, parsed, "role"),
    )
    templated_policy.attach(token, templated)
    call = calls.acl.create_token(
        name=parsed["name"] or None,
        accessor_id=parsed["accessor"] or None,
        secret_id=parsed["secret"] or None,
        expiration_ttl=parsed["expires-ttl"] if parsed["expires-ttl"] > 0 else None,
        body=token,
    )
    return _show_written(parsed, client, s.attempt(client, call, "Failed to create new token"))


def _show_written(parsed: Parsed, client: Client, token: ACLToken) -> int:
    _show(parsed, token)
    return arrival.await_on_request(parsed, client, None if token.local else arrival.TOKENS)


def _accessor(client: Client, parsed: Parsed) -> str:
    with error_prefix("Error determining token ID"):
        return s.token_id(client, parsed["id"])


@command(
    *_ID,
    string_flag("branch", "Show the copy in this branch, whose secret works only there"),
    bool_flag("expanded", "Show the rules of its policies, roles and identities"),
    bool_flag("self", "Read the token that the command itself uses, instead of one with an -id"),
    _META,
    *_SHOWN,
    usage="[options] -id TOKENID",
)
def read(parsed: Parsed) -> None:
    """Shows a token by its AccessorID, of which the beginning is enough, or the token
    that the command itself uses.

    $ proconsul acl token read -id 986193
    $ proconsul acl token read -self
    """
    client = connect(parsed)
    if parsed["expanded"]:
        _read_expanded(client, parsed)
        return
    branch = parsed["branch"] or None
    if parsed["self"]:
        token = s.attempt(client, calls.acl.own_token(branch=branch), "Error reading token")
    elif not parsed["id"]:
        raise CommandError("Must specify the -id parameter")
    else:
        accessor = _accessor(client, parsed)
        what = f"Error reading token {go_quote(accessor)}"
        token = s.attempt(client, calls.acl.token(accessor, branch=branch), what)
    if branch:  # an agent that ignores the parameter returns the real secret
        real = calls.acl.own_token() if parsed["self"] else calls.acl.token(token.accessor_id)
        if s.attempt(client, real, "Error reading token").secret_id == token.secret_id:
            raise CommandError(
                "No secret was derived: -branch needs a current agent, and either acl:write or"
                " -self with a token"
            )
    _show(parsed, token)


def _read_expanded(client: Client, parsed: Parsed) -> None:
    if parsed["self"] or not parsed["id"]:
        raise CommandError("-expanded needs -accessor-id, and cannot be used with -self")
    if parsed["branch"]:
        raise CommandError("-expanded cannot be used with -branch")
    call = calls.acl.token_expanded(_accessor(client, parsed))
    token = s.attempt(client, call, "Error reading token")
    if "ExpandedPolicies" not in token.raw:
        raise CommandError("This agent is too old for -expanded: read the token without it")
    formats.show(parsed, token, _head(token) + _meta(parsed, token) + expanded_lines(token))


def _merges(parsed: Parsed, field: str) -> bool:
    """Returns True if an update keeps the present items of a field. Renames its `-append-` flags.

    Consul drops the identities that a command does not mention, but keeps policies and roles. A command
    that uses a later flag changes only what it mentions.
    """
    merge, *flags = _GRANTS[field]
    replaces = any(parsed[flag] for flag in flags)
    for flag in flags:
        if appended := parsed[f"append-{flag}"]:
            if replaces:
                raise CommandError(f"Cannot combine -append-{flag} with -{' or -'.join(flags)}")
            parsed.given[flag] = appended
    is_later = any(
        word.lstrip("-").startswith(_LATER_FLAGS) for word in parsed.argv if word[:1] == "-"
    )
    return bool(parsed[merge]) or ((is_later or field in ("policies", "roles")) and not replaces)


@command(
    *_ID,
    _NAME,
    _DESCRIPTION,
    *(
        strings_flag(f"append-{flag}", f"Like -{flag}, but keeps the present ones")
        for flag in _LINKS
    ),
    *templated_policy.UPDATE_FLAGS,
    arrival.WAIT_FLAG,
    _merge("policies"),
    _merge("roles"),
    _merge("service identities"),
    _merge("node identities"),
    bool_flag(
        "upgrade-legacy",
        "Add new polices to a legacy token replacing all existing rules. It keeps its Secret."
        " WARNING: you must ensure that they grant equivalent or appropriate access for the"
        " existing clients using this token.",
    ),
    _META,
    *s.link_flags("token", roles=True),
    *_SHOWN,
)
def update(parsed: Parsed) -> int:
    """Changes a token. Policies, roles and identities that are given replace those of
    the same kind, and the -append options add to them.

    $ proconsul acl token update -accessor-id 986193 -append-policy-name operators

    With -id and no -append option, identities that are not given are removed, as in
    Consul, unless their -merge options are set.

    $ proconsul acl token update -id 986193 -description "On call" -merge-service-identities
    """
    if not parsed["id"]:
        raise CommandError("Cannot update a token without specifying the -id parameter")
    client = connect(parsed)
    accessor = _accessor(client, parsed)
    read = calls.acl.token(accessor)
    unread = "Error when retrieving current token"
    owner = client if s.attempt(client, read, unread).local else in_primary(client)
    merged = [field for field in _GRANTS if _merges(parsed, field)]

    def prepare() -> ApiCall[ACLToken]:
        token = s.attempt(owner, read, unread)
        _apply_flags(owner, parsed, token, merged)
        return calls.acl.update_token(
            accessor, cas=token.modify_index, name=parsed.given.get("name"), body=token
        )

    stored = check_and_set(client, prepare, f"Failed to update token {accessor}")
    return _show_written(parsed, client, stored)


def _apply_flags(client: Client, parsed: Parsed, token: ACLToken, merged: list[str]) -> None:
    """Changes a token as the flags of `update` say. The `merged` fields keep their present items."""
    if parsed["upgrade-legacy"]:
        if not token.rules:
            raise CommandError("Can't use -upgrade-legacy on a non-legacy token")
        token.rules = ""
    if parsed["description"]:
        token.description = parsed["description"]
    kept = ACLToken(**{field: getattr(token, field) for field in merged})
    token.service_identities = s.merged_services(
        kept.service_identities, s.service_identities(parsed)
    )
    token.node_identities = s.merged_nodes(kept.node_identities, s.node_identities(parsed))
    token.policies = s.merged_links(kept.policies, s.links(client, parsed, "policy"))
    token.roles = s.merged_links(kept.roles, s.links(client, parsed, "role"))
    templated_policy.attach(token, templated_policy.updated(parsed, token.templated_policies))


@command(*_ID, arrival.WAIT_FLAG, *NAMESPACED_FLAGS, usage="[options] -id TOKEN")
def delete(parsed: Parsed) -> int:
    """Deletes a token by its AccessorID, of which the beginning is enough.

    $ proconsul acl token delete -id 986193
    """
    if not parsed["id"]:
        raise CommandError("Must specify the -id parameter")
    client = connect(parsed)
    accessor = _accessor(client, parsed)
    kind = s.kind_of_token(parsed, client, calls.acl.token(accessor))
    s.delete(client.acl.delete_token, "token", accessor)
    return arrival.await_on_request(parsed, client, kind)


@command(_META, *_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the tokens. Their secrets are hidden unless you have acl = "write".

    $ proconsul acl token list
    $ proconsul acl token list -format json
    """
    tokens = s.attempt(connect(parsed), calls.acl.tokens(), "Failed to retrieve the token list")
    for token in tokens:
        token.raw.setdefault("Legacy", False)
    if wants_json(parsed):
        out(formats.as_json([formats.in_order(token, _STUB_FIELDS) for token in tokens]))
    elif tokens:
        out("\n".join(_pretty_stub(parsed, token) for token in tokens))


@command(*_ID, _DESCRIPTION, arrival.WAIT_FLAG, *_SHOWN)
def clone(parsed: Parsed) -> int:
    """Creates a token with new IDs that may do the same as another one.

    $ proconsul acl token clone -id 986193 -description "Second web server"
    """
    if not parsed["id"]:
        raise CommandError("Cannot update a token without specifying the -id parameter")
    client = connect(parsed)
    accessor = _accessor(client, parsed)
    call = calls.acl.clone_token(accessor, description=parsed["description"])
    return _show_written(parsed, client, s.attempt(client, call, "Error cloning token"))


@command(FORMAT_FLAG, *API_FLAGS, usage="[options] [FILE]")
def bootstrap(parsed: Parsed) -> None:
    """Creates the first token of a new ACL system. It may do everything. This works
    only once: keep the SecretID that it prints.

    $ proconsul acl bootstrap

    FILE, or - for standard input, has a UUID of your own that becomes the SecretID.

    Later commands take the SecretID from the environment:

    $ export CONSUL_HTTP_TOKEN=5d1b4c7e-3c63-4a9c-8a51-6f8f0b1f9d2e
    $ proconsul acl token list

    If every such token is lost, run "proconsul acl recover" on a server. Or
    write the reset index that the refused command
    names to the file acl-bootstrap-reset in the leader's data directory, and run
    the command again.
    """
    if len(parsed.args) > 1:
        raise CommandError(f"Too many arguments (expected 1, got {len(parsed.args)})")
    secret = load_file(parsed.args[0]).strip() if parsed.args else None
    if secret == "":
        raise CommandError(f"{parsed.args[0]} has no secret. For a random one, name no file")
    call = calls.acl.bootstrap(bootstrap_secret=secret)
    _show(parsed, s.attempt(connect(parsed), call, "Failed ACL bootstrapping"))
