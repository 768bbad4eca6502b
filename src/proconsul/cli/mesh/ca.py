"""`connect ca`: the settings of the mesh's CA, and the rotation of its root."""

import json
from typing import Any

from proconsul.cli.command import API_FLAGS, command, connect, out
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import Client
from proconsul.config.goflags import Parsed, bool_flag, duration_flag, string_flag
from proconsul.runtime import text_file
from proconsul.util import json_text
from proconsul.util.command_errors import CommandError, error_prefix, file_errors
from proconsul.util.goduration import format_duration
from proconsul.util.validity import WARN_BEFORE
lazy from proconsul.domain.mesh.ca.config import parse_lenient
lazy from proconsul.pki.certificates import key_pem_of
lazy from proconsul.pki.mesh_keys import generate

_SET_CONFIG = "`proconsul connect ca set-config`"
_SHOWN = ("Provider", "Config", "State", "CreateIndex", "ModifyIndex")
_TAKEN = (*_SHOWN, "ForceWithoutCrossSigning")


@command(*API_FLAGS)
def get(parsed: Parsed) -> None:
    """Prints the configuration of the certificate authority that signs the certificates
    of services.

    $ proconsul connect ca get-config > ca.json
    """
    with error_prefix("Error querying CA configuration"):
        found = connect(parsed).mesh.ca_configuration().raw
    out(json.dumps({key: found.get(key) for key in _SHOWN}, indent="\t"))


@command(
    string_flag("config-file", "The path to the config file to use."),
    bool_flag(
        "force-without-cross-signing",
        "Rotate without having the old root sign the new one. Calls may fail meanwhile.",
    ),
    *API_FLAGS,
)
def set_config(parsed: Parsed) -> None:
    """Changes the configuration of the certificate authority that signs the certificates
    of services. A new PrivateKey, RootCert, PrivateKeyType or PrivateKeyBits rotates
    the root.

    $ proconsul connect ca set-config -config-file ca.json
    """
    if not parsed["config-file"]:
        raise CommandError("The -config-file flag is required")
    given = _read(parsed["config-file"])
    # Go's decoder accepts keys in any case, and ignores unknown ones.
    names = {key.lower(): key for key in _TAKEN}
    body = {names[key.lower()]: value for key, value in given.items() if key.lower() in names}
    force = parsed.given.get("force-without-cross-signing")  # false overrides the file, too
    with error_prefix("Error setting CA configuration"):
        connect(parsed).mesh.set_ca_configuration(force_without_cross_signing=force, body=body)
    out("Configuration updated!")


@command(
    bool_flag("force", "Replace a RootCert of your own with a self-signed root."),
    duration_flag(
        "ttl", "The lifetime of the new root. The default is the present RootCertTTL.", 0.0
    ),
    *API_FLAGS,
)
def rotate(parsed: Parsed) -> None:
    """Replaces the root of the mesh with one that has a new key, which becomes the
    PrivateKey of the CA's configuration. Calls keep working. Run it in the primary
    for the federation's root, and in a branch for the root of that branch. It needs
    operator = "write".

    $ proconsul connect ca rotate
    """
    client = connect(parsed)
    with error_prefix("Error rotating the root"):
        datacenter = _owner_of_root(client)
        found = client.mesh.ca_configuration().raw
        if found["Provider"] == "vault":
            raise CommandError(f"The root is in Vault: set another RootPKIPath with {_SET_CONFIG}")
        settings = parse_lenient(found["Config"])
        if settings.root_cert and not parsed["force"]:
            raise CommandError(
                f"The root is your own: set a new RootCert and PrivateKey with {_SET_CONFIG},"
                " or add -force to replace it with a self-signed one"
            )
        ttl_s = parsed["ttl"] or settings.root_ttl_ns / 1e9
        changes = {
            "PrivateKey": key_pem_of(generate(*settings.key_type)),
            "RootCert": "",
            "RootCertTTL": format_duration(ttl_s),
        }
        changed = {name.lower() for name in changes}  # The servers ignore the case of names.
        config = {
            k: v for k, v in (found["Config"] or {}).items() if k.lower() not in changed
        } | changes
        # The servers keep the flag of an earlier forced change, which would interrupt calls now.
        body = {**found, "Config": config, "ForceWithoutCrossSigning": False}
        client.mesh.set_ca_configuration(body=body)
    out(f"{datacenter} has a new root. Its proxies get new certificates by themselves.")
    if ttl_s <= WARN_BEFORE.total_seconds():
        out(
            f"It lasts only {format_duration(ttl_s)}, so the status still reports that it ends soon."
            " To end that, repeat the command with a longer lifetime, such as -ttl 87600h."
        )


def _owner_of_root(client: Client) -> str:
    """Returns the client's datacenter. Raises `CommandError` if it only follows the primary's root."""
    here = client.settings.datacenter or client.agent.info().config.datacenter
    primary = in_primary(client).settings.datacenter or here
    if here != primary and here not in (client.federation.relays().raw.get("Branches") or ()):
        raise CommandError(f"{here} uses the root of the primary: add -datacenter {primary}")
    return here


def _read(path: str) -> dict[str, Any]:
    with file_errors("Error reading config file", path):
        text = text_file.read(path)
    with error_prefix("Error parsing config file", ValueError):
        found = json_text.parse(text)
    if not isinstance(found, dict):
        raise CommandError("Error parsing config file: it holds no JSON object")
    return found
