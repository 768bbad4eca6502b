"""`tls ca create` and `tls cert create`. Files have Consul's names, and keys have the mode 0600."""

from pathlib import Path

from proconsul.cli.command import command, out
from proconsul.config.goflags import Parsed, bool_flag, int_flag, string_flag, strings_flag
from proconsul.runtime import text_file
from proconsul.util.command_errors import CommandError, error_prefix, file_errors
lazy from proconsul.pki import certs
lazy from proconsul.pki.certs import KeyPair

_MAX_NUMBERED_FILES = 10_000
_WARNING = """==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys."""


@command(
    strings_flag(
        "additional-name-constraint",
        "A further DNS name that the CA may sign for, with -name-constraint. May be repeated.",
    ),
    string_flag("cluster-id", "Adds the URI spiffe://ID.DOMAIN to the certificate."),
    string_flag("common-name", "Name of the CA. Default: Consul Agent CA and a number."),
    int_flag("days", "Days that the CA is valid for. Defaults to 5 years.", 1825),
    string_flag("domain", "Domain of the cluster.", "consul"),
    bool_flag(
        "name-constraint",
        "Let the CA sign only for -domain, localhost and -additional-name-constraint.",
    ),
)
def ca_create(parsed: Parsed) -> None:
    """Creates the CA for TLS between agents, in the current directory. Its key signs new
    certificates: keep it in a safe place, since no agent needs it.

    $ proconsul tls ca create
    ==> Saved consul-agent-ca.pem
    ==> Saved consul-agent-ca-key.pem
    """
    domain = parsed["domain"]
    days = _days(parsed)
    certificate = Path(f"{domain}-agent-ca.pem")
    key = Path(f"{domain}-agent-ca-key.pem")
    for path in (certificate, key):
        if path.exists():
            raise CommandError(f"{path} already exists.")
    constraints: list[str] = []
    if parsed["name-constraint"]:
        constraints = [*parsed["additional-name-constraint"], domain, "localhost"]
    uri = parsed["cluster-id"] and f"spiffe://{parsed['cluster-id']}.{domain}"
    with error_prefix("Invalid name", ValueError):
        ca = certs.create_ca(
            days=days, name_constraints=constraints, common_name=parsed["common-name"], uri=uri
        )
    _save(ca, certificate, key)


def _days(parsed: Parsed) -> int:
    days = parsed["days"]
    if not 0 < days < 365_000:
        raise CommandError(f"-days cannot be {days}. Give a positive number of days")
    return int(days)


def _save(pair: KeyPair, certificate: Path, key: Path) -> None:
    for path, data, secret in ((certificate, pair.certificate, False), (key, pair.key, True)):
        try:
            certs.write_new(path, data, secret=secret)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from None
        out(f"==> Saved {path}")


def _read(path: str, what: str) -> bytes:
    with file_errors(f"Error reading {what}", path):
        return text_file.read(path, lossy=True).encode()


@command(
    strings_flag("additional-dnsname", "A further DNS name. localhost is always included."),
    strings_flag("additional-ipaddress", "A further address. 127.0.0.1 is always included."),
    string_flag("ca", "The CA's certificate.", "#DOMAIN#-agent-ca.pem"),
    bool_flag("cli", "A certificate for the command line."),
    bool_flag("client", "A certificate for a client agent."),
    int_flag("days", "Days that the certificate is valid for. Defaults to 1 year.", 365),
    string_flag("dc", "The datacenter.", "dc1"),
    string_flag("domain", "Domain of the cluster.", "consul"),
    string_flag("key", "The CA's key.", "#DOMAIN#-agent-ca-key.pem"),
    string_flag(
        "node",
        "With -server: adds the name <node>.server.<dc>.<domain>, which federation through mesh"
        " gateways needs.",
    ),
    bool_flag("server", "A certificate for a server agent."),
)
def cert_create(parsed: Parsed) -> None:
    """Creates a certificate and its key, signed by the CA in the current directory.

    For a server, with the name that federation through gateways needs:

    $ proconsul tls cert create -server -dc dc1 -node s1
    ==> Using consul-agent-ca.pem and consul-agent-ca-key.pem
    ==> Saved dc1-server-consul-0.pem
    ==> Saved dc1-server-consul-0-key.pem

    For a client agent, and for the command line:

    $ proconsul tls cert create -client -dc dc1
    $ proconsul tls cert create -cli
    """
    for name in ("ca", "key"):
        if not parsed[name]:
            raise CommandError(f"Please provide the {name}")
    roles = [role for role in certs.CertificateRole if parsed[role.value]]
    if len(roles) != 1:
        raise CommandError("Please provide either -server, -client, or -cli")
    role = roles[0]
    if parsed["node"] and role is not certs.CertificateRole.SERVER:
        raise CommandError("-node requires -server")
    domain = parsed["domain"]
    datacenter = parsed["dc"]
    certificate, key = _free_names(f"{datacenter}-{role.value}-{domain}")
    ca_file = parsed["ca"].replace("#DOMAIN#", domain, 1)
    key_file = parsed["key"].replace("#DOMAIN#", domain, 1)
    ca = certs.KeyPair(_read(ca_file, "CA"), _read(key_file, "CA key"))
    if role is certs.CertificateRole.SERVER:
        out(_WARNING)
    out(f"==> Using {ca_file} and {key_file}")
    try:
        pair = certs.create_certificate(
            ca,
            role,
            datacenter=datacenter,
            domain=domain,
            node=parsed["node"],
            days=_days(parsed),
            dns_names=parsed["additional-dnsname"],
            ip_addresses=parsed["additional-ipaddress"],
        )
    except (certs.SigningError, ValueError) as error:
        raise CommandError(str(error)) from None
    _save(pair, certificate, key)


def _free_names(prefix: str) -> tuple[Path, Path]:
    for number in range(_MAX_NUMBERED_FILES):
        certificate = Path(f"{prefix}-{number}.pem")
        key = Path(f"{prefix}-{number}-key.pem")
        if not certificate.exists() and not key.exists():
            return certificate, key
    raise CommandError("Could not find a filename that doesn't already exist")
