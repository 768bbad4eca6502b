"""The entry point: finds the command, imports only its module, and returns the exit status.

The statuses are Consul's: 0 for success or help, 1 for a failure, 127 for an unknown command. The
program's name (`proconsul`, or `consul` through a link) changes only the first line of `version`.
"""

import atexit
import errno
import gc
import io
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module

from proconsul.cli.command import Command, err, out
from proconsul.cli.groups import GROUPS
from proconsul.cli.short_commands import is_short, run_short
from proconsul.cli.tasks import TASKS, task_of
from proconsul.cli.unsupported import run_unsupported
from proconsul.config.goflags import FlagError
from proconsul.util.command_errors import CommandError, UsageError

COMMANDS: dict[str, tuple[str, str]] = {
    "acl auth-method create": (".acl.auth_method:create", "Create an ACL auth method"),
    "acl auth-method delete": (".acl.auth_method:delete", "Delete an ACL auth method"),
    "acl auth-method list": (".acl.auth_method:list_all", "Lists ACL auth methods"),
    "acl auth-method read": (".acl.auth_method:read", "Read an ACL auth method"),
    "acl auth-method update": (".acl.auth_method:update", "Update an ACL auth method"),
    "acl binding-rule create": (".acl.binding_rule:create", "Create an ACL binding rule"),
    "acl binding-rule delete": (".acl.binding_rule:delete", "Delete an ACL binding rule"),
    "acl binding-rule list": (".acl.binding_rule:list_all", "Lists ACL binding rules"),
    "acl binding-rule read": (".acl.binding_rule:read", "Read an ACL binding rule"),
    "acl binding-rule update": (".acl.binding_rule:update", "Update an ACL binding rule"),
    "acl bootstrap": (".acl.token:bootstrap", "Bootstrap Consul's ACL system"),
    "acl policy create": (".acl.policy:create", "Create an ACL policy"),
    "acl policy delete": (".acl.policy:delete", "Delete an ACL policy"),
    "acl policy list": (".acl.policy:list_all", "Lists ACL policies"),
    "acl policy read": (".acl.policy:read", "Read an ACL policy"),
    "acl policy update": (".acl.policy:update", "Update an ACL policy"),
    "acl recover": (".machine.recover:recover", "Gives root on a server a management token"),
    "acl role create": (".acl.role:create", "Create an ACL role"),
    "acl role delete": (".acl.role:delete", "Delete an ACL role"),
    "acl role list": (".acl.role:list_all", "Lists ACL roles"),
    "acl role read": (".acl.role:read", "Read an ACL role"),
    "acl role update": (".acl.role:update", "Update an ACL role"),
    "acl set-agent-token": (
        ".acl.misc:set_agent_token",
        "Assign tokens for the Consul Agent's usage",
    ),
    "acl templated-policy list": (".acl.templated_policy:list_all", "Lists templated policies"),
    "acl templated-policy preview": (".acl.templated_policy:preview", "Show the resulting rules"),
    "acl templated-policy read": (".acl.templated_policy:read", "Read a templated policy"),
    "acl token clone": (".acl.token:clone", "Clone an ACL token"),
    "acl token create": (".acl.token:create", "Create an ACL token"),
    "acl token delete": (".acl.token:delete", "Delete an ACL token"),
    "acl token list": (".acl.token:list_all", "List ACL tokens"),
    "acl token read": (".acl.token:read", "Read an ACL token"),
    "acl token update": (".acl.token:update", "Update an ACL token"),
    "acl translate-rules": (
        ".acl.misc:translate",
        "Translate the legacy rule syntax into the current syntax",
    ),
    "acl viewer": (".acl.viewer:create", "Creates an expiring, read-only token for a colleague"),
    "agent": (".agent.run:run", "Runs an agent"),
    "catalog datacenters": (".catalog.commands:datacenters", "Lists all known datacenters"),
    "catalog nodes": (".catalog.commands:list_nodes", "Lists all nodes in the given datacenter"),
    "catalog services": (
        ".catalog.commands:list_services",
        "Lists all registered services in a datacenter",
    ),
    "certificates": (".enrolment.certificates:list_all", "Lists what expires in all datacenters"),
    "connect ca get-config": (
        ".mesh.ca:get",
        "Display the current Connect Certificate Authority (CA) configuration",
    ),
    "connect ca rotate": (".mesh.ca:rotate", "Replaces the root of the mesh"),
    "connect ca set-config": (".mesh.ca:set_config", "Modify the current Connect CA configuration"),
    "connect dial": (".mesh.dial:run", "Connects standard input and output to a service"),
    "connect entrance": (".mesh.entrance:run", "Runs the SSH entrance for people"),
    "connect envoy": (".mesh.envoy.command:command", "Runs or configures Envoy"),
    "connect expose": (".mesh.expose:run", "Exposes a service through an ingress gateway"),
    "connect proxy": (".mesh.proxy:command", "Runs the built-in proxy of the service mesh"),
    "connect redirect-traffic": (
        ".mesh.redirect_traffic:run",
        "Redirects traffic through a transparent proxy",
    ),
    "debug": (".agent.debug:run", "Records a debugging archive for operators"),
    "dev": ("proconsul.cli.dev:run", "Runs a world of federated datacenters on this machine"),
    "exec": (".agent.exec:run", "Executes a command on Consul nodes"),
    "federation confine": (".federation.confine:confine", "Makes a datacenter a branch"),
    "federation conflicts": (".federation.promote:conflicts", "Lists what a promotion replaced"),
    "federation follow-primary": (".federation.follow:follow", "Accepts a rebuilt primary"),
    "federation history": (".federation.history:show", "Shows past faults, and who did what"),
    "federation invitations": (".enrolment.invitations:list_all", "Lists the invitations"),
    "federation invite": (".enrolment.invitations:invite", "Invites machines to a datacenter"),
    "federation revoke": (".enrolment.invitations:revoke", "Revokes an invitation"),
    "federation promote": (".federation.promote:promote", "Makes a datacenter the primary"),
    "federation relays": (".federation.relays:relays", "Shows or sets the relays"),
    "federation remove": (".federation.remove:remove", "Removes a datacenter"),
    "federation site": (".federation.site:site", "Shows or sets how sites are connected"),
    "federation status": (
        ".federation.status:show",
        "Shows all datacenters, and what to do about problems",
    ),
    "federation test-alerts": (".federation.alerts:try_receivers", "Sends a test alert"),
    "federation what-if": (".federation.what_if:predict", "Predicts the effects of a loss"),
    "event": (".agent.event:run", "Fire a new event"),
    "force-leave": (
        ".agent.membership:force_leave",
        'Forces a member of the cluster to enter the "left" state',
    ),
    "info": (".agent.info:run", "Provides debugging information for operators."),
    "join": (".agent.membership:join", "Tell an agent to join a cluster"),
    "keygen": (".operator.keyring:generate", "Generates a new encryption key"),
    "keyring": (".operator.keyring:run", "Manages gossip layer encryption keys"),
    "config apply": (".mesh.config_directory:apply", "Applies a directory of config entries"),
    "config diff": (".mesh.config_directory:diff", "Compares a directory with the config entries"),
    "config export": (".mesh.config_directory:export", "Writes all config entries to a directory"),
    "config delete": (".mesh.config_entries:delete", "Deletes a config entry"),
    "config list": (".mesh.config_entries:list_all", "Lists the config entries of a kind"),
    "config read": (".mesh.config_entries:read", "Shows a config entry"),
    "config write": (".mesh.config_entries:write", "Creates or updates a config entry"),
    "intention check": (".mesh.access_check:check", "Says whether a connection is allowed"),
    "intention create": (".mesh.intention:create", "Creates intentions for connections"),
    "intention delete": (".mesh.intention:delete", "Deletes an intention"),
    "intention disconnect": (".mesh.intention:disconnect", "Closes open connections"),
    "intention get": (".mesh.intention:get", "Shows an intention"),
    "intention list": (".mesh.intention:list_all", "Lists all intentions"),
    "intention match": (".mesh.intention:match", "Lists the intentions of a service"),
    "kv delete": (".kv.commands:delete", "Removes data from the KV store"),
    "kv export": (".kv.transfer:export", "Exports a tree from the KV store as JSON"),
    "kv get": (".kv.commands:get", "Retrieves or lists data from the KV store"),
    "kv import": (".kv.transfer:import_keys", "Imports a tree stored as JSON to the KV store"),
    "kv put": (".kv.commands:put", "Sets or updates data in the KV store"),
    "leave": (".agent.membership:leave", "Gracefully leaves the cluster and shuts down"),
    "lock": (".kv.lock:run", "Execute a command holding a lock"),
    "login": (".acl.login:login", "Gets an ACL token from an auth method"),
    "logout": (".acl.login:logout", "Deletes the token of a login"),
    "machines devices": (".enrolment.devices:show", "Shows a site's declared devices"),
    "machines grant": (".enrolment.machines:grant", "Lets a machine run services"),
    "machines list": (".enrolment.machines:list_all", "Lists the enrolled machines"),
    "machines revoke": (".enrolment.machines:revoke", "Revokes the access of a machine"),
    "machines withdraw": (".enrolment.machines:withdraw", "Takes service names from a machine"),
    "maint": (".agent.maint:run", "Controls node or service maintenance mode"),
    "members": (".agent.members:run", "Lists the members of a cluster"),
    "mesh scrape-config": (
        ".mesh.scrape_config:show",
        "Prints a Prometheus job for proxies or findings",
    ),
    "mesh top": (".mesh.top:show", "Shows the rates, errors and latency of calls"),
    "mesh why": (".mesh.why:explain", "Explains how a call travels, or why it fails"),
    "migrate check": (".operator.migrate:check", "Says whether Consul can be replaced safely"),
    "monitor": (".agent.monitor:run", "Stream logs from a Consul agent"),
    "operator autopilot get-config": (
        ".operator.commands:get_config",
        "Display the current Autopilot configuration",
    ),
    "operator autopilot set-config": (
        ".operator.commands:set_config",
        "Modify the current Autopilot configuration",
    ),
    "operator autopilot state": (
        ".operator.reports:show_state",
        "Display the health of the servers",
    ),
    "operator raft list-peers": (
        ".operator.commands:list_peers",
        "Display the current Raft peer configuration",
    ),
    "operator raft move": (
        ".operator.move:run",
        "Hands a server's vote to a copy of its data",
    ),
    "operator raft recover": (
        ".machine.recover_quorum:run",
        "Gives up on lost servers, and continues from this one",
    ),
    "operator raft remove-peer": (
        ".operator.commands:remove_peer",
        "Remove a Consul server from the Raft configuration",
    ),
    "operator raft skip-entry": (
        ".operator.skip_entry:run",
        "Shows or skips a log entry on which the servers halt",
    ),
    "operator raft transfer-leader": (
        ".operator.commands:transfer_leader",
        "Transfer raft leadership to another server",
    ),
    "operator usage instances": (".operator.reports:instances", "Counts services and instances"),
    "peering delete": (".peering.commands:delete", "Deletes a peering"),
    "peering establish": (".peering.commands:establish", "Connects to a peer with its token"),
    "peering exported-services": (".peering.commands:exported_services", "Lists what a peer gets"),
    "peering generate-token": (".peering.commands:generate_token", "Creates a token for a peer"),
    "peering list": (".peering.commands:list_all", "Lists the peerings"),
    "peering read": (".peering.commands:read", "Shows a peering"),
    "people add": (".acl.people:add", "Gives a person a token, or access by SSH"),
    "people connections": (".acl.connections:show", "Shows who has reached which device by SSH"),
    "people list": (".acl.people:list_all", "Lists the people"),
    "people remove": (".acl.people:remove", "Ends the access of a person"),
    "people restrict": (".acl.identities:restrict", "Keeps * from admitting an identity"),
    "people roles": (".acl.people:create_roles", "Creates the ready roles of people"),
    "reload": (".agent.membership:reload", "Triggers the agent to reload configuration files"),
    "reset": (".machine.reset:run", "Takes this machine out, and keeps its data aside"),
    "rtt": (".catalog.rtt:run", "Estimates network round trip time between nodes"),
    "services add": (".machine.services:add", "Puts an application of this machine into the mesh"),
    "services deregister": (
        ".catalog.services:deregister",
        "Deregister services with the local agent",
    ),
    "services drain": (".machine.drain:drain", "Moves the calls of an instance elsewhere"),
    "services export": (".peering.services:export", "Exports a service to peers"),
    "services unexport": (".peering.services:unexport", "Withdraws a service from peers"),
    "services exported-services": (".peering.services:exported", "Lists the exported services"),
    "services imported-services": (".peering.services:imported", "Lists the services of peers"),
    "services firewall": (".machine.firewall:restore", "Installs the firewall's rules"),
    "services list": (".machine.service_list:run", "Lists what this machine serves"),
    "services move": (".machine.services:move", "Moves an external service into the shared Envoy"),
    "services names": (".machine.services:names", "Lists and restores the host names of upstreams"),
    "services publish": (".mesh.publish:publish", "Makes a service a web site at the edge"),
    "services unpublish": (".mesh.publish:unpublish", "Undoes services publish"),
    "services register": (".catalog.services:register", "Register services with the local agent"),
    "services remove": (".machine.services:remove", "Undoes services add"),
    "services restore": (".machine.restore:run", "Adds the services of a replaced machine again"),
    "services undrain": (".machine.drain:undrain", "Undoes services drain"),
    "setup": (
        ".setup.command:run",
        "Sets this machine up as a server, gateway, edge, SSH entrance or client",
    ),
    "snapshot decode": (
        ".snapshot.contents:decode_records",
        "Prints the records of a snapshot file",
    ),
    "snapshot inspect": (
        ".snapshot.contents:inspect",
        "Displays information about a Consul snapshot file",
    ),
    "snapshot list": (".snapshot.schedule:list_all", "Lists scheduled snapshots"),
    "snapshot restore": (".snapshot.restore:restore", "Restores snapshot of Consul server state"),
    "snapshot save": (".snapshot.save:save", "Saves snapshot of Consul server state"),
    "snapshot status": (".snapshot.schedule:status", "Shows the last good scheduled snapshot"),
    "status": (".machine.status:show", "Shows this machine, and what to do about problems"),
    "tls ca create": (".enrolment.tls:ca_create", "Create a new CA"),
    "tls ca rotate": (".enrolment.agent_ca:rotate", "Replace the managed CA in all datacenters"),
    "tls ca status": (".enrolment.agent_ca:show_status", "Show the managed CA and its rotation"),
    "tls cert create": (".enrolment.tls:cert_create", "Create a new certificate"),
    "troubleshoot ports": (".mesh.troubleshoot:probe_ports", "Tests the TCP ports of a host"),
    "troubleshoot proxy": (".mesh.troubleshoot:proxy", "Checks one upstream of an Envoy"),
    "troubleshoot upstreams": (
        ".mesh.troubleshoot:list_upstreams",
        "Lists the upstreams of an Envoy",
    ),
    "validate": (".agent.run:validate", "Validate config files/directories"),
    "watch": (".agent.watch:run", "Watch for changes in Consul"),
    "version": (".agent.version:run", "Prints the version"),
}
"""For each command, its module and attribute, and a description in one line."""


