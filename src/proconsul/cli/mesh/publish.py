"""`services publish` and `services unpublish`: flags, prompt and output (docs/design/calls.md)."""

import json
import re
import shlex
import time
from collections.abc import Sequence
from functools import cache, partial

from proconsul.cli import arrival
from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    confirms,
    connect,
    load_file,
    out,
    out_result,
)
from proconsul.cli.mesh.disconnect import request_disconnect
from proconsul.cli.mesh.primary import in_primary
from proconsul.cli.mesh.why import explain_url
from proconsul.cli.reports import only_argument
from proconsul.cli.timeout_flag import TIMEOUT_FLAG, timeout_ms
from proconsul.client import Client
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries.acme_certificate import LETS_ENCRYPT
from proconsul.domain.mesh.destination_names import Scope
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.publishing.certificates import AcmeOptions, SiteCertificate, from_files
from proconsul.publishing.changes import PlannedWrite, StoredEntries
from proconsul.publishing.placement import locate
from proconsul.publishing.planner import (
    PublishRequest,
    plan_publication,
    plan_succession,
    plan_withdrawal,
)
from proconsul.publishing.rollout import Rollout, apply_all
from proconsul.publishing.routes import RouteOptions
from proconsul.publishing.side_effects import (
    open_path_warnings,
    services_losing_visitors,
    side_effects,
)
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

_NONE = "none"
_ANY = "*"
_HOST = re.compile(r"(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?")
_PATH = re.compile(r"(/\.?[\w-][\w.-]*)*/?", re.ASCII)
_UNITS_S = {"s": 1, "m": 60, "h": 3600}
_DRY_RUN = bool_flag("dry-run", "Print the changes, without any private key, and make none.")
_FORCE = bool_flag(
    "force",
    "Go on although a route would fail, or a protected path or a further service would be open.",
)
_KEEP_CONNECTIONS = bool_flag(
    "keep-connections",
    "Let the streams continue that have begun without a JWT or on an ended route.",
)


@command(
    strings_flag("host", "(Required) The site's DNS name. May be repeated."),
    string_flag(
        "path", "Publish only this path and those below it. The service gets it unchanged.", "/"
    ),
    string_flag(
        "datacenter",
        "Send the requests to the instances in this datacenter, such as a branch. * finds them again.",
    ),
    string_flag("protocol", "Change the service's protocol for all callers: http, http2 or grpc."),
    bool_flag("replace", "Take the host and path over from another published service."),
    string_flag(
        "cert-file", "The site's certificate and its intermediates in PEM, instead of ACME."
    ),
    string_flag("key-file", "The private key of -cert-file."),
    bool_flag("agree-to-terms", "Use ACME, and accept the CA's terms of service without a prompt."),
    string_flag(
        "acme-directory", "The URL of the CA. Default: that of the last site, or Let's Encrypt."
    ),
    string_flag("acme-email", "The address at which the CA can contact you."),
    string_flag("acme-ca-file", "The roots that verify a private -acme-directory."),
    strings_flag(
        "cors-origin",
        "An origin whose scripts may call the site, as https://app.example.com, or none. May be repeated.",
    ),
    strings_flag(
        "jwt-provider", "Require a JWT of this jwt-provider entry, or none. May be repeated."
    ),
    string_flag(
        "rate-limit", "The requests of one client at each edge, as 10/s, 100/m or 1000/h, or none."
    ),
    TIMEOUT_FLAG,
    arrival.WAIT_FLAG._replace(
        usage="How long to wait until the site works. The default is 2m, and 0 waits for nothing. If you"
        " give another duration, the exit status is 2 unless the servers of all datacenters have the"
        " change by then.",
        default=120.0,
    ),
    _FORCE,
    _KEEP_CONNECTIONS,
    _DRY_RUN,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] SERVICE",
)
def publish(parsed: Parsed) -> int:
    """Makes a service of any datacenter a web site at the edge, which "proconsul setup
    -role edge" runs. It writes ordinary config entries and an intention, and waits
    until the site works. The certificate comes from Let's Encrypt, and renews itself:

    $ proconsul services publish -host shop.example.com web

    A repeated command changes what you name, and keeps the rest. A path inherits
    -jwt-provider and -rate-limit from a wider one, unless you give its own, or none.
    Several services can share a host, and a service in a branch needs the branch's name:

    $ proconsul services publish -host shop.example.com -path /api -rate-limit 10/s api
    $ proconsul services publish -host shop7.example.com -datacenter shop7 till
    """
    request = _request(parsed)
    deadline = time.monotonic() + parsed["wait"]
    # -datacenter may name a branch, which must neither be asked for the primary nor get the key.
    client = connect(parsed).using(datacenter="")
    primary = in_primary(client)
    with error_prefix(f"Cannot publish {request.service}", CommandError, ProconsulError):
        placement = locate(client, primary, request.service, request.datacenter or "")
        stored = StoredEntries(primary)
        ask_consent = cache(_mention_terms if parsed["dry-run"] else _ask_consent)
        plan = plan_publication(request, placement, stored, ask_consent)
        _check_side_effects(parsed, plan.writes, stored)
        losing = services_losing_visitors(plan.writes, stored)
        names = {route.name for route in plan.routes}
        for warning in open_path_warnings(stored.after(plan.writes), names):
            out(f"==> Warning: {warning}")
    for note in plan.notes:
        out(f"==> {note}")
    writes = [*plan.writes]
    if parsed["dry-run"]:
        writes += plan_succession(plan, stored)
        _close_streams(parsed, primary, losing)
        _print_writes(writes)
    else:
        Rollout(
            primary,
            plan,
            placement,
            wait_s=parsed["wait"],
            diagnose=partial(_diagnose, client),
            close_streams=partial(_close_streams, parsed, primary, losing),
            report=out,
        ).run()
    document = _document(parsed, request.service, writes)
    if parsed["dry-run"] or not parsed["wait"]:
        out_result(parsed, document)
        return 0
    if arrival.is_demanded(parsed):
        parsed.given["wait"] = max(deadline - time.monotonic(), 0)
    return arrival.conclude(parsed, client, arrival.ENTRIES, document)


