"""The CPU time of a leader for one login, while many other tokens have blocking queries.

    .venv/bin/python -m bench.logins [--tokens 0 1000] [--logins 20] [--base DIRECTORY]

Logins are far enough apart that the server handles each one separately. The same time without logins is
measured too, and subtracted.
"""

import argparse
import asyncio
import json
from contextlib import AsyncExitStack
from pathlib import Path

import uvloop

from bench import beside
from bench.http_session import Session, session
from proconsul.rpc.token_watches import PAUSE_S
from proconsul.runtime.open_files import AGENT_FILES, allow_open_files
from tests.support.issuer_support import Issuer

NETWORK = "127.61.0"
INTERVAL_S = PAUSE_S + 0.25
SETTLE_S = 3.0
WATCHED = "/v1/catalog/services"


async def watch(http: Session) -> None:
    """Repeats a blocking query until it is cancelled."""
    index = 0
    while True:
        index = (await http.request("GET", f"{WATCHED}?index={index}")).index


async def login_ms(server: beside.Running, tokens: int, logins: int) -> float:
    """Returns the server's CPU time for one login while so many tokens watch."""
    issuer = Issuer()
    async with AsyncExitStack() as stack:
        http = await stack.enter_async_context(session(server.host, beside.MASTER))
        config = issuer.config() | {"JWTSupportedAlgs": ["ES256"]}
        method = {"Name": "pods", "Type": "jwt", "Config": config}
        await http.request("PUT", "/v1/acl/auth-method", method)
        rule = {"AuthMethod": "pods", "BindType": "service", "BindName": "${value.name}"}
        await http.request("PUT", "/v1/acl/binding-rule", rule)

        async def log_in(name: str) -> str:
            login = {"AuthMethod": "pods", "BearerToken": issuer.sign(sub=name)}
            return str(
                json.loads((await http.request("POST", "/v1/acl/login", login)).body)["SecretID"]
            )

        await log_in("first")  # It loads libraries.
        for number in range(tokens):
            secret = await log_in(f"watcher-{number}")
            task = asyncio.create_task(
                watch(await stack.enter_async_context(session(server.host, secret)))
            )
            stack.callback(task.cancel)
        await asyncio.sleep(SETTLE_S)
        spent_s = 0.0
        for number in range(logins):
            began_s = server.cpu_s()
            await asyncio.sleep(INTERVAL_S)
            between_s = server.cpu_s()
            await log_in(f"new-{number}")
            await asyncio.sleep(INTERVAL_S)
            spent_s += (server.cpu_s() - between_s) - (between_s - began_s)
        return 1000 * spent_s / logins


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tokens", type=int, nargs="+", default=[0, 1000], help="that watch")
    parser.add_argument("--logins", type=int, default=20)
    parser.add_argument("--base", type=Path, help="another work tree of ours, to compare with")
    options = parser.parse_args(namespace=argparse.Namespace(alone=True))
    allow_open_files(AGENT_FILES)
    print("| Program | Watching tokens | CPU of one login, ms |\n|---|---:|---:|")
    for program in beside.programs(options):
        for tokens in options.tokens:
            with beside.servers([program], NETWORK, beside.ACL) as servers:
                cost_ms = uvloop.run(login_ms(servers[program.name], tokens, options.logins))
            print(f"| {program.title()} | {tokens:,} | {cost_ms:.1f} |", flush=True)


if __name__ == "__main__":
    main()