_HELP = frozenset({"-h", "-help", "--help"})
_GC_ALLOCATIONS = 50_000
_VERSION = frozenset({"-v", "-version", "--version"})


def main(argv: Sequence[str] | None = None) -> int:
    """Runs one command line and returns its exit status."""
    args = list(sys.argv[1:] if argv is None else argv)
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="surrogateescape")  # keys need not be UTF-8
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding == "ascii":
        sys.stdout.reconfigure(
            encoding="utf-8", errors="surrogateescape"
        )  # names need not be ASCII
    if os.getpid() == 1:
        # Linux drops a signal for which a container's first process has no handler.
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    if argv is None and args[:1] != ["agent"]:
        # Imports and responses create many objects and hardly any cycles. At exit, none needs collecting.
        gc.set_threshold(_GC_ALLOCATIONS)
        atexit.register(gc.freeze)
        if is_short(args):
            return run_short(lambda: _exit_status(args))
    return _exit_status(args)


def _exit_status(args: list[str]) -> int:
    try:
        return _dispatch(args)
    except KeyboardInterrupt:
        return 130
    except OSError as error:
        if error.errno not in (errno.EPIPE, errno.ENOSPC):
            raise
        with suppress(OSError):
            if error.errno == errno.ENOSPC:  # A reader such as `head` closes its pipe on purpose.
                err(f"Error writing {error.filename or 'the output'}: {error.strerror}")
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError):  # The interpreter would repeat the write, and exit with 120.
                stream.close()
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
    if any(a in _HELP for a in _before_terminator(args)):
        out(command.help(name))
        return 0
    try:
        return command.execute(args, name)
    except (FlagError, UsageError) as error:
        err(f"{command.usage_lines(name)}\n{error}")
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


