"""`version`: the version of this program, and that of the Consul that it follows."""

from __future__ import annotations

from proconsul import CONSUL_VERSION, VERSION
from proconsul.cli.command import Command, out
from proconsul.cli.errors import CommandError
from proconsul.config.goflags import Parsed, string_flag


def run(parsed: Parsed) -> int:
    """Prints the versions. The first line is the same as Consul's, since programs parse it."""
    if parsed["format"] == "json":
        import json

        rpc = {"Default": 2, "Min": 2, "Max": 3}
        fields = {"Version": CONSUL_VERSION, "Revision": "", "Prerelease": "", "RPC": rpc}
        out(json.dumps({**fields, "Proconsul": VERSION}, indent=4))
    elif parsed["format"] == "pretty":
        out(f"Consul v{CONSUL_VERSION}")
        out(f"proconsul v{VERSION}, which has the API of this version of Consul")
        out(
            "Protocol 2 spoken by default, understands 2 to 3 (agent will automatically use"
            " protocol >2 when speaking to compatible agents)\n"
        )
    else:
        raise CommandError(f"Unknown format: {parsed['format']}")
    return 0


COMMAND = Command(
    usage="""
Usage: proconsul version [options]

  Prints the version, and the version of Consul whose API it has.

      $ proconsul version
      $ proconsul version -format=json""",
    run=run,
    flags=(string_flag("format", "Output format {pretty|json}", "pretty"),),
)
