"""The `people` commands (docs/design/certificates.md)."""

import time
from collections.abc import Iterator
from functools import partial

from proconsul.cli import arrival
from proconsul.cli.acl import ssh_people
from proconsul.cli.acl.colleagues import sharing_identity, sharing_key
from proconsul.cli.acl.identities import ensure_role, restrict_new
from proconsul.cli.acl.viewer import lifetime_ns
from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    err,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.reports import decode_report, only_argument, table
from proconsul.client import ApiError
from proconsul.client.models import PersonAddition
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.acl.people import NAME, NAME_RULE, folded
from proconsul.domain.acl.ready_roles import (
    DEFAULT_IDENTITY,
    IDENTITY_CHARS_MAX,
    IDENTITY_RULE,
    READY_ROLES,
    ROLE_PREFIX,
    ReadyRole,
    dialling_role,
    identity_of,
    ready_role,
)
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.acl.ssh_keys import fingerprint
from proconsul.domain.acl.types import IDENTITY_NAME
from proconsul.domain.mesh.ca.people import (
    CONFIRMATION_S,
    PersonList,
    PersonRemovalReport,
    PersonSummary,
)
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.listing import some_names
from proconsul.util.printable import printable
from proconsul.util.quoting import shell_word

_IDENTITY_FLAG = strings_flag(
    "identity", "A name under which the role dials, instead of `people`. May be repeated."
)


_AS_SERVICE_FLAG = bool_flag(
    "as-service",
    "Accept an identity that is a registered service. The person can then call all that this service may"
    " call. Each renewal needs it again.",
)


@command(
    string_flag(
        "role",
        "One of read, dial and admin. Default: dial with -identity, or else the present role. A new"
        " person gets read.",
    ),
    _IDENTITY_FLAG,
    _AS_SERVICE_FLAG,
    string_flag(
        "expires",
        "The lifetime of the token or keys, such as 8h or 30d, or the last day as YYYY-MM-DD. Default:"
        " 90d, or the present expiry of the keys.",
        "90d",
    ),
    *ssh_people.SSH_FLAGS,
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] NAME",
)
def add(parsed: Parsed) -> int:
    """Prints a token for a person, which is valid in all datacenters. The role `read` sees the
    reports, `dial` can also run `connect dial`, and `admin` can do everything. A new identity
    reaches only what intentions allow it by name, and not by *. A change of role or identity
    ends the person's earlier tokens and their certificates. That closes the open connections of the
    identities that they have dialled as, and so does the expiry of the last token. It needs
    acl = "write".

    With -ssh-key, the person gets no token, but comes in by any SSH entrance, and the command prints
    what to send. A repetition changes only what it names, and gives a token only with -role.

    $ proconsul people add ada
    $ proconsul people add -role dial -identity support grace@example.com
    $ proconsul people add -identity contractor -expires 30d -ssh-key carl.pub carl
    """
    name = _name(parsed)
    chosen = _chosen_roles(parsed)
    if ssh_people.is_requested(parsed):
        return ssh_people.set_access(parsed, name, chosen)
    expires_ns = lifetime_ns(parsed["expires"])
    client = connect(parsed)
    send = partial(
        client.operator.add_person, name=name, role=chosen, as_service=parsed["as-service"]
    )
    with error_prefix(f"Error adding {name}"):
        plan = send(dry_run=True)
    if plan.ssh and not parsed["role"]:  # A token would work without her key and her sign-in.
        return ssh_people.set_access(parsed, name, chosen)
    roles = chosen or plan.roles
    with error_prefix(f"Error adding {name}"):
        identities = list(filter(None, map(identity_of, roles)))
        notes = restrict_new(client, [] if parsed["as-service"] else identities)
        for role in filter(None, map(ready_role, roles)):
            ensure_role(client, role)
        if (token := send(ttl=f"{expires_ns}ns").token) is None:
            raise CommandError("the agent has returned no token")
    out_result(parsed, token.raw, token.secret_id)
    err(f"==> {name} {'keeps' if plan.keeps_roles else 'has'} the role {' and '.join(roles)}.")
    for note in (*notes, *_effects(plan)):
        err(note)
    err(f"==> {name} can sign in to the console with this token, or set CONSUL_HTTP_TOKEN to it.")
    err(
        f"==> It lasts until {ssh_people.local_time(time.time() + expires_ns / 1e9)}. To end the access"
        f" earlier, run `proconsul people remove {shell_word(name)}`."
    )
    if colleagues := sharing_identity(client, name, roles):
        err(
            f"==> {name} shares an identity with {', '.join(colleagues)}. When the last token of {name}"
            " expires, their open connections are closed once, too. `-identity NAME` gives a separate one."
        )
    kind = arrival.REMOVED_PEOPLE if plan.ended_tokens or plan.ends_ssh else arrival.TOKENS
    return arrival.await_on_request(parsed, client, kind)