@command(
    strings_flag("host", "Withdraw only this DNS name. May be repeated."),
    string_flag("path", "Withdraw only the route with this -path."),
    arrival.WAIT_FLAG,
    _FORCE,
    _KEEP_CONNECTIONS,
    _DRY_RUN,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] SERVICE",
)
def unpublish(parsed: Parsed) -> int:
    """Undoes "proconsul services publish". It deletes the service's routes, and the
    intentions and certificates that no other route needs. The service's protocol
    stays, and so does every entry that you have written or edited. The visitors'
    open streams end, including those on the service's other routes.

    $ proconsul services unpublish web
    $ proconsul services unpublish -host shop.example.com -path /api api
    """
    service = _service(parsed)
    arrival.refuse_with_dry_run(parsed)
    hosts = _hosts(parsed)
    path = parsed["path"] and _path(parsed)
    primary = in_primary(connect(parsed))
    with error_prefix(f"Cannot unpublish {service}", CommandError, ProconsulError):
        primary.machine.list()  # Lists hide entries from a weak token, which would look like success.
        stored = StoredEntries(primary)
        writes, foreign = plan_withdrawal(service, hosts, path, stored)
        _check_side_effects(parsed, writes, stored)
        losing = services_losing_visitors(writes, stored)
    if parsed["dry-run"]:
        _close_streams(parsed, primary, losing)
        _print_writes(writes)
    elif writes:
        try:
            apply_all(writes, primary, out)
        finally:  # A repeated command no longer knows the routes that are deleted by now.
            _close_streams(parsed, primary, losing)
    elif not foreign:
        out(f"==> {service} is not published{' there' if hosts or path else ''}")
    if foreign:
        raise CommandError(
            f"{service} stays public by routes that an operator has written or edited: {', '.join(foreign)}."
            " Run `proconsul config delete -kind http-route -name NAME`, and repeat this command with -host"
        )
    is_reported = not parsed["dry-run"] and (writes or arrival.is_demanded(parsed))
    kind = arrival.ENTRIES if is_reported else None
    return arrival.conclude(parsed, primary, kind, _document(parsed, service, writes))


def _document(parsed: Parsed, service: str, writes: Sequence[PlannedWrite]) -> dict[str, object]:
    changes = [{"Description": write.describe(), "Entry": write.body()} for write in writes]
    return {"Service": service, "DryRun": parsed["dry-run"], "Changes": changes}


def _close_streams(parsed: Parsed, primary: Client, services: Sequence[str]) -> None:
    """The services' sidecars close them, because the edge could only close those of all sites."""
    for service in () if parsed["keep-connections"] else services:
        out(f"==> Close the edge's open streams to {service}, on all its routes")
        remedy = f"Run `proconsul intention disconnect {shlex.join((EDGE_SERVICE, service))}`"
        if not parsed["dry-run"]:
            with error_prefix(f"{remedy}, because that has failed"):
                request_disconnect(primary, "", EDGE_SERVICE, service, Scope())


def _check_side_effects(
    parsed: Parsed, writes: Sequence[PlannedWrite], stored: StoredEntries
) -> None:
    effects = side_effects(writes, stored)
    if effects and not parsed["force"]:
        lines = "".join(f"  - {effect}\n" for effect in effects)
        raise CommandError(
            f"After this change,\n{lines}Change that routing first, give a path its -jwt-provider for"
            " every -host, or add -force if you intend this"
        )
    for effect in effects:
        out(f"==> Warning: after this change, {effect}")


