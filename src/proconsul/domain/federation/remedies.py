"""Remedies as data: which action to take on which machines. The text for operators is made from them.

A remedy is a sequence of steps. Steps with a `condition` are alternatives that the evidence leaves open.
Servers and commands may differ in version, so the fields are plain strings on the wire.

In the text of a step, backticks mark commands, and the console offers those for copying. Only our own
templates may contain them. So a detector never formats a name into a note, but passes it as a value:

    investigate("restart {service}, or run `proconsul services remove {service}`", service=name)

`fill_note` quotes the value for its place. It finds the code spans before it fills them, and a quoted name
has no backtick, so every later reader of the text finds the same spans.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from enum import StrEnum
from itertools import groupby
from typing import NamedTuple

from msgspec.structs import force_setattr

from proconsul.domain.base import ReportRecord
from proconsul.domain.operator import quorum_recovery
from proconsul.util.quoting import escape_marks, quoted_name, shell_word

WAN_ADDRESS = "<WAN address>:<port>"
LAN_ADDRESS = "<LAN address>:<port>"
SECRET = "<SecretID>"
SECRET_FILE = "<file with the SecretID>"
OUR_NAME = "<its name for us>"
PEERING_TOKEN = "<token>"
_PLACEHOLDERS = WAN_ADDRESS, LAN_ADDRESS, SECRET, SECRET_FILE, OUR_NAME, PEERING_TOKEN
"""The arguments that only the operator knows. `SECRET` and the token are printed by the preceding step."""

# The conditions of a second attempt, and of giving up a machine or a datacenter.
NO_PORT = "no port can be forwarded to it"
NO_HELP = "that does not help"
GONE = "it is gone for good"

GIVEN_UP = "that is impossible, and you accept the loss of the latest writes"
UNHEARD = "this datacenter has not reached the others since it was set up from a snapshot"
SERVERS_MOVED = "it runs, but knows only former addresses of its servers"
OLD_SNAPSHOT = "that datacenter was set up from a snapshot from before the last rotation of the CA"
OLD_DISKS = "its servers have disks from before the last rotation of the CA, and do not catch up"
STILL_STRANDED = "it has such disks, and that rotation does not help"

AT_CENTRE = "at the centre, "

_SINGLE_COMMAND = re.compile(
    r"(proconsul|systemctl|journalctl|timedatectl|kubectl|helm) "
    r"([\w @%+=:,./-]|<[\w ]+>|'[^'\x00-\x1f]*'|\"'\"|\$'([\w ,./:=-]|\\x)*')+",
    re.ASCII,
)
"""Names come from registrations, so a line that could start a second program is not a command."""
_FIELD = re.compile(r"\{([a-z_]+)\}")


class Clause(NamedTuple):
    """A value that is our own text, and is not quoted. Any name in it must be quoted already."""

    text: str


type Values = Mapping[str, str | Clause]
"""What fills the fields of a template, such as `{node}`. A string is an untrusted name."""


class Action(StrEnum):
    """What a step does. The values are part of the JSON output."""

    RUN = "run"
    DIAGNOSE = "diagnose"
    """Runs `federation status` there."""
    RESTART_AGENT = "restart-agent"
    RESTART_GATEWAY = "restart-gateway"
    SET_GATEWAY_FLAG = "set-gateway-flag"
    """Runs `argv` as root, which corrects the gateway's unit."""
    SET_GATEWAY_TOKEN = "set-gateway-token"
    """Copies the agent's regained secret from `machine-tokens.json` to the gateway's token file."""
    SET_PROXY_TOKEN = "set-proxy-token"
    """Registers the services of the proxies in `argv` again with new tokens, and restarts their Envoys."""
    RUN_GATEWAY = "run-gateway"
    """Runs `argv` in place of the gateway."""
    ADD_GATEWAY = "add-gateway"
    SET_PRIMARY_GATEWAYS = "set-primary-gateways"
    """Changes that setting to `argv`, or to what the step before has printed. So does `SET_GOSSIP_KEY`."""
    ENROL = "enrol"
    INSTALL_CERTIFICATE = "install-certificate"
    """Runs `argv` beside the files of the operator's CA, installs the result, and reloads."""
    SET_GOSSIP_KEY = "set-gossip-key"
    SET_CLOCK = "set-clock"
    FREE_DISK = "free-disk"
    ALLOW_TCP = "allow-tcp"
    RESTORE = "restore"
    RESTORE_ANEW = "restore-anew"
    """Erases the servers' data, and restores the datacenter from a later snapshot or with an invitation."""
    ADD_SOURCE = "add-source"
    """Adds the JSON in `argv[1]` to the `Sources` of the `service-intentions` entry `argv[0]`."""
    WAIT = "wait"
    INVESTIGATE = "investigate"


