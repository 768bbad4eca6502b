"""How the entrance configures AsyncSSH, and the few places where it reaches below its documented interface.

tests/unit/mesh/entrance fails if a release of the library changes one of these places.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import override

import asyncssh
from asyncssh.constants import MSG_IGNORE
from asyncssh.packet import SSHPacketLogger

from proconsul.mesh.entrance.limits import EntranceLimits
from proconsul.util.command_errors import CommandError

KEY_EXCHANGES = ("mlkem768x25519-sha256", "curve25519-sha256", "curve25519-sha256@libssh.org")
"""Each costs a stranger's handshake less than a millisecond, unlike the groups of Diffie-Hellman."""
CIPHERS = ("aes128-gcm@openssh.com", "aes256-gcm@openssh.com", "aes256-ctr")
"""CTR is for the libraries of database tools. ChaCha20 is slow in AsyncSSH, and open to Terrapin."""
MACS = ("hmac-sha2-256-etm@openssh.com", "hmac-sha2-512-etm@openssh.com")
SIGNATURES = (
    "ssh-ed25519",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
    "rsa-sha2-512",
    "rsa-sha2-256",
)
PACKET_BYTES = 32 << 10
WINDOW_BYTES = 1 << 20
"""The most that a client may send ahead on one connection. At 40 ms, it allows about 150 Mbit/s."""
_UNSENT_BYTES = {
    "_MAX_UNSENT_CHANNEL_BYTES": 64 << 10,
    "_MAX_UNSENT_BYTES": 512 << 10,
    "_MAX_PREAUTH_UNSENT_BYTES": 16 << 10,
}
"""AsyncSSH queues packets while a client does not read, or does not finish a key exchange. At the first limit
its channels wait, and at the others it disconnects. Its own values are 16, 128 and 1 MiB for each client."""


def read_host_key(text: str) -> asyncssh.SSHKey:
    """Returns the private key of a file's content. Raises `CommandError`."""
    try:
        key = asyncssh.import_private_key(text)
    except ValueError:
        key = None
    if key is None or key.get_algorithm() != "ssh-ed25519":
        raise CommandError(
            "it is not a private Ed25519 key without a passphrase."
            " Create one with `ssh-keygen -t ed25519 -N '' -f FILE`"
        )
    return key


def configure(
    host_key: asyncssh.SSHKey, limits: EntranceLimits
) -> asyncssh.SSHServerConnectionOptions:
    """Limits the library's queues in this process, and returns the options of all connections."""
    for name, size in _UNSENT_BYTES.items():
        setattr(asyncssh.connection, name, min(size, getattr(asyncssh.connection, name)))
    return asyncssh.SSHServerConnectionOptions(
        config=None,
        server_version="proconsul",
        server_host_keys=[host_key],
        kex_algs=KEY_EXCHANGES,
        encryption_algs=CIPHERS,
        mac_algs=MACS,
        compression_algs=["none"],
        pubkey_signature_algs=SIGNATURES,
        public_key_auth=True,
        password_auth=False,
        kbdint_auth=False,
        host_based_auth=False,
        gss_host=None,
        x509_trusted_certs=None,  # The default reads ~/.ssh.
        max_auth_tries=limits.attempts,
        max_sessions=limits.terminals_per_session,
        login_timeout=limits.handshake_s,
        keepalive_interval=limits.keepalive_s,
        keepalive_count_max=3,
        agent_forwarding=False,
        x11_forwarding=False,
        line_editor=False,
        encoding=None,
        window=PACKET_BYTES,  # for terminals
        max_pktsize=PACKET_BYTES,
    )


class KeyOnlyConnection(asyncssh.SSHServerConnection):
    """A connection that parses only the keys that it knows, and notes which one has signed."""

    def __init__(
        self,
        options: asyncssh.SSHServerConnectionOptions,
        owner: asyncssh.SSHServer,
        is_known: Callable[[str, bytes], bool],
    ) -> None:
        """`is_known` gets a user name, and a key as it is on the wire."""
        super().__init__(asyncio.get_running_loop(), options)
        self._protocol_factory = lambda: owner
        self._is_known = is_known
        self.proof: tuple[str, bytes] | None = None
        """The user name and the key of the signature that was verified."""

    @override
    async def reload_config(self) -> None:
        """No option depends on the user. The library would build them all again, in a thread."""

    @override
    def _send_kexinit(self) -> None:
        """Offers OpenSSH only GCM. Older releases would prefer CTR, whose MAC costs as much as all else."""
        if self._client_version.startswith(b"SSH-2.0-OpenSSH"):
            self._enc_algs = [name for name in self._enc_algs if b"-gcm" in name]
        super()._send_kexinit()

    @override
    def _send_packet(
        self, pkttype: int, args: Sequence[bytes], handler: SSHPacketLogger | None = None
    ) -> None:
        """Leaves out the empty packet before each other one. It protects only CBC, and is not free."""
        if pkttype != MSG_IGNORE:
            super()._send_packet(pkttype, args, handler)

    @override
    async def validate_public_key(
        self, username: str, alg: bytes, key_data: bytes, msg: bytes, signature: bytes
    ) -> bool:
        """`msg` is empty if the client only asks whether the key would be accepted."""
        if not self._is_known(username, key_data):
            return False
        is_valid = await super().validate_public_key(username, alg, key_data, msg, signature)
        if is_valid and msg:
            self.proof = username, key_data
        return is_valid


class ForwardChannel(asyncssh.SSHTCPChannel[bytes]):
    """A channel that reports the client's close immediately.

    The library reports it only after all data is read, and drops that data if the client disconnects first.
    OpenSSH does disconnect at that moment, if the service has closed its own direction earlier.
    """

    def __init__(self, connection: asyncssh.SSHServerConnection) -> None:
        loop = asyncio.get_running_loop()
        super().__init__(connection, loop, None, "strict", WINDOW_BYTES, PACKET_BYTES)
        self.set_write_buffer_limits(high=PACKET_BYTES)
        self.on_close: Callable[[], None] = lambda: None

    @override
    def _close_received(self) -> None:
        self.on_close()
