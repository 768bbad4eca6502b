"""`connect ca get-config` and `connect ca set-config`: the settings of the mesh's CA."""

from __future__ import annotations

import json
from typing import Any

from proconsul.cli.command import API_FLAGS, command, connect, out
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import CommandError, error_prefix, file_errors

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


def _read(path: str) -> dict[str, Any]:
    with file_errors("Error reading config file", path), open(path, "rb") as file:
        text = file.read()
    with error_prefix("Error parsing config file", ValueError):
        found = json.loads(text)
    if not isinstance(found, dict):
        raise CommandError("Error parsing config file: it holds no JSON object")
    return found
