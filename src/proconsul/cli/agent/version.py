"""`version`: the version of this program, and that of the Consul that it follows."""

import os
import sys
lazy import json

from proconsul import CONSUL_VERSION, VERSION
from proconsul.cli.command import FORMAT_FLAG, command, out, wants_json
from proconsul.config.goflags import Parsed


@command(FORMAT_FLAG)
def run(parsed: Parsed) -> None:
    """Prints the version, and the version of Consul whose API it has. Under the name
    "consul", the first line is that of Consul, because programs parse it.

    $ proconsul version
    $ proconsul version -format=json
    """
    if wants_json(parsed):
        rpc = {"Default": 2, "Min": 2, "Max": 3}
        fields = {"Version": CONSUL_VERSION, "Revision": "", "Prerelease": "", "RPC": rpc}
        out(json.dumps({**fields, "Proconsul": VERSION}, indent=4))
        return
    if os.path.basename(sys.argv[0]) == "consul":
        out(f"Consul v{CONSUL_VERSION}")
    out(f"proconsul v{VERSION}, which has the API of Consul v{CONSUL_VERSION}")
    out(
        "Protocol 2 spoken by default, understands 2 to 3 (agent will automatically use"
        " protocol >2 when speaking to compatible agents)\n"
    )
