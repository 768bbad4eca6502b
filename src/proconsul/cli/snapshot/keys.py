"""The flags that name the keys of encrypted snapshots."""

from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.runtime import text_file
from proconsul.runtime.age import AgeError, AgeIdentities, AgeRecipients, is_private_key, key_lines
from proconsul.util.command_errors import CommandError, error_prefix, file_errors

ENCRYPT_FLAG = strings_flag(
    "encrypt-to", "A public key of age or SSH, or a file with one on each line. May be repeated."
)
DECRYPT_FLAG = string_flag(
    "decrypt-with",
    "The file with the private key of an encrypted snapshot, or - for standard input. The key is"
    " neither sent nor stored.",
)


def read_recipients(parsed: Parsed) -> AgeRecipients | None:
    """Returns the public keys of `-encrypt-to`, or None without that flag. Raises `CommandError`."""
    keys = []
    for value in parsed["encrypt-to"]:
        is_key = value.startswith("age1") and value.isalnum()
        if is_key or (value.startswith("ssh-") and " " in value) or is_private_key(value):
            keys.append(value)
        elif lines := key_lines(_read("-encrypt-to", value)):
            keys += lines
        else:
            raise CommandError(f"Invalid -encrypt-to: {value} has no public key")
    try:
        return AgeRecipients(keys) if keys else None
    except AgeError as error:
        raise CommandError(
            f"Invalid -encrypt-to: {error}. `age-keygen -y FILE` prints the public key"
        ) from None


def read_identities(parsed: Parsed) -> AgeIdentities | None:
    """Returns the private keys of `-decrypt-with`, or None without that flag. Raises `CommandError`."""
    if (source := parsed.given.get("decrypt-with")) is None:
        return None
    if is_private_key(source):
        raise CommandError(
            "Other users can see a key among the arguments: give -decrypt-with a file, or -"
        )
    with error_prefix(f"Invalid -decrypt-with {source}", AgeError):
        return AgeIdentities(_read("-decrypt-with", source))


def _read(flag: str, source: str) -> str:
    if not source:
        raise CommandError(f"{flag} is empty: give it a value")
    with file_errors(f"Error reading {flag}", source):
        return text_file.read_argument(source, lossy=True)
