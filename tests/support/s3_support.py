"""Runs SeaweedFS as an S3 server that requires credentials, with TLS on a second port."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import botocore.session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from proconsul.dev.ports import free_port
from tests.interop.agent_support import free_address, until
from tests.support import peers
from tests.support.certs import TestAuthority

BUCKET = "backups"
KEY_ID = "KEYOFTHETESTS"
SECRET = "secret/of+the-tests"


class S3Server(NamedTuple):
    process: subprocess.Popen[bytes]
    client: Any
    settings: dict[str, Any]
    """`snapshot_agent.aws_storage`"""

    def objects(self) -> set[str]:
        listing = self.client.list_objects_v2(Bucket=BUCKET)
        return {entry["Key"] for entry in listing.get("Contents", ())}


@contextmanager
def s3_server(path: Path) -> Iterator[S3Server]:
    """Yields when the bucket accepts objects."""
    program = peers.seaweedfs()
    host = free_address()
    path.mkdir()
    files = TestAuthority(path).issue("s3", [host])
    keys = [{"accessKey": KEY_ID, "secretKey": SECRET}]
    identity = {"name": "tests", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
    (path / "s3.json").write_text(json.dumps({"identities": [identity]}))
    (path / "master.toml").write_text("[master.volume_growth]\ncopy_1 = 1\n")
    # It names sockets in /tmp after these ports, so they must differ between instances.
    ports = {part: free_port() for part in ("master", "volume", "filer", "s3")}
    command = [
        program, "server", "-dir=.", f"-ip={host}", f"-ip.bind={host}", "-master.peers=none",
        "-master.volumeSizeLimitMB=256", "-volume.max=30", "-volume.minFreeSpace=0",
        "-filer.localSocket=filer.sock", "-s3", "-s3.localSocket=s3.sock", "-s3.config=s3.json",
        "-s3.port.https=8334", f"-s3.cert.file={files.certificate}", f"-s3.key.file={files.key}",
        *(f"-{part}.port.grpc={port}" for part, port in ports.items()),
    ]  # fmt: skip
    client = botocore.session.get_session().create_client(
        "s3", endpoint_url=f"http://{host}:8333", aws_access_key_id=KEY_ID,
        aws_secret_access_key=SECRET, config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )  # fmt: skip
    settings = {
        "s3_bucket": BUCKET, "s3_endpoint": f"https://{host}:8334", "s3_ca_file": files.ca,
        "access_key_id": KEY_ID, "secret_access_key": SECRET,
    }  # fmt: skip

    def attempt(call: Any, **arguments: Any) -> Any:
        try:
            return call(Bucket=BUCKET, **arguments)
        except (BotoCoreError, ClientError) as error:
            raise AssertionError(error) from None

    with (
        (path / "log").open("wb") as log,
        subprocess.Popen(command, cwd=path, stdout=log, stderr=log) as process,
        closing(client),
    ):
        try:
            until(lambda: attempt(client.create_bucket), interval_s=0.2)
            until(lambda: attempt(client.put_object, Key="first", Body=b"x"), interval_s=0.2)
            yield S3Server(process, client, settings)
        finally:
            process.kill()
            for part, port in ports.items():
                Path(f"/tmp/seaweedfs-{part}-grpc-{port}.sock").unlink(missing_ok=True)