def _effects(plan: PersonAddition) -> Iterator[str]:
    """Yields what a new token does to her earlier access."""
    if plan.ended_tokens:
        yield f"==> The earlier tokens ({plan.ended_tokens}) have ended, because the role has changed."
    if plan.ends_ssh:
        yield "==> The SSH keys have ended, because this role may not dial as their identity."
    elif plan.ssh:
        yield "Warning: The SSH keys are unchanged. To renew them, give -expires without -role."


@command(_IDENTITY_FLAG, _AS_SERVICE_FLAG, JSON_FLAG, *CLIENT_FLAGS)
def create_roles(parsed: Parsed) -> None:
    """Creates the roles people-read, people-dial and people-admin, for the binding rules of an
    auth method. Each -identity gets a further role that dials. It needs acl = "write".

    $ proconsul people roles -identity support
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    roles = dict.fromkeys((*READY_ROLES, *_dialling_roles(parsed)))
    client = connect(parsed)
    with error_prefix("Error creating the roles"):
        if own := [role.name for role in _dialling_roles(parsed)]:
            client.operator.add_person(
                name="", role=own, as_service=parsed["as-service"], dry_run=True
            )
        personal = [] if parsed["as-service"] else parsed["identity"]
        notes = restrict_new(client, dict.fromkeys((DEFAULT_IDENTITY, *personal)))
        document = {role.name: ensure_role(client, role).id for role in roles}
    rows = ([role.name, role.description] for role in roles)
    out_result(parsed, document, "".join(table(["Role", "Permissions"], rows)))
    for note in notes:
        err(note)


@command(JSON_FLAG, *CLIENT_FLAGS)
def list_all(parsed: Parsed) -> None:
    """Lists the people with their roles, last sign-in and SSH keys. A person who has logged out, or whose
    access has expired, stays listed until a removal. It needs acl = "read".

    $ proconsul people list
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with error_prefix("Error listing people"):
        document = connect(parsed).operator.people().raw
    people = decode_report(document, PersonList).people
    head = ["Name", "Roles", "Tokens", "Last sign-in", "Provider", "Has dialled as"]
    tables = []
    if holders := [
        row for row in people if row.last_sign_in or (row.expired and row.roles) or not row.ssh
    ]:
        tables.append(table(head, map(_cells, holders)))
    if with_keys := [row.ssh for row in people if row.ssh]:
        head = ["Name", "Identity", "Until", "Must sign in at", "SSH keys"]
        tables.append(table(head, map(_ssh_cells, with_keys)))
    out_result(parsed, document, "\n".join(map("".join, tables)) or "Nobody is listed.")


def _ssh_cells(access: SshAccess) -> list[str]:
    return [
        access.name,
        access.identity,
        "expired" if access.has_expired(time.time()) else ssh_people.local_time(access.expires_s),
        access.auth_method,
        " ".join(map(fingerprint, access.keys)),
    ]


def _cells(person: PersonSummary) -> list[str]:
    return [
        person.name,
        ",".join(person.roles),
        "expired" if person.expired else str(person.active),
        person.last_sign_in,
        ",".join(person.auth_methods),
        ",".join(person.identities),
    ]


@command(
    bool_flag("dry-run", "Print what would happen, and change nothing."),
    bool_flag("keep-connections", "Close no open connections but the person's SSH sessions."),
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] NAME",
)
def remove(parsed: Parsed) -> int:
    """Ends a person's tokens and SSH keys, and makes proxies refuse their certificates. It closes the open
    connections of every identity for which the person has had a certificate, also those of
    colleagues. If a full member is away, it closes those of all identities. It needs
    acl = "write", and the primary must be reachable.

    If no site has known the name, the removal is still recorded, but the exit status is 1.

    $ proconsul people remove ada
    """
    arrival.refuse_with_dry_run(parsed)
    name = _name(parsed)
    client = connect(parsed)
    keeps = parsed["keep-connections"]
    send = partial(client.operator.remove_person, name=name, keep_connections=keeps)
    with error_prefix(f"Error removing {name}", ApiError):
        document = send(dry_run=True).raw
        if not wants_json(parsed):
            out(_describe_connections(decode_report(document, PersonRemovalReport).person, keeps))
        if not parsed["dry-run"]:
            document = send().raw
    report = decode_report(document, PersonRemovalReport)
    is_known = report.known or report.person.last_sign_in
    aliases = sharing_key(client, report.person.ssh) if report.person.ssh else []
    text = "\n".join(map(printable, _outcome(report, aliases, is_done=not parsed["dry-run"])))
    status = arrival.conclude(
        parsed, client, None if parsed["dry-run"] else arrival.REMOVED_PEOPLE, document, text
    )
    if not is_known:
        raise CommandError(printable(_unknown_name(report)))
    return status


