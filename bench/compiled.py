"""Makes a copy of this work tree whose hot modules are compiled by mypyc, for docs/adr/0012.

    .venv/bin/python -m bench.compiled DIRECTORY
    make bench ARGS="--parts servers --base DIRECTORY"

Needs a C compiler. Modules that define msgspec's structs are left out: mypyc drops the annotations that
msgspec reads.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
from pathlib import Path

from bench.beside import ROOT

HOT = (
    "raft/core/follower", "raft/core/leader", "raft/core/machine", "raft/core/replication",
    "rpc/yamux/core", "wire/msgpack", "wire/netrpc", "wire/yamux",
    "state/kv", "state/fsm", "state/sorted_rows", "state/store", "telemetry/metrics",
    "net/http/incoming", "net/http/outgoing", "raft/applier", "raft/records",
    "interfaces/http/responses", "interfaces/http/options", "interfaces/http/query",
    "interfaces/http/response_cache",
)  # fmt: skip
"""The modules on the route of a read and of a write."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    source = shutil.copytree(ROOT / "src", parser.parse_args().directory / "src")
    modules = [
        str(path.relative_to(source))
        for pattern in HOT
        for path in sorted(source.glob(f"proconsul/{pattern}.py"))
        if path.stem != "__init__" and not re.search(r"class \w+\(.*Struct", path.read_text())
    ]
    print(f"compiling {len(modules)} modules")
    command = [sys.executable, "-m", "mypyc", "--ignore-missing-imports", *modules]
    subprocess.run(command, cwd=source, check=True)


if __name__ == "__main__":
    main()