class Machines(StrEnum):
    """The machines of a step that names no nodes. The values are part of the JSON output."""

    A_SERVER = "a server"
    EVERY_SERVER = "every server"
    EVERY_AGENT = "every agent"
    THE_GATEWAY = "the gateway"


_TEXTS: dict[str, str] = {
    Action.RUN: "on {where}, run `{command}`",
    Action.DIAGNOSE: "on {where}, run `proconsul federation status`",
    Action.RESTART_AGENT: "on {where}, run `systemctl restart proconsul`",
    Action.RESTART_GATEWAY: "on {where}, run `systemctl restart proconsul-gateway`",
    Action.SET_GATEWAY_FLAG: "on {where}, run `{command}`",
    Action.SET_GATEWAY_TOKEN: "on {where}, copy the secret `gateway` from machine-tokens.json in the data "
    "directory to /etc/proconsul/tokens/gateway",
    Action.SET_PROXY_TOKEN: "on {where}, give {names} new tokens, or deregister them: repeat `proconsul "
    "services add NAME`, or else register the services again and restart their Envoys",
    Action.RUN_GATEWAY: "on {where}, restart the gateway as `{command}` "
    "(under systemd, by its unit proconsul-gateway)",
    Action.ADD_GATEWAY: "run `{command}`; on a new machine, run `proconsul setup -join -` with that line",
    Action.SET_PRIMARY_GATEWAYS: "on {where}, set `primary_gateways` to {command} and "
    "`primary_datacenter` to the present primary, and run `systemctl restart proconsul`",
    Action.ENROL: "enrol it again, which keeps its data: on a server of the primary, run `{command}`, with "
    "-service for each of its services; on {where}, run `systemctl stop proconsul` (and proconsul-gateway, "
    "if it has one), `proconsul setup -join -` once it counts as failed, and `proconsul services add NAME`",
    Action.INSTALL_CERTIFICATE: "with your own CA files, run `{command}` beside them; on {where}, "
    "install the result as `cert_file` and `key_file`, and run `proconsul reload`",
    Action.SET_GOSSIP_KEY: "on {where}, set `encrypt` to that key, delete `serf/*.keyring` in the data "
    "directory, and run `systemctl restart proconsul`",
    Action.SET_CLOCK: "on {where}, run `timedatectl set-ntp true`",
    Action.FREE_DISK: "on {where}, free space in the file system of the data directory, or enlarge it",
    Action.ALLOW_TCP: "allow TCP from {argv[0]} to {argv[1]}",
    Action.RESTORE: "restore {datacenter} from a snapshot (docs/how-to/runbooks/lost-datacenter.md)",
    Action.RESTORE_ANEW: "erase the data directories of the servers of {datacenter}, and restore it from a "
    "later snapshot, or else with an invitation (docs/how-to/runbooks/lost-datacenter.md)",
    Action.ADD_SOURCE: "on {where}, add `{argv[1]}` to the Sources of the service-intentions entry "
    "{name}, with `proconsul config write`",
    Action.WAIT: "{note}, so ask again in a minute",
    Action.INVESTIGATE: "{note}",
}
_GUIDE = "docs/how-to/kubernetes.md"
_KUBERNETES_TEXTS: dict[str, str] = {
    Action.RESTART_AGENT: "run `kubectl delete pod -n {namespace} {servers}`",
    Action.RESTART_GATEWAY: "run `kubectl rollout restart deployment -n {namespace} -l "
    "component=mesh-gateway`",
    Action.SET_GATEWAY_FLAG: "correct `meshGateway.wanAddress` with {upgrade}",
    Action.SET_GATEWAY_TOKEN: "run {upgrade}, which creates the gateway's role and auth method again",
    Action.ADD_GATEWAY: "set `meshGateway.enabled` in the Helm values, and read `kubectl logs -n {namespace} "
    "-l component=mesh-gateway --all-containers --ignore-errors`",
    Action.SET_PRIMARY_GATEWAYS: "set `global.federation.primaryGateways` to {command} and "
    "`primaryDatacenter` to the present primary with {upgrade}",
    Action.ENROL: f"delete the volume and the pod of {{where}} ({_GUIDE})",
    Action.INSTALL_CERTIFICATE: "run {upgrade}, which issues a new certificate, and `kubectl rollout "
    "restart statefulset -n {namespace} -l component=server`",
    Action.SET_GOSSIP_KEY: "put that key into the Secret of `global.gossipEncryption`, delete "
    "`serf/*.keyring` in each server's volume, and delete their pods",
    Action.SET_CLOCK: "synchronise the clock of the Kubernetes node that runs {where}",
    Action.FREE_DISK: "enlarge the PersistentVolumeClaim of {where}",
    Action.RESTORE: f"install it again and restore a snapshot ({_GUIDE})",
    Action.RESTORE_ANEW: f"install it again and restore a snapshot ({_GUIDE})",
}
"""The steps that differ where the Helm chart has installed the servers or gateways."""


