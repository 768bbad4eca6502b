"""Real programs work between two sites with default settings, and those that speak HTTP through the edge.

Each also makes its calls directly, as a control. Nothing is repeated once a path has carried its first call.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from proconsul.dev.waiting import Missing
from proconsul.testing.worlds import Worlds
from tests.e2e.exchanges.topology import (
    DIRECT,
    EDGE,
    SECURE_EDGE,
    Service,
    Topology,
    running_topology,
    wait,
)
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.netns, pytest.mark.timeout(1200), pytest.mark.nightly]

TCP_PATHS = (DIRECT, "gateways")
HTTP_PATHS = (*TCP_PATHS, EDGE, SECURE_EDGE)
SERVICES = {
    "nginx": Service("nginx", "http", 8080),
    "node": Service("node", "http", 8081),
    "grpc": Service("grpc", "grpc", 8082),
    "db": Service("db", "tcp", 5432),
    "ssh": Service("ssh", "tcp", 2222),
}
FUNCTIONS = """
start_nginx() {
  echo "user root; pid pid; events {} http { access_log off; server { $1 }" > nginx.conf
  printf '%s_temp_path .;' client_body proxy fastcgi uwsgi scgi >> nginx.conf
  echo '}' >> nginx.conf
  exec "$NGINX" -p "$PWD" -c nginx.conf -e stderr -g 'daemon off;'
}
unprivileged() { unshare --ipc --map-user=65534 --map-group=65534 "$@"; }
get() { curl -fsS "$@"; }
"""
PREPARE = """
mkdir www repositories
head -c 20M /dev/urandom > www/large
seq 100000 > 'www/a page.html'
ssh-keygen -q -t ed25519 -N '' -f key
"""
SERVERS = {
    "nginx": 'start_nginx "listen 127.0.0.1:$PORT; root $HOME/www; gzip on;"',
    "node": 'exec node "$SOURCES/server.mjs" $PORT ~/repositories',
    "grpc": 'exec python "$SOURCES/grpc_streams.py" serve $PORT',
    "db": """
        unprivileged initdb --no-sync --no-locale -U postgres -D data
        echo 'create table orders as select md5(n::text) from generate_series(1, 500000) n' |
          unprivileged postgres --single -D data postgres
        unprivileged postgres -D data -F -h 127.0.0.1 -k '' --dynamic-shared-memory-type=mmap
    """,
    # The user and the directory that sshd needs exist only in its mount namespace.
    "ssh": """
        printf '%s\\n' "root::0:0::$HOME:/bin/sh" sshd:x:99:99::/:/bin/false > passwd
        printf '%s\\n' "ListenAddress 127.0.0.1:$PORT" "HostKey $HOME/key" 'PidFile none' \\
          "AuthorizedKeysFile $HOME/key.pub" 'StrictModes no' "SetEnv PATH=$PATH" > config
        exec unshare -m sh -ec 'mount --bind passwd /etc/passwd; mount -t tmpfs none /var
          mkdir -m 755 /var/empty; exec $(command -v sshd) -D -e -f config'
    """,
}
PROBES = {
    "nginx": "get -I $URL/large",
    "node": "get $URL",
    "grpc": """get -i --http2-prior-knowledge -H 'content-type: application/grpc' -H 'te: trailers' \\
        -d '' $URL/none | grep 'grpc-status: 12'""",
    "db": "pg_isready -h 127.0.0.1 -p $PORT",
    "ssh": "ssh-keyscan -t ed25519 -p $PORT 127.0.0.1 >> ~/known_hosts",
}
DOWNLOADS = """
    get $URL/large | cmp - ~/www/large
    get -r 1000- $URL/large | cmp - ~/www/large 0 1000
    get --compressed --etag-save etag "$URL//a%20page.html" | cmp - ~/www/a*
    get -i --etag-compare etag "$URL/a%20page.html" | grep ' 304'
    get -I $URL/large | grep -i 'content-length: 20971520'
"""
BEHIND_NGINX = """
    start_nginx "listen unix:socket; location / { proxy_pass $URL; }" &> nginx.log &
    trap "kill $!; cat nginx.log" EXIT
    until [ -S socket ]; do kill -0 $!; sleep 0.1; done
    get() { curl -fsS --unix-socket socket "$@"; }
    URL=http://localhost
