"""`federation invite`, `federation invitations` and `federation revoke`."""

import re
from copy import replace

from msgspec import to_builtins

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, err, out_result
from proconsul.cli.enrolment import kubernetes
from proconsul.cli.reports import decode_report, only_argument, table
from proconsul.client import calls
from proconsul.config.goflags import (
    Parsed,
    bool_flag,
    string_flag,
    strings_flag,
    uint_flag,
)
from proconsul.domain.catalog.kubernetes import SERVERS
from proconsul.domain.enrolment.invitations import (
    CreatedInvitation,
    InvitationLine,
    InvitationSummary,
    describe_site,
)
from proconsul.domain.errors import DomainError
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.printable import printable

_MADE_BY = string_flag(
    "datacenter", "The branch that has made the invitation. Default: the primary, or this branch."
)


@command(
    strings_flag(
        "role",
        "server, gateway, edge, ssh or client. May be repeated. Default: server and gateway.",
    ),
    strings_flag("service", "A service name that its machines may use. May be repeated."),
    strings_flag(
        "devices",
        "A network in which its machines serve the site's declared devices. May be repeated.",
    ),
    string_flag(
        "replace",
        "The name of a lost machine. Its successor gets its name, its roles, its grants and its devices.",
    ),
    bool_flag("spoke", "Declares the datacenter a spoke, which dials only the relays."),
    bool_flag("branch", "Declares the datacenter a branch: a spoke that can harm only itself."),
    bool_flag("outbound-only", "Declares the datacenter a spoke that needs no inbound port."),
    bool_flag("often-offline", "Declares that the datacenter's absence is no fault."),
    bool_flag("full", "Declares a new datacenter a full member, which gets all secrets."),
    uint_flag(
        "uses", "How many machines may join. Default: 1, or 5 if servers may join a full member."
    ),
    string_flag("ttl", "How long the invitation is valid. Default: 1h."),
    string_flag(
        "retire-after",
        "Retires each of its clients for good after such an absence. Default: never.",
    ),
    uint_flag(
        "servers",
        "How many servers a new datacenter awaits before it elects a leader. Default: 1, on Kubernetes 3.",
    ),
    string_flag(
        "kubernetes",
        "The URL of a cluster's API server. Prints a shell script with the Secret and"
        " the Helm values instead.",
    ),
    string_flag("kubernetes-namespace", "The namespace of the Helm release. Default: consul."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] DATACENTER",
)
def invite(parsed: Parsed) -> None:
    """Prints a line with which machines join a new or existing datacenter, by
    "proconsul setup -join". It is a secret, and is shown only once. The command needs
    acl:write and operator:write. A new name needs -branch or -full once a branch exists,
    and with -outbound-only or -often-offline.

    $ proconsul federation invite dc2
    $ proconsul federation invite -branch shop7
    $ proconsul federation invite -branch -outbound-only -often-offline ship3
    $ proconsul federation invite -branch -devices 192.168.1.0/24 factory1
    $ proconsul federation invite -replace box1 shop7
    $ proconsul federation invite -role client -service web -uses 20 -ttl 8h dc1
    $ proconsul federation invite -role client -uses 500 -ttl 720h -retire-after 1h dc1
    $ proconsul federation invite -kubernetes https://192.0.2.10:6443 dc3

    An invitation admits at most 500 machines, and lasts at most 720h. It has the present
    addresses of the datacenter's servers and of the primary's gateways, and a machine must
    reach one of them. The servers and gateways of a new datacenter can join in any order.
    Invite its clients once it is connected.

    A machine can join under the name of a node that has failed or left, which ends the old
    machine. Only -replace passes its grants on. A name is reserved for an hour after an
    enrolment, and while its datacenter does not respond. To release it, revoke its machine.
    """
    datacenter = only_argument(parsed, "datacenter")
    roles = [role for value in parsed["role"] for role in value.split(",")]
    services = [name for value in parsed["service"] for name in value.split(",")]
    networks = [text for value in parsed["devices"] for text in value.split(",")]
    namespace = parsed["kubernetes-namespace"] or "consul"
    if is_cluster := bool(parsed.given.keys() & {"kubernetes", "kubernetes-namespace"}):
        if parsed["branch"]:
            raise UsageError(
                "A Kubernetes cluster cannot be a branch, because its components need global tokens:"
                " leave -branch out, or make it a peer"
            )
        if parsed["outbound-only"]:
            raise UsageError(
                "Gateways on Kubernetes have no reverse tunnels: leave -outbound-only out, and open a port"
            )
        kubernetes.check_cluster(parsed["kubernetes"], namespace)
        if parsed["role"] or parsed["service"] or parsed["replace"]:
            raise UsageError(
                "Pods log in with their service accounts: leave -role and -service out, and also -replace"
            )
        if networks:
            raise UsageError("Pods serve no declared devices: leave -devices out")
        roles = ["server"]
    if parsed.given.get("replace") == "":  # An unset shell variable must not widen the invitation.
        raise UsageError("-replace is empty: give it the name of a machine")
    call = calls.federation.invite(
        datacenter,
        roles=roles,
        uses=parsed.given.get("uses"),
        servers=parsed.given.get("servers"),
        ttl=parsed.given.get("ttl"),
        retire_after=parsed.given.get("retire-after"),
        spoke=parsed["spoke"] or None,
        branch=parsed["branch"] or None,
        full=parsed["full"] or None,
        outbound_only=parsed["outbound-only"] or None,
        often_offline=parsed["often-offline"] or None,
        services=services or None,
        device_networks=networks or None,
        replaces=parsed["replace"].lower().removeprefix(f"{datacenter}/") or None,
    )
    with error_prefix("Error creating the invitation"):
        document = connect(parsed).execute(call).raw
        created = decode_report(document, CreatedInvitation)
    # Operators paste the line into a shell, or run the script that contains it.
    with error_prefix("Error creating the invitation", DomainError):
        line = InvitationLine.parse(created.line)
    created = replace(created, line=line.encode(), datacenter=line.datacenter)
    result = to_builtins(created)
    if is_cluster:
        script = _script_for_cluster(parsed, created, namespace)
        out_result(parsed, result | {"Script": script}, script)
        _explain_script(created, namespace)
    else:
        out_result(parsed, result, created.line)
    _explain(parsed, created)


