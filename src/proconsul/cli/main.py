"""The entry point: finds the command, imports only its module, and returns the exit status.

The statuses are Consul's: 0 for success or help, 1 for a failure, 127 for an unknown command. The
program's name (`proconsul`, or `consul` through a link) makes no difference.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib import import_module

from proconsul.cli.command import Command, err, out
from proconsul.cli.errors import CommandError, UsageError
from proconsul.cli.unsupported import run_unsupported

COMMANDS: dict[str, tuple[str, str]] = {
    "acl auth-method create": (".acl.auth_method:CREATE", "Create an ACL auth method"),
    "acl auth-method delete": (".acl.auth_method:DELETE", "Delete an ACL auth method"),
    "acl auth-method list": (".acl.auth_method:LIST", "Lists ACL auth methods"),
    "acl auth-method read": (".acl.auth_method:READ", "Read an ACL auth method"),
    "acl auth-method update": (".acl.auth_method:UPDATE", "Update an ACL auth method"),
    "acl binding-rule create": (".acl.binding_rule:CREATE", "Create an ACL binding rule"),
    "acl binding-rule delete": (".acl.binding_rule:DELETE", "Delete an ACL binding rule"),
    "acl binding-rule list": (".acl.binding_rule:LIST", "Lists ACL binding rules"),
    "acl binding-rule read": (".acl.binding_rule:READ", "Read an ACL binding rule"),
    "acl binding-rule update": (".acl.binding_rule:UPDATE", "Update an ACL binding rule"),
    "acl bootstrap": (".acl.token:BOOTSTRAP", "Bootstrap Consul's ACL system"),
    "acl policy create": (".acl.policy:CREATE", "Create an ACL policy"),
    "acl policy delete": (".acl.policy:DELETE", "Delete an ACL policy"),
    "acl policy list": (".acl.policy:LIST", "Lists ACL policies"),
    "acl policy read": (".acl.policy:READ", "Read an ACL policy"),
    "acl policy update": (".acl.policy:UPDATE", "Update an ACL policy"),
    "acl role create": (".acl.role:CREATE", "Create an ACL role"),
    "acl role delete": (".acl.role:DELETE", "Delete an ACL role"),
    "acl role list": (".acl.role:LIST", "Lists ACL roles"),
    "acl role read": (".acl.role:READ", "Read an ACL role"),
    "acl role update": (".acl.role:UPDATE", "Update an ACL role"),
    "acl set-agent-token": (
        ".acl.misc:SET_AGENT_TOKEN",
        "Assign tokens for the Consul Agent's usage",
    ),
    "acl templated-policy list": (".acl.templated_policy:LIST", "Lists templated policies"),
    "acl templated-policy preview": (".acl.templated_policy:PREVIEW", "Show the resulting rules"),
    "acl templated-policy read": (".acl.templated_policy:READ", "Read a templated policy"),
    "acl token clone": (".acl.token:CLONE", "Clone an ACL token"),
    "acl token create": (".acl.token:CREATE", "Create an ACL token"),
    "acl token delete": (".acl.token:DELETE", "Delete an ACL token"),
    "acl token list": (".acl.token:LIST", "List ACL tokens"),
    "acl token read": (".acl.token:READ", "Read an ACL token"),
    "acl token update": (".acl.token:UPDATE", "Update an ACL token"),
    "acl translate-rules": (
        ".acl.misc:TRANSLATE",
        "Translate the legacy rule syntax into the current syntax",
    ),
    "agent": (".agent.run:COMMAND", "Runs an agent"),
    "catalog datacenters": (".catalog.commands:DATACENTERS", "Lists all known datacenters"),
    "catalog nodes": (".catalog.commands:NODES", "Lists all nodes in the given datacenter"),
    "catalog services": (
        ".catalog.commands:SERVICES",
        "Lists all registered services in a datacenter",
    ),
    "certificates": (".enrolment.certificates:COMMAND", "Lists what expires in all datacenters"),
    "connect ca get-config": (
        ".mesh.ca:GET",
        "Display the current Connect Certificate Authority (CA) configuration",
    ),
    "connect ca set-config": (".mesh.ca:SET", "Modify the current Connect CA configuration"),
    "connect envoy": (".mesh.envoy.command:command", "Runs or configures Envoy"),
    "connect expose": (".mesh.expose:COMMAND", "Exposes a service through an ingress gateway"),
    "connect proxy": (".mesh.proxy:command", "Runs the built-in proxy of the service mesh"),
    "connect redirect-traffic": (
        ".mesh.redirect_traffic:COMMAND",
        "Redirects traffic through a transparent proxy",
    ),
    "debug": (".agent.debug:DEBUG", "Records a debugging archive for operators"),
    "dev": (
        "proconsul.testing.dev:COMMAND",
        "Runs a world of federated datacenters on this machine",
    ),
    "exec": (".agent.exec:EXEC", "Executes a command on Consul nodes"),
    "federation conflicts": (".federation.promote:CONFLICTS", "Lists what a promotion replaced"),
    "federation follow-primary": (".federation.follow:COMMAND", "Accepts a rebuilt primary"),
    "federation invitations": (".enrolment.invitations:LIST", "Lists the invitations"),
    "federation invite": (".enrolment.invitations:INVITE", "Invites machines to a datacenter"),
    "federation revoke": (".enrolment.invitations:REVOKE", "Revokes an invitation"),
    "federation matrix": (".federation.matrix:MATRIX", "Shows which datacenter reaches which"),
    "federation promote": (".federation.promote:PROMOTE", "Makes a datacenter the primary"),
    "federation remove": (".federation.remove:COMMAND", "Removes a datacenter"),
    "federation test": (".federation.matrix:TEST", "Tests one path hop by hop"),
    "federation status": (
        ".federation.status:COMMAND",
        "Shows the way to each datacenter, or where it fails",
    ),
    "federation what-if": (".federation.what_if:COMMAND", "Predicts the effects of a loss"),
    "event": (".agent.event:EVENT", "Fire a new event"),
    "force-leave": (
        ".agent.membership:FORCE_LEAVE",
        'Forces a member of the cluster to enter the "left" state',
    ),
    "info": (".agent.info:COMMAND", "Provides debugging information for operators."),
    "join": (".agent.membership:JOIN", "Tell an agent to join a cluster"),
    "keygen": (".operator.keyring:KEYGEN", "Generates a new encryption key"),
    "keyring": (".operator.keyring:KEYRING", "Manages gossip layer encryption keys"),
    "config delete": (".mesh.config_entries:DELETE", "Deletes a config entry"),
    "config list": (".mesh.config_entries:LIST", "Lists the config entries of a kind"),
    "config read": (".mesh.config_entries:READ", "Shows a config entry"),
    "config write": (".mesh.config_entries:WRITE", "Creates or updates a config entry"),
    "intention check": (".mesh.intention:CHECK", "Says whether a connection is allowed"),
    "intention create": (".mesh.intention:CREATE", "Creates intentions for connections"),
    "intention delete": (".mesh.intention:DELETE", "Deletes an intention"),
    "intention get": (".mesh.intention:GET", "Shows an intention"),
    "intention list": (".mesh.intention:LIST", "Lists all intentions"),
    "intention match": (".mesh.intention:MATCH", "Lists the intentions of a service"),
    "kv delete": (".kv.commands:DELETE", "Removes data from the KV store"),
    "kv export": (".kv.transfer:EXPORT", "Exports a tree from the KV store as JSON"),
    "kv get": (".kv.commands:GET", "Retrieves or lists data from the KV store"),
    "kv import": (".kv.transfer:IMPORT", "Imports a tree stored as JSON to the KV store"),
    "kv put": (".kv.commands:PUT", "Sets or updates data in the KV store"),
    "leave": (".agent.membership:LEAVE", "Gracefully leaves the cluster and shuts down"),
    "lock": (".kv.lock:LOCK", "Execute a command holding a lock"),
    "login": (".acl.login:LOGIN", "Gets an ACL token from an auth method"),
    "logout": (".acl.login:LOGOUT", "Deletes the token of a login"),
    "maint": (".agent.maint:MAINT", "Controls node or service maintenance mode"),
    "members": (".agent.members:COMMAND", "Lists the members of a cluster"),
    "mesh why": (".mesh.why:COMMAND", "Explains how a call travels, or why it fails"),
    "migrate check": (".migrate.command:CHECK", "Says whether Consul can be replaced safely"),
    "monitor": (".agent.monitor:MONITOR", "Stream logs from a Consul agent"),
    "operator autopilot get-config": (
        ".operator.commands:GET_CONFIG",
        "Display the current Autopilot configuration",
    ),
    "operator autopilot set-config": (
        ".operator.commands:SET_CONFIG",
        "Modify the current Autopilot configuration",
    ),
    "operator autopilot state": (".operator.reports:STATE", "Display the health of the servers"),
    "operator raft list-peers": (
        ".operator.commands:LIST_PEERS",
        "Display the current Raft peer configuration",
    ),
    "operator raft remove-peer": (
        ".operator.commands:REMOVE_PEER",
        "Remove a Consul server from the Raft configuration",
    ),
    "operator raft skip-entry": (
        ".operator.skip_entry:COMMAND",
        "Shows or skips a log entry on which the servers halt",
    ),
    "operator raft transfer-leader": (
        ".operator.commands:TRANSFER_LEADER",
        "Transfer raft leadership to another server",
    ),
    "operator usage instances": (".operator.reports:INSTANCES", "Counts services and instances"),
    "reload": (".agent.membership:RELOAD", "Triggers the agent to reload configuration files"),
    "rtt": (".catalog.rtt:RTT", "Estimates network round trip time between nodes"),
    "services deregister": (
        ".catalog.services:DEREGISTER",
        "Deregister services with the local agent",
    ),
    "services register": (".catalog.services:REGISTER", "Register services with the local agent"),
    "setup": (".setup.command:COMMAND", "Sets this machine up as a server, gateway or client"),
    "snapshot decode": (".snapshot.contents:DECODE", "Prints the records of a snapshot file"),
    "snapshot inspect": (
        ".snapshot.contents:INSPECT",
        "Displays information about a Consul snapshot file",
    ),
    "snapshot list": (".snapshot.schedule:LIST", "Lists scheduled snapshots"),
    "snapshot restore": (".snapshot.commands:RESTORE", "Restores snapshot of Consul server state"),
    "snapshot save": (".snapshot.commands:SAVE", "Saves snapshot of Consul server state"),
    "snapshot status": (".snapshot.schedule:STATUS", "Shows the last good scheduled snapshot"),
    "tls ca create": (".enrolment.tls:CA_CREATE", "Create a new CA"),
    "tls ca rotate": (".enrolment.agent_ca:ROTATE", "Replace the managed CA in all datacenters"),
    "tls ca status": (".enrolment.agent_ca:STATUS", "Show the managed CA and its rotation"),
    "tls cert create": (".enrolment.tls:CERT_CREATE", "Create a new certificate"),
    "tls cert revoke": (".enrolment.agent_ca:REVOKE", "Stop renewing the certificate of an agent"),
    "troubleshoot ports": (".mesh.troubleshoot:PORTS", "Tests the TCP ports of a host"),
    "troubleshoot proxy": (".mesh.troubleshoot:PROXY", "Checks one upstream of an Envoy"),
    "troubleshoot upstreams": (".mesh.troubleshoot:UPSTREAMS", "Lists the upstreams of an Envoy"),
    "validate": (".agent.run:VALIDATE", "Validate config files/directories"),
    "watch": (".agent.watch:WATCH", "Watch for changes in Consul"),
    "version": (".agent.version:COMMAND", "Prints the version"),
}
"""For each command, its module and attribute, and a description in one line."""

GROUPS: dict[str, str] = {
    "acl": "Interact with Consul's ACLs",
    "acl auth-method": "Manage ACL auth methods",
    "acl binding-rule": "Manage ACL binding rules",
    "acl policy": "Manage Consul's ACL policies",
    "acl role": "Manage Consul's ACL roles",
    "acl templated-policy": "Look at the built-in templates for policies",
    "acl token": "Manage Consul's ACL tokens",
    "catalog": "Interact with the catalog",
    "config": "Interact with centralized configuration",
    "intention": "Interact with the intentions of the service mesh",
    "connect": "Interact with the service mesh",
    "connect ca": "Interact with the certificate authority of the service mesh",
    "federation": "Look at the federation of datacenters",
    "kv": "Interact with the key-value store",
    "mesh": "Look at calls between services",
    "migrate": "Prepares the replacement of Consul",
    "operator": "Provides cluster-level tools for Consul operators",
    "operator autopilot": "Provides tools for modifying Autopilot configuration",
    "operator raft": "Provides cluster-level tools for Consul operators",
    "operator usage": "Counts what is in the catalog",
    "services": "Interact with services",
    "snapshot": "Saves, restores and inspects snapshots of Consul server state",
    "tls": "Builtin helpers for creating CAs and certificates",
    "tls ca": "Helpers for CAs",
    "tls cert": "Helpers for certificates",
    "troubleshoot": "Look at one Envoy or one host",
}
"""Words that are the beginning of commands, and their descriptions."""

_HELP = frozenset({"-h", "-help", "--help"})
_VERSION = frozenset({"-v", "-version", "--version"})


def main(argv: Sequence[str] | None = None) -> int:
    """Runs one command line and returns its exit status."""
    args = list(sys.argv[1:] if argv is None else argv)
    try:
        return _dispatch(args)
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader has closed the pipe (as in `| head`), so no further output is possible.
        sys.stderr.close()
        return 1


def _dispatch(args: list[str]) -> int:
    if line := os.environ.get("COMP_LINE"):  # The protocol of bash's `complete -C`, as in Consul.
        cursor = os.environ.get("COMP_POINT", "")
        for word in _completions(line[: int(cursor)] if cursor.isdecimal() else line):
            out(word)
        return 0
    if args and args[0] in _VERSION:
        return _run("version", [])
    if not args or args[0] in _HELP:
        (out if args else err)(_overview(""))
        return 0 if args else 127
    if (status := run_unsupported(args)) is not None:
        return status
    for words in (3, 2, 1):
        name = " ".join(args[:words])
        if len(args) >= words and name in COMMANDS:
            return _run(name, args[words:])
        if len(args) >= words and name in GROUPS:
            asked = any(a in _HELP for a in args[words:])
            (out if asked else err)(_overview(name))
            if not asked and len(args) > words:
                err(f"Unknown subcommand of {name}: {args[words]}")
            return 0 if asked else 1
    err(f"{_overview('')}\nUnknown command: {args[0]}")
    return 127


def load_command(name: str) -> Command:
    """Imports the command that has this key in `COMMANDS`."""
    module_name, _, attribute = COMMANDS[name][0].partition(":")
    target = getattr(import_module(module_name, "proconsul.cli"), attribute)
    command: Command = target if isinstance(target, Command) else target()
    return command


def _run(name: str, args: list[str]) -> int:
    command = load_command(name)
    from proconsul.config.goflags import FlagError, parse

    if any(a in _HELP for a in _before_terminator(args)):
        out(command.help())
        return 0
    try:
        parsed = parse(command.flags, args)
    except FlagError as error:
        err(command.with_usage(error))
        return command.failed
    try:
        return command.run(parsed)
    except UsageError as error:
        err(command.with_usage(error))
    except CommandError as error:
        err(str(error))
    return command.failed


def _completions(line: str) -> list[str]:
    """Returns the subcommands or flags that begin like the last word of an unfinished command line."""
    before, _, prefix = line.rpartition(" ")
    typed = before.split()[1:]
    candidates: set[str] = set()
    for name in COMMANDS:
        words = name.split()
        if len(typed) < len(words) and words[: len(typed)] == typed:
            candidates.add(words[len(typed)])
        elif prefix.startswith("-") and typed[: len(words)] == words:
            candidates.update(f"-{flag.name}" for flag in load_command(name).flags)
    return sorted(word for word in candidates if word.startswith(prefix))


def _before_terminator(args: list[str]) -> list[str]:
    return args[: args.index("--")] if "--" in args else args


def _overview(group: str) -> str:
    prefix = group + " " if group else ""
    depth = len(prefix.split())
    entries = {**GROUPS, **{name: text for name, (_, text) in COMMANDS.items()}}
    rows = {
        name.split()[depth]: text
        for name, text in sorted(entries.items())
        if name.startswith(prefix) and len(name.split()) == depth + 1
    }
    width = max(map(len, rows))
    lines = [f"    {name.ljust(width)}    {text}" for name, text in rows.items()]
    if group:
        from proconsul.cli.group_help import GROUP_HELP

        usage = f"Usage: proconsul {group} <subcommand> [options] [args]"
        head = f"{usage}\n{GROUP_HELP[group]}\n\nSubcommands:"
    else:
        head = "Usage: proconsul [--version] [--help] <command> [<args>]\n\nAvailable commands are:"
    return "\n".join([head, *lines, ""])


if __name__ == "__main__":
    sys.exit(main())