def _service(parsed: Parsed) -> str:
    service = only_argument(parsed, "service")
    if not re.fullmatch(r"[\w.-]+", service):
        raise UsageError(f'"{service}" is not the name of one service')
    # An unset shell variable must not publish all paths, or lift a restriction.
    for name, value in parsed.given.items():
        if name != "token" and "" in (value if isinstance(value, list) else [value]):
            raise UsageError(f"-{name} is empty: give it a value")
    return service


def _hosts(parsed: Parsed) -> list[str]:
    hosts = list(dict.fromkeys(host.lower().removesuffix(".") for host in parsed["host"]))
    for host in hosts:
        if not _HOST.fullmatch(host):
            raise UsageError(f'-host "{host}" must be a DNS name, without a scheme, port or path')
    return hosts


def _path(parsed: Parsed) -> str:
    if not _PATH.fullmatch(parsed["path"]):
        raise UsageError("-path must look like /api/v1, with letters, digits, dots, - and _ only")
    return str(parsed["path"]).rstrip("/") or "/"


def _request(parsed: Parsed) -> PublishRequest:
    service = _service(parsed)
    if not (hosts := _hosts(parsed)):
        raise UsageError("Name the site with -host, as in -host shop.example.com")
    if parsed["protocol"] not in ("", *HTTP_PROTOCOLS):
        raise UsageError("-protocol must be http, http2 or grpc")
    acme = AcmeOptions(
        directory=parsed["acme-directory"],
        email=parsed["acme-email"],
        ca_bundle=parsed["acme-ca-file"] and _acme_roots(parsed["acme-ca-file"]),
        agrees=parsed["agree-to-terms"],
    )
    if parsed["cert-file"] and acme != AcmeOptions():
        raise UsageError("Give either -cert-file or the options of ACME")
    return PublishRequest(
        service=service,
        hosts=hosts,
        path=_path(parsed),
        datacenter="" if parsed["datacenter"] == _ANY else parsed.given.get("datacenter"),
        protocol=parsed["protocol"],
        may_replace=parsed["replace"],
        options=RouteOptions(
            jwt_providers=_names(parsed, "jwt-provider"),
            cors_origins=_names(parsed, "cors-origin"),
            rate_limit=_rate_limit(parsed["rate-limit"]),
            timeout_ms=timeout_ms(parsed),
        ),
        files=_files(parsed, hosts),
        acme=acme,
    )


def _names(parsed: Parsed, flag: str) -> list[str] | None:
    return [] if parsed[flag] == [_NONE] else parsed.given.get(flag)


def _rate_limit(text: str) -> tuple[int, int] | None:
    if found := re.fullmatch(r"([1-9][0-9]{0,8})/([smh])", text):
        return int(found[1]), _UNITS_S[found[2]]
    if text not in ("", _NONE):
        raise UsageError("-rate-limit must look like 10/s, 100/m or 1000/h, or be none")
    return (0, 0) if text else None


def _acme_roots(path: str) -> str:
    roots = load_file(path, lossy=True)
    if "-----BEGIN CERTIFICATE-----" not in roots:
        raise CommandError(f"-acme-ca-file {path} has no certificate in PEM")
    return roots


def _files(parsed: Parsed, hosts: Sequence[str]) -> SiteCertificate | None:
    if bool(parsed["cert-file"]) != bool(parsed["key-file"]):
        raise UsageError("Give both -cert-file and -key-file")
    if not parsed["cert-file"]:
        return None
    chain = load_file(parsed["cert-file"], lossy=True)
    with error_prefix("Cannot use -cert-file and -key-file", ProconsulError):
        return from_files(chain, load_file(parsed["key-file"], lossy=True), hosts, time.time())


def _terms(directory: str) -> str:
    if directory == LETS_ENCRYPT:
        return "the Subscriber Agreement of Let's Encrypt (https://letsencrypt.org/repository/)"
    return f"the terms that {directory} names as termsOfService"


def _mention_terms(directory: str) -> None:
    out(f"==> You would have to agree to {_terms(directory)}")


def _ask_consent(directory: str) -> None:
    if confirms(f"To get certificates, you have to agree to {_terms(directory)}.\nDo you agree?"):
        return
    raise CommandError(
        f"The site needs a certificate. Read {_terms(directory)} and add -agree-to-terms, or give"
        " -cert-file and -key-file"
    )


def _print_writes(writes: Sequence[PlannedWrite]) -> None:
    for write in writes:
        out(f"==> {write.describe()}")
        if body := write.body():
            out(json.dumps(body, indent=2))
    out("==> This was a dry run, so nothing was changed" if writes else "==> Nothing would change")


def _diagnose(client: Client, url: str) -> Refusal | None:
    report = explain_url(client, url, gateway="edge")
    if report.verdict != "fails" or (hop := report.problem) is None:
        return None
    return Refusal(f"{hop.reason}\nWhat to do: {hop.advice}")
