"""Read PEM files that an editor or a shell saved with a byte order mark, as UTF-16, or with CR line endings."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from replog.errors import ConfigError
from replog.process.operating_system import create_memory_file
from replog.support.text_file_decoding import TextError, read_text


def pem_in(path: str | Path) -> bytes:
    """Return the content of a PEM file as plain UTF-8. Raise ``OSError`` if it cannot be read."""
    try:
        return read_text(Path(path).absolute()).encode()
    except TextError:  # PEM allows any bytes between its blocks, so the parser decides
        return Path(path).read_bytes()


@contextmanager
def for_openssl(path: str) -> Iterator[str]:
    """Yield a path from which OpenSSL can load the PEM file, since ``ssl`` loads keys only by path.

    A file that needs converting is copied to memory, so that a private key never reaches another disk.

    Raises:
        ConfigError: The file needs converting, and the system has no in-memory files (only Linux has).
        OSError: The file cannot be read.
    """
    content = pem_in(path)
    stored = Path(path).read_bytes()
    if content == stored or content.strip() == stored.replace(b"\r\n", b"\n").strip():
        yield path
        return
    if (descriptor := create_memory_file()) is None:
        raise ConfigError(f"[tls] OpenSSL cannot read {path}; save it as UTF-8 without a byte order mark.")
    with open(descriptor, "wb") as copy:
        copy.write(content)
        copy.flush()
        yield f"/proc/self/fd/{copy.fileno()}"