class Step(ReportRecord, frozen=True):
    """One action on `nodes`, or else on the `machines` of `datacenter`. An empty one is the primary.

    `where`, `what` and `commands` are derived whenever a step is made, copied or decoded.
    """

    action: str
    datacenter: str = ""
    nodes: tuple[str, ...] = ()
    argv: tuple[str, ...] = ()
    """The command, or the values that the action needs."""
    machines: str = Machines.A_SERVER
    condition: str = ""
    """Completes "If ...". The step always applies if this is empty."""
    note: str = ""
    namespace: str = ""
    """The Kubernetes namespace if the step concerns pods."""
    peer: str = ""
    """Our name for the peer whose operator takes the step. It takes the place of `datacenter`."""
    where: str = ""
    """The machines, for people. It is empty if the step names no place."""
    what: str = ""
    """The whole step as a clause. Commands and settings stand between backticks."""
    commands: tuple[str, ...] = ()
    """The lines in `what` that an operator can copy to a shell."""

    def __post_init__(self) -> None:
        with suppress(LookupError):  # A step of a later release keeps its sender's description.
            self._describe()

    def _describe(self) -> None:
        """Sets the derived fields. Names come from registrations, so they are quoted."""
        place = self.datacenter and quoted_name(self.datacenter)
        datacenter = f"the peer {quoted_name(self.peer)}" if self.peer else place or "the primary"
        words = (word if word in _PLACEHOLDERS else shell_word(word) for word in self.argv)
        template = _TEXTS[self.action]
        machines = " and ".join(map(quoted_name, self.nodes)) or f"{self.machines} of {datacenter}"
        where = machines if self.nodes or "{where}" in template else place
        if self.namespace and self.action in _KUBERNETES_TEXTS:
            where = f"the cluster of {datacenter}"
            template = "in the cluster of {datacenter}, " + _KUBERNETES_TEXTS[self.action]
        # Without this flag, the servers could lose their image.
        template = template.replace("{upgrade}", "`helm upgrade --reuse-values`")
        pods = " ".join(map(shell_word, self.nodes))
        values = {
            "namespace": shell_word(self.namespace),
            "servers": f"-- {pods}" if pods else "-l component=server",
            "where": machines,
            "datacenter": datacenter,
            "command": " ".join(words),
            "argv": tuple(map(escape_marks, self.argv)),
            "names": " ".join(map(quoted_name, self.argv)) or "those proxies",
            "name": quoted_name(self.argv[0]) if self.argv else "",
            "note": self.note,
        }
        what = template.format_map(values)
        marked = what.split("`")[1::2]
        force_setattr(self, "where", where)
        force_setattr(self, "what", what)
        force_setattr(self, "commands", tuple(filter(_SINGLE_COMMAND.fullmatch, marked)))

    def filled(self, values: Values) -> Step:
        """Returns a declared step with its fields filled. One without a value reads `<name>`."""

        def plain(template: str) -> str:
            return _fill(template, values, str)

        def argument(template: str) -> str:
            if self.action == Action.ALLOW_TCP:  # Its arguments are parts of a sentence.
                return fill_note(template, values)
            return _fill(template, values, as_argument)

        return replace(
            self,
            datacenter=plain(self.datacenter),
            nodes=tuple(map(plain, self.nodes)),
            argv=tuple(map(argument, self.argv)),
            condition=fill_note(self.condition, values),
            note=fill_note(self.note, values),
            peer=plain(self.peer),
        )


def as_argument(name: str) -> str:
    """Returns a name for `argv`, or `<name>` if it would be taken for a flag or for a placeholder of ours.

    No quoting helps against a service named `-http-addr=evil:80`, which would get the operator's token.
    """
    return "<name>" if name.startswith("-") or name in _PLACEHOLDERS else name


def command_word(name: str) -> str:
    """Returns a name as one argument of a command in a message."""
    return shell_word(as_argument(name))


def fill_note(template: str, values: Values) -> str:
    """Returns the template with each value quoted for a sentence, or between backticks for a shell."""
    return "`".join(
        _fill(part, values, command_word if at % 2 else quoted_name)
        for at, part in enumerate(template.split("`"))
    )


def _fill(template: str, values: Values, quote: Callable[[str], str]) -> str:
    def field(match: re.Match[str]) -> str:
        value = values.get(match[1])
        if isinstance(value, Clause):
            return value.text
        return quote(value) if value else f"<{match[1]}>"

    return _FIELD.sub(field, template)


Remedy = tuple[Step, ...]


