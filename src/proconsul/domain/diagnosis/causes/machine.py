"""This machine.

`status` and `setup` find these in the files, the units and the agent of the machine on which they run.
"""

from proconsul.domain.diagnosis.causes import routes, storage
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    NODE,
    SERVICE,
    Cause,
    Component,
    PlainCause,
    Severity,
)
from proconsul.domain.federation.remedies import (
    NO_HELP,
    Action,
    Remedy,
    Step,
    investigate,
    look_there,
    provided,
    run,
)
from proconsul.domain.operator import incidents


def _run(*argv: str) -> Remedy:
    return (Step(Action.RUN, DATACENTER, (NODE,), argv),)


def _add_service(*options: str) -> Remedy:
    return _run("proconsul", "services", "add", SERVICE, *options, "-id", "{instance}")


_SETUP = _run("proconsul", "setup")
_RESTORE_RULES = _run("proconsul", "services", "firewall")
_READ_LOG = _run("journalctl", "-u", "{unit}")
_RESTART = _run("systemctl", "restart", "{unit}") + provided(NO_HELP, _READ_LOG)

CONFIGURATION_INVALID = Cause(
    "configuration-invalid",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The configuration files are not valid.",
    investigate("correct it, because the agent cannot use it: {error}"),
)
ADDRESS_CHANGED = Cause(
    "address-changed",
    Component.MACHINE,
    Severity.CRITICAL,
    "The machine no longer has the address that its agent uses.",
    _SETUP,
)
WITHOUT_SOCKETS = Cause(
    "envoys-without-sockets",
    Component.PROXY,
    Severity.WARNING,
    "The Envoys use TCP ports, where local users can take them over.",
    _SETUP,
)
PORT_TAKEN = Cause(
    "port-taken",
    Component.MACHINE,
    Severity.CRITICAL,
    "Another user listens at a port of the agent.",
    investigate(
        "stop that program, which `ss -ltnp` shows, and replace tokens that were sent there"
    ),
)
RULE_MISSING = Cause(
    "firewall-rule-missing",
    Component.MACHINE,
    Severity.WARNING,
    "The firewall lacks rules that keep other local users from our ports, or that limit a gateway's callers.",
    _RESTORE_RULES + provided(NO_HELP, investigate("install nftables")),
)
OLD_RULES = Cause(
    "firewall-outdated",
    Component.MACHINE,
    Severity.WARNING,
    "The machine still has the rules of iptables from before its upgrade, which other software can override.",
    investigate("install nftables") + _RESTORE_RULES,
)
RULES_UNWATCHED = Cause(
    "firewall-unwatched",
    Component.MACHINE,
    Severity.WARNING,
    "The unit that restores the firewall's rules after a flush does not run.",
    _run("systemctl", "start", "{unit}") + provided(NO_HELP, _SETUP),
)
USER_REFUSED = Cause(
    "application-user-refused",
    Component.SERVICES,
    Severity.WARNING,
    "An application runs as a login user who may not call its upstreams.",
    provided("that user is the right one", _add_service()),
)
INCIDENT = Cause(
    "data-incident",
    Component.SERVERS,
    Severity.CRITICAL,
    "The server has left a report about damaged or differing data.",
    investigate(f"follow {incidents.RUNBOOK}, and then delete {{path}}"),
)
FENCED = Cause(
    "agent-fenced",
    Component.AGENT,
    Severity.CRITICAL,
    "The agent refuses to run, because this machine is a copy of another one.",
    investigate("follow docs/how-to/runbooks/copied-machine.md"),
)
AGENT_STOPPED = Cause(
    "agent-stopped",
    Component.AGENT,
    Severity.CRITICAL,
    "The agent does not respond.",
    _RESTART,
    follows_from=(ADDRESS_CHANGED,),
)
CERTIFICATE_INVALID = Cause(
    "own-certificate-invalid",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The agent's certificate cannot be read, has expired, or is not yet valid.",
    investigate("check the clock, and follow docs/how-to/runbooks/expired-certificates.md"),
)
ROOT_EXPIRED = Cause(
    "trusted-root-expired",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The machine was away for so long that the only root that it trusts has expired. It keeps its data.",
    provided(
        "its clock is right",
        run("", "federation", "invite", "-role", "{roles}", DATACENTER)
        + _run("proconsul", "setup", "-join", "-"),
    )
    + provided(
        "the primary's root has expired, too",
        investigate("follow docs/how-to/runbooks/expired-certificates.md"),
    ),
)
NO_SERVER = Cause(
    "no-server-responds",
    Component.SERVERS,
    Severity.CRITICAL,
    "The agent reaches none of its servers.",
    investigate(
        "check that the servers run, and that `proconsul machines list` shows this machine as active"
    )
    + provided("all have new addresses", _run("proconsul", "setup", "-via", "ADDRESS")),
    follows_from=(CERTIFICATE_INVALID, ROOT_EXPIRED),
)
NOT_CHECKED = Cause(
    "machine-not-checked",
    Component.AGENT,
    Severity.UNKNOWN,
    "A request to the agent has failed, so a part of the machine was not checked.",
    investigate("{error}") + _READ_LOG,
    follows_from=(
        FENCED,
        AGENT_STOPPED,
        NO_SERVER,
        routes.NO_LEADER,
        storage.SERVER_AWAITED,
        storage.NOT_JOINED,
    ),
)
UNIT_STOPPED = Cause(
    "unit-stopped",
    Component.PROXY,
    Severity.CRITICAL,
    "The unit of a sidecar, of the gateway or of the host's DNS is not active.",
    _RESTART,
)
ENVOY_UNPROTECTED = Cause(
    "envoy-unprotected",
    Component.PROXY,
    Severity.WARNING,
    "An Envoy does not confirm that it uses its Unix sockets.",
    _RESTART,
    follows_from=NOT_CHECKED.follows_from,
)
PROXY_FAILS = Cause(
    "local-proxy-fails",
    Component.PROXY,
    Severity.CRITICAL,
    "A sidecar or the gateway fails its check, or the gateway is not registered.",
    _RESTART,
    follows_from=(routes.BRANCH_ROOT_EXPIRED,),  # Envoy does not listen without a certificate.
)
PROXY_INCOMPLETE = Cause(
    "local-proxy-incomplete",
    Component.PROXY,
    Severity.WARNING,
    "A part of a proxy's configuration, such as an Envoy extension, is left out.",
    investigate("correct the config entry or the registration; the agent's log has all reasons"),
)
ENTRANCE_SILENT = Cause(
    "ssh-entrance-silent",
    Component.MACHINE,
    Severity.CRITICAL,
    "The SSH entrance does not respond at its port.",
    _RESTART,
)
ENTRANCE_REFUSED = Cause(
    "ssh-entrance-refused",
    Component.ACL,
    Severity.CRITICAL,
    "The token of the SSH entrance is not valid, so it admits nobody.",
    _READ_LOG + investigate("if the token was deleted, that log says how to install the new one"),
    follows_from=NOT_CHECKED.follows_from,
)
SSH_ACCOUNTS_OPEN = Cause(
    "ssh-accounts-open",
    Component.MACHINE,
    Severity.CRITICAL,
    "A person's Unix account from before the SSH entrance is not locked, or still has a session.",
    _SETUP,
)
SSH_ACCOUNTS_LOCKED = Cause(
    "ssh-accounts-locked",
    Component.MACHINE,
    Severity.WARNING,
    "People's Unix accounts from before the SSH entrance are locked, and their keys are not taken over.",
    provided("all full members are upgraded", _run("proconsul", "setup", "-role", "ssh")),
)
SERVICE_MISSING = Cause(
    "added-service-missing",
    Component.SERVICES,
    Severity.CRITICAL,
    "An added service is not registered with the agent.",
    _add_service(),
)
SERVICE_TOKEN = Cause(
    "added-service-token",
    Component.ACL,
    Severity.CRITICAL,
    "The token of an added service is not valid, so its sidecar gets no updates.",
    _add_service() + provided("it should not run", investigate("remove the service")),
)
APPLICATION_FAILS = Cause(
    "application-fails",
    Component.SERVICES,
    Severity.CRITICAL,
    "The check of an added service does not pass.",
    investigate("start or repair the application at {address}, or correct -check"),
)
EXTERNAL_FAILS = Cause(
    "external-fails",
    Component.SERVICES,
    Severity.CRITICAL,
    "The check of a declared device, or of a service that was added with -external, does not pass.",
    investigate(
        "make sure that {address} runs and admits this machine, or change its entry, or repeat"
        " `services add` with other values for -external, -check or the -tls options"
    ),
)
SERVICE_NOT_RESTORED = PlainCause(
    "service-not-restored",
    Component.SERVICES,
    Severity.WARNING,
    "A machine lacks a service that was added to its predecessor.",
    _run("proconsul", "services", "restore")
    + provided("a service is no longer needed", _run("proconsul", "services", "remove", "ID")),
    branch_may_report=True,
)
DEVICE_NOT_SERVED = PlainCause(
    "device-not-served",
    Component.SERVICES,
    Severity.WARNING,
    "No machine serves a device that a site's `devices` entry declares.",
    run("", "machines", "devices", DATACENTER),
    branch_may_report=True,
)
CHECK_FAILS = Cause(
    "local-check-fails",
    Component.SERVICES,
    Severity.CRITICAL,
    "A check that was registered by hand does not pass.",
    investigate("repair or deregister it"),
)
APPLICATION_EXPOSED = Cause(
    "application-exposed",
    Component.SERVICES,
    Severity.WARNING,
    "An application also listens outside the mesh, where calls bypass the intentions.",
    investigate("let it listen only at {address}"),
)
UPSTREAM_NAME = Cause(
    "upstream-name-fails",
    Component.SERVICES,
    Severity.WARNING,
    "The host name of an upstream does not lead to the caller's sidecar.",
    _add_service()
    + provided(
        "the sidecar cannot listen",
        investigate(
            "let other programs with that port listen only at 127.0.0.1, and restart {unit}"
        ),
    ),
)
NAME_UNDECIDED = Cause(
    "name-undecided",
    Component.SERVICES,
    Severity.WARNING,
    "An added service is in several datacenters, and this one has not chosen whether calls "
    "fail over.",
    provided("it is one service with failover", _add_service("-shared"))
    + provided("they are separate services", _add_service("-separate")),
)
NO_SNAPSHOT = Cause(
    "no-snapshot-yet",
    Component.SNAPSHOTS,
    Severity.WARNING,
    "Snapshots are scheduled, but none has been saved yet.",
    _run("proconsul", "snapshot", "status"),
)
NOT_JOINED = Cause(
    "not-joined",
    Component.AGENT,
    Severity.CRITICAL,
    "The servers do not list a machine that was just set up as alive.",
    _READ_LOG + investigate("check that the ports 8300 to 8302 are open within the datacenter"),
)
GATEWAY_UNVERIFIED = Cause(
    "gateway-unverified",
    Component.GATEWAY,
    Severity.UNKNOWN,
    "No other datacenter exists that could try the WAN address of a new gateway.",
    provided("another datacenter has joined", _run("proconsul", "status")),
)
GATEWAY_UNPUBLISHED = Cause(
    "gateway-unpublished",
    Component.GATEWAY,
    Severity.UNKNOWN,
    "Another datacenter has not received the address of a new gateway.",
    _run("proconsul", "status"),
)
LINKS_UNKNOWN = Cause(
    "links-unknown",
    Component.SERVERS,
    Severity.UNKNOWN,
    "The servers did not report on their links, perhaps because they run Consul.",
    look_there(DATACENTER),
)