def _describe_connections(person: PersonSummary, keeps: bool) -> str:
    if keeps:
        own = f"also those of {person.name}" + (", except for SSH sessions" if person.ssh else "")
        return (
            f"OPEN CONNECTIONS STAY, {own}. To close them, repeat this without -keep-connections."
        )
    known = f" The primary knows of: {', '.join(person.identities)}." if person.identities else ""
    return (
        f"This closes the OPEN CONNECTIONS of every identity for which {person.name} has had a certificate,\n"
        "also those of colleagues and those that a wildcard allows. If a branch has signed one, or does not\n"
        f"confirm the removal in {CONFIRMATION_S} s, all connections from there to other sites are closed.\n"
        "If a full member does not confirm it, ALL CONNECTIONS OF THE MESH are closed, because it may have\n"
        "signed for any identity. The others can connect again immediately.\n"
        f"-keep-connections avoids that.{printable(known)}"
    )


def _outcome(report: PersonRemovalReport, aliases: list[str], *, is_done: bool) -> Iterator[str]:
    """`aliases` are the other people who have one of her keys."""
    person = report.person
    verb = "Removed" if is_done else "This would remove"
    if person.ssh:
        keys = len(person.ssh.keys)
        yield f"{verb} {person.name}, with all SSH keys ({keys}), certificates and tokens ({person.active})."
    elif person.last_sign_in or person.identities or person.expired:
        yield f"{verb} {person.name}, with all certificates and tokens ({person.active})."
    else:
        yield f"{verb} only the name {person.name}."
        yield "The primary knows no token and no certificate under that name."
        if report.similar:
            yield f"These people KEEP THEIR ACCESS: {', '.join(report.similar)}."
    if aliases:
        yield f"THE KEY STILL ENTERS as {', '.join(aliases)}, until you remove it there."
    if report.providers:
        subject = (
            person.name if person.auth_methods else f"With an account at a provider, {person.name}"
        )
        yield (
            f"{subject} CAN SIGN IN AGAIN with the auth method {', '.join(report.providers)}, as long as its"
            " provider accepts the account. Disable it there, and repeat this after any further sign-in."
        )
    if report.outdated:
        yield (
            f"Servers in {', '.join(report.outdated)} have to be upgraded. Until then, the certificates"
            " may work there until they expire, and their connections may stay open."
        )
    if not is_done:
        yield "Nothing was changed."


def _unknown_name(report: PersonRemovalReport) -> str:
    message = f"Error: No site has reported a person named {report.person.name}."
    if report.unanswered:
        message += f" No answer came from {some_names(report.unanswered, arrival.NAMES_MAX)}."
    if report.similar:
        return f"{message} Did you mean {' or '.join(report.similar)}?"
    return f"{message} `proconsul people list` has the whole names."


def _name(parsed: Parsed) -> str:
    name = folded(only_argument(parsed, "person"))
    if not NAME.fullmatch(name):
        raise UsageError(f"A name has {NAME_RULE}, such as ada@example.com")
    return name


def _dialling_roles(parsed: Parsed) -> list[ReadyRole]:
    identities = list(dict.fromkeys(parsed["identity"]))
    for name in identities:
        if not IDENTITY_NAME.fullmatch(name) or len(name) > IDENTITY_CHARS_MAX:
            raise UsageError(f"-identity needs {IDENTITY_RULE}")
    return list(map(dialling_role, identities))


def _chosen_roles(parsed: Parsed) -> list[str]:
    """Returns the roles that the flags name. Without any, the servers choose."""
    if parsed.given.get("role") == "":  # An unset shell variable must not renew an administrator.
        raise UsageError("-role is empty: give read, dial or admin")
    word = parsed["role"].removeprefix(ROLE_PREFIX)
    if dialling := _dialling_roles(parsed):
        if word not in ("", "dial"):
            raise UsageError("-identity applies only to the role dial")
        return [role.name for role in dialling]
    if not parsed["role"]:
        return []
    if chosen := [role.name for role in READY_ROLES if role.name == ROLE_PREFIX + word]:
        return chosen
    raise UsageError("-role must be read, dial or admin")