def remedy_text(remedy: Remedy) -> str:
    """Returns the remedy for operators, with one sentence for each condition, and no final full stop."""
    return ". ".join(
        (f"If {condition}: " if condition else "") + "; ".join(step.what for step in steps)
        for condition, steps in groupby(remedy, lambda step: step.condition)
    )


def provided(condition: str, remedy: Remedy) -> Remedy:
    """Returns the remedy as an alternative. Steps that already have a condition keep it."""
    return tuple(replace(step, condition=step.condition or condition) for step in remedy)


def run(datacenter: str, *arguments: str, machines: Machines = Machines.A_SERVER) -> Remedy:
    """Returns the remedy that runs `proconsul` with these arguments and a management token."""
    return (
        Step(
            action=Action.RUN,
            datacenter=datacenter,
            nodes=(),
            argv=("proconsul", *arguments),
            machines=machines,
        ),
    )


def investigate(note: str, **values: str | Clause) -> Remedy:
    """Returns a remedy that needs an operator's judgement. Any `values` fill the note, which is our text."""
    return (Step(Action.INVESTIGATE, note=fill_note(note, values) if values else note),)


def at_centre(remedy: Remedy) -> Remedy:
    """Returns the remedy for a reader in a branch, who cannot follow it there."""
    return investigate(AT_CENTRE + remedy_text(remedy))


def wait(note: str) -> Remedy:
    """Returns the remedy for a fault that ends by itself. `note` says why."""
    return (Step(Action.WAIT, note=note),)


def restart_agent(datacenter: str, nodes: Sequence[str]) -> Remedy:
    """Returns the remedy for agents that are dead or hang; for all servers if `nodes` is empty."""
    return (Step(Action.RESTART_AGENT, datacenter, tuple(nodes), machines=Machines.EVERY_SERVER),)


def recover_quorum(datacenter: str, nodes: Sequence[str] = ()) -> Remedy:
    """Returns the last resort without a leader. `nodes` has the server with the best log, if it is known."""
    return (
        Step(Action.RUN, datacenter, tuple(nodes), quorum_recovery.COMMAND, condition=GIVEN_UP),
    )


def before_return(datacenter: str, node: str) -> Remedy:
    """Returns the first step for a server that a recovery may have left behind.

    Such servers learn of it only from the new ones. Until then, a majority of them elects its own leader.
    """
    note = fill_note(
        "if {node} has not run since {datacenter} was recovered, first move its raft directory away and"
        " keep it, because its data is from an earlier generation",
        {"node": node, "datacenter": datacenter},
    )
    return (Step(Action.INVESTIGATE, datacenter, (node,), note=note),)


def readmit(datacenter: str, new_primary: str = "") -> Remedy:
    """Returns the remedy for servers under a retired root that reach no server that could certify them.

    Its first alternative keeps their data: the others call a datacenter that the last rotation has skipped
    (docs/design/certificates.md). A primary cannot be skipped, so `new_primary` takes over first.
    """
    promotion = run(new_primary, "federation", "promote", "-force", new_primary)
    rotation = run(new_primary, "tls", "ca", "rotate", "-detach", "-skip", datacenter)
    rebuild = Step(Action.RESTORE_ANEW, datacenter, condition=STILL_STRANDED)
    return (*provided(OLD_DISKS, promotion + rotation if new_primary else rotation), rebuild)


def look_there(datacenter: str) -> Remedy:
    """Returns the remedy for a fault about which only the other datacenter knows more."""
    return (Step(Action.DIAGNOSE, datacenter),)


def look_from_here(datacenter: str) -> Remedy:
    """Returns the remedy for a fault that a reachable datacenter has among its own findings."""
    note = fill_note(
        "run `proconsul federation status {name}` for the remedy", {"name": datacenter}
    )
    return (Step(Action.INVESTIGATE, datacenter, note=note),)


def allow_tcp(datacenter: str, source: str, destination: str) -> Remedy:
    """Returns the remedy that opens the firewall in front of `destination`, which is in `datacenter`.

    `source` and `destination` are parts of a sentence, in which names must be quoted.
    """
    return (Step(Action.ALLOW_TCP, datacenter, argv=(source, destination)),)


def enrol_again(datacenter: str, node: str, roles: Sequence[str] = ()) -> Remedy:
    """Returns the remedy for a machine whose key the managed CA does not accept."""
    flags = [word for role in roles for word in ("-role", role)]
    argv = ("proconsul", "federation", "invite", datacenter, *flags, "-uses", "1")
    return (Step(Action.ENROL, datacenter, (node,), argv),)


def only_node(remedy: Remedy) -> str:
    """Returns the machine that a remedy names, or "" if it names none or several."""
    nodes = {node for step in remedy for node in step.nodes}
    return nodes.pop() if len(nodes) == 1 else ""