def _explain(parsed: Parsed, created: CreatedInvitation) -> None:
    datacenter = created.datacenter
    machines = "1 machine" if created.uses == 1 else f"{created.uses} machines"
    err(
        f"==> Invitation {created.id} admits {machines} to {datacenter} as"
        f" {' or '.join(created.roles)}, until {created.expires}. Keep it secret."
    )
    err(f"==> {describe_site(datacenter, created.trust, is_new=created.new)}")
    if parsed["branch"]:
        err(
            "==> Allow its calls to other datacenters with"
            f" `proconsul intention create dc:{datacenter}/SERVICE DESTINATION`."
        )
    if parsed["outbound-only"]:
        err(
            "==> `proconsul setup` needs no -wan-address there. If the site is one machine that changes"
            " networks, such as a laptop, add -address 127.0.0.1."
        )
    if created.replaces:
        _explain_replacement(created)
    elif created.services:
        err(f"==> They may run {', '.join(created.services)}.")
    if networks := ", ".join(created.device_networks):
        err(printable(f"==> It serves the declared devices of {datacenter} in {networks}."))
    for warning in created.warnings:
        err(f"==> Warning: {warning}")


def _explain_replacement(created: CreatedInvitation) -> None:
    grants = ", ".join(created.services) or "no service"
    err(printable(f"==> It replaces {created.replaces} once that is off, and may run {grants}."))
    if not created.declared:
        err("==> No services are remembered for that machine.")
        return
    err(
        "==> After `proconsul setup`, `proconsul services restore` adds these there. The old machine"
        " has declared them, so check them if it was stolen:"
    )
    for service in created.declared:
        notes = () if service.name in created.services else ("not granted",)
        err(printable(f"    {service.describe(*notes)}"))


def _script_for_cluster(parsed: Parsed, created: CreatedInvitation, namespace: str) -> str:
    if not created.servers:
        return kubernetes.renewal_script(created.line, namespace)
    servers = parsed["servers"] or SERVERS
    return kubernetes.install_script(created.line, parsed["kubernetes"], namespace, servers)


def _explain_script(created: CreatedInvitation, namespace: str) -> None:
    if created.servers:
        err("==> Run this script with `sh` where kubectl reaches the cluster, and then:")
        err(f"    {kubernetes.install_command(created.datacenter, namespace)}")
        err(kubernetes.optional_steps(created.datacenter, namespace))
    else:
        err(
            f"==> {created.datacenter} exists, so this script only renews the invitation in its Secret, for"
            " servers with an empty volume. A new cluster needs a name of its own."
        )


@command(JSON_FLAG, _MADE_BY, *CLIENT_FLAGS)
def list_all(parsed: Parsed) -> None:
    """Lists the invitations, and the nodes that have joined with each. It needs acl:read.

    $ proconsul federation invitations

    With a "used" invitation, only the listed nodes can repeat their join. One is "void" after a
    change of the primary, or a rotation of the agents' CA. An invitation leaves the list a day
    after it expires. No restore reopens one that was used up or revoked.
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with error_prefix("Error listing invitations"):
        rows = connect(parsed).send(calls.federation.invitations()).json()
    listed = decode_report(rows, list[InvitationSummary])
    head = ["ID", "Datacenter", "Roles", "Status", "Used", "Expires", "Services", "Nodes"]
    refusals = (
        f"{row.id} was refused for {printable(row.refusal)}" for row in listed if row.refusal
    )
    paragraphs = *table(head, map(_row, listed)), *refusals
    out_result(parsed, rows, "\n\n".join(paragraphs) or "There are no invitations.")


def _row(row: InvitationSummary) -> list[str]:
    roles = ",".join(row.roles)
    nodes = ",".join(row.nodes) or (row.replaces and f"(replaces {row.replaces})")
    used = f"{len(row.nodes)} of {row.uses}"
    return [
        row.id,
        row.datacenter,
        roles,
        row.status,
        used,
        row.expires,
        ",".join(row.services),
        nodes,
    ]


@command(JSON_FLAG, _MADE_BY, *CLIENT_FLAGS, usage="[options] ID")
def revoke(parsed: Parsed) -> None:
    """Revokes an invitation. Machines that have joined keep their access. It needs acl:write.

    $ proconsul federation revoke 3f9a1c07b2e4
    """
    invitation_id = only_argument(parsed, "ID")
    # The line itself must not become part of a URL, which the agent would log.
    if not re.fullmatch(r"[0-9a-f]+", invitation_id):
        raise UsageError("Give the ID that `proconsul federation invitations` shows")
    with error_prefix("Error revoking the invitation"):
        connect(parsed).federation.revoke_invitation(invitation_id)
    out_result(
        parsed,
        {"ID": invitation_id},
        f"Revoked invitation {invitation_id}. Machines that have joined keep their access.",
    )
