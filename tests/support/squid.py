"""Real Squid as a company runs it: a password, only for port 443, and an idle timeout of a minute."""

import hashlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

from proconsul.dev import netns
from proconsul.dev.waiting import until
from tests.support import peers

USER = "factory"
PASSWORD = "s3cret/@ word"
PORT = 3128
_CONFIG = """\
http_port {address}:{port}
visible_hostname proxy
hosts_file {directory}/hosts
dns_nameservers 127.0.0.1
dns_timeout 1 second
auth_param basic program {directory}/basic_ncsa_auth {directory}/passwords
auth_param basic children 1
acl known proxy_auth REQUIRED
acl https port {ports}
http_access deny !known
http_access deny !https
http_access allow CONNECT
http_access deny all
read_timeout 1 minute
cache deny all
cache_mem 0 MB
max_filedescriptors 4096
mime_table /dev/null
icon_directory {directory}
unlinkd_program /bin/true
pinger_enable off
netdb_filename none
pid_filename none
access_log stdio:{directory}/access.log
cache_log {directory}/cache.log
"""


class Squid:
    """It runs in a network namespace, and resolves only the names in its own file."""

    def __init__(self, directory: Path, namespace: str, address: str) -> None:
        self.directory = directory
        self.address = address
        self._namespace = namespace
        self._process: subprocess.Popen[bytes] | None = None

    def url(self, password: str = PASSWORD) -> str:
        return f"http://{USER}:{quote(password, safe='')}@{self.address}:{PORT}"

    def start(self, password: str = PASSWORD, ports: str = "443") -> None:
        directory = self.directory
        digest = hashlib.md5(password.encode(), usedforsecurity=False).hexdigest()
        (directory / "passwords").write_text(f"{USER}:{digest}\n")
        text = _CONFIG.format(directory=directory, address=self.address, port=PORT, ports=ports)
        (directory / "squid.conf").write_text(text)
        for path in directory.iterdir():
            path.chmod(0o777)
        log = directory / "cache.log"
        log.unlink(missing_ok=True)
        argv = [peers.squid(), "-N", "-f", str(directory / "squid.conf")]
        self._process = subprocess.Popen(netns.command(self._namespace, argv))
        until(lambda: log.exists() and "Accepting HTTP" in log.read_text(), accept=bool)

    def stop(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def restart(self, password: str = PASSWORD, ports: str = "443") -> None:
        self.stop()
        self.start(password, ports)


@contextmanager
def running_squid(
    namespace: str, address: str, hosts: Mapping[str, str], ports: str = "443"
) -> Iterator[Squid]:
    """Its files are not in a test's directory, because Squid changes to a user that cannot enter that."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        directory = Path(name)
        directory.chmod(0o777)
        shutil.copy(Path(peers.squid()).parents[1] / "lib/squid/basic_ncsa_auth", directory)
        (directory / "hosts").write_text("".join(f"{ip} {host}\n" for host, ip in hosts.items()))
        squid = Squid(directory, namespace, address)
        try:
            squid.start(ports=ports)
            yield squid
        finally:
            squid.stop()