"""
UPLOAD = 'get --data-binary @"$HOME/www/a page.html" $URL | cmp - ~/www/a*'
GIT = """
    git init -q --bare -b main ~/repositories/$PORT.git
    git init -q -b main first
    cp ~/www/* first
    git -C first add .
    git -C first -c user.name=tester -c user.email=tester@example.com commit -qm Files
    git -C first push $URL/$PORT.git main
    git clone $URL/$PORT.git second
    diff -r -x .git ~/www second
"""
PG_DUMP = """
    pg_dump -h 127.0.0.1 -p $PORT -U postgres --format directory --jobs 2 --file dump
    [ $(pg_restore -f - dump | grep -cE '^[0-9a-f]{32}$') = 500000 ]
"""
RSYNC = """
    export RSYNC_RSH="ssh -F none -p $PORT -i $HOME/key -o UserKnownHostsFile=$HOME/known_hosts"
    rsync -a ~/www/ "127.0.0.1:$PWD/sent"
    rsync -a "127.0.0.1:$PWD/sent/" received
    diff -r ~/www received
"""
CALLERS = {
    "nginx as server": ("nginx", DOWNLOADS),
    "nginx at both ends": ("nginx", BEHIND_NGINX + DOWNLOADS),
    "nginx as caller": ("node", BEHIND_NGINX + UPLOAD),
    "git": ("node", GIT),
    "pg_dump": ("db", PG_DUMP),
    "rsync": ("ssh", RSYNC),
    "Node.js": ("node", 'node "$SOURCES/caller.mjs" $URL'),
    "gRPC": ("grpc", 'python "$SOURCES/grpc_streams.py" call $PORT $CA_FILE'),
}
"""The service that each program calls, and a script that fails unless everything arrives."""


def paths_of(service: str) -> tuple[str, ...]:
    return TCP_PATHS if SERVICES[service].protocol == "tcp" else HTTP_PATHS


def shell(topology: Topology, service: str, script: str, path: str) -> list[str]:
    """Returns the command that runs a script in a new directory, with the address of one path."""
    port = topology.entrance(path, service).port
    is_secure = path == SECURE_EDGE
    programs = (Path(sys.executable).parent, peers.nightly_directory("applications") / "bin")
    trusting = ("CA_FILE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS")
    variables = {
        "HOME": topology.world.directory,
        "PATH": ":".join(map(str, (*programs, peers.postgresql(), os.environ["PATH"]))),
        "NGINX": peers.nginx(),
        "SOURCES": Path(__file__).with_name("applications"),
        "PORT": port,
        "URL": f"https://localhost:{port}" if is_secure else f"http://127.0.0.1:{port}",
        **dict.fromkeys(trusting if is_secure else (), topology.world.directory / "ca.pem"),
    }
    settings = [f"{name}={value}" for name, value in variables.items()]
    script = f'{FUNCTIONS}cd "$(mktemp -d -p ~)"\n{script}'
    return ["env", "-i", *settings, "bash", "-exo", "pipefail", "-c", script]


def run(topology: Topology, service: str, script: str, path: str) -> None:
    """Runs a script on the caller's host. Raises `Missing` with the output if it fails."""
    command = topology.entrance(path, service).command(*shell(topology, service, script, path))
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise Missing(f"{path}: {done.stdout[-1000:]}{done.stderr[-1500:]}")


@pytest.fixture(scope="module")
def topology(worlds: Worlds) -> Iterator[Topology]:
    with running_topology(worlds, list(SERVICES.values()), HTTP_PATHS[1:]) as running:
        run(running, "ssh", f"cd {PREPARE}", DIRECT)
        for service, script in SERVERS.items():
            command = shell(running, service, script, DIRECT)
            running.world.run(running.homes[0], f"real-{service}", command)
        for service, script in PROBES.items():
            for path in paths_of(service):
                wait(partial(run, running, service, script, path), f"{service} responds")
        yield running


@pytest.mark.parametrize("program", CALLERS)
def test_the_program_works_on_every_path(topology: Topology, program: str) -> None:
    service, script = CALLERS[program]
    with ThreadPoolExecutor(len(HTTP_PATHS)) as pool:
        calls = [pool.submit(run, topology, service, script, path) for path in paths_of(service)]
    errors = [str(call.exception()) for call in calls if call.exception()]
    assert not errors, "\n".join(errors)