def summary(name: str) -> str:
    """Returns the description in one line of a command or a group."""
    return COMMANDS[name][1] if name in COMMANDS else GROUPS[name].partition("\n")[0]


def _overview(group: str) -> str:
    if group:
        _, _, description = GROUPS[group].partition("\n")
        head = f"Usage: proconsul {group} <subcommand> [options] [args]\n\n{description}"
        sections = _subcommands(group)
    else:
        head = "Usage: proconsul [--version] [--help] <command> [<args>]"
        sections = {title: list(names) for title, names in TASKS.items()}
    width = max(len(name) for names in sections.values() for name in names)
    lines = [head]
    for title, names in sections.items():
        lines.append(f"\n{title}:")
        lines += (
            f"    {name.ljust(width)[len(group) :].lstrip()}    {summary(name)}" for name in names
        )
    return "\n".join([*lines, ""])


def _subcommands(group: str) -> dict[str, list[str]]:
    """Returns the full names of the group's commands and groups, by task if there are several tasks."""
    names = sorted(name for name in (*GROUPS, *COMMANDS) if name.rpartition(" ")[0] == group)
    by_task = {title: [name for name in names if task_of(name) == title] for title in TASKS}
    sections = {title: members for title, members in by_task.items() if members}
    return sections if len(sections) > 1 else {"Subcommands": names}


if __name__ == "__main__":
    sys.exit(main())
