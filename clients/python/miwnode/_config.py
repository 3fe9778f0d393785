"""A client's settings, from its arguments and the MIW_* variables."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Union
from urllib.parse import urlsplit

from ._errors import ConfigError
from ._time import check_seconds, parse_duration

Path = Union[str, "os.PathLike[str]"]

_MAX_FILE_SIZE = 64 << 20
_MIN_TOKEN_LENGTH = 16


@dataclass(frozen=True)
class Address:
    text: str  # as the user gave it
    scheme: str  # unix, http or https
    path: str  # of the socket, or the prefix of the routes
    host: str = "miwnode"
    port: int = 80


class Config:
    def __init__(
        self,
        addrs: Path | Sequence[Path] | None,
        token: str | None,
        token_file: Path | None,
        tls_ca: Path | None,
        timeout: float | None,
        watch: bool | None,
    ) -> None:
        env = os.environ.get
        if addrs is None:
            addrs = env("MIW_ADDR") or [
                os.path.join(env("MIW_DATA_DIR") or "miw-data", "miw.sock")]
        if isinstance(addrs, str):
            addrs = [a.strip() for a in addrs.split(",")]
        elif isinstance(addrs, os.PathLike):
            addrs = [addrs]
        self.addrs = [_parse_address(os.fspath(a)) for a in addrs]
        if not self.addrs:
            raise ConfigError("addrs is empty: give at least one address")

        if token is not None and token_file is not None:
            raise ConfigError("give token or token_file, not both")
        if token is None and token_file is None:
            token_file = env("MIW_API_TOKEN_FILE")
        self._token_file = _absolute(token_file) if token_file else None
        self.token = token and _check_token("token", token)
        self.reload_token()

        if tls_ca is None:
            tls_ca = env("MIW_TLS_CA")
        self._uses_tls = any(a.scheme == "https" for a in self.addrs)
        self._ca = _read_ca(tls_ca) if self._uses_tls and tls_ca else None

        if timeout is None:
            timeout = parse_duration("MIW_TIMEOUT", env("MIW_TIMEOUT") or "5s")
        self.timeout = check_seconds("timeout", timeout)
        if not timeout:
            raise ConfigError("the client's timeout is 0: it must be positive")

        if watch is None:
            watch = _parse_boolean("MIW_WATCH", env("MIW_WATCH") or "true")
        if not isinstance(watch, bool):
            raise ConfigError(f"watch is {watch!r}: it must be True or False")
        self.watch = watch

    def new_tls_context(self) -> ssl.SSLContext | None:
        """Return a context for this process, if an address needs one.

        One from before gevent patched ssl is unusable, and gunicorn's workers
        patch it after the fork.
        """
        return _tls_context(self._ca) if self._uses_tls else None

    def reload_token(self) -> None:
        """Read the first token of the token file, if there is a file."""
        if not self._token_file:
            return
        where = f"token file {self._token_file}"
        text = _read_text("token file", self._token_file)
        has_comments = "\n" in text.strip()  # a lone token may start with #
        tokens = [
            _check_token(f"{where} line {number}", line)
            for number, line in enumerate(map(str.strip, text.split("\n")), 1)
            if line and not (has_comments and line.startswith("#"))
        ]
        if not tokens:
            raise ConfigError(
                f"{where} holds no token (miwnode keygen creates one)")
        self.token = tokens[0]


def _absolute(path: Path) -> str:
    # The program may change its directory later.
    path = os.path.expanduser(path)
    return path if os.path.isabs(path) else os.path.join(os.getcwd(), path)


def _parse_boolean(name: str, text: str) -> bool:
    """Accept the spellings that a node and the Go client do."""
    if text in ("true", "True", "TRUE", "t", "T", "1"):
        return True
    if text in ("false", "False", "FALSE", "f", "F", "0"):
        return False
    raise ConfigError(f"{name} is {text!r}: it must be true or false")


def _parse_address(text: str) -> Address:
    path = text.removeprefix("unix://")
    if not path:
        raise ConfigError(
            "an address is empty: give a Unix socket's path or an http(s) URL")
    if re.fullmatch(r"[^/]*:\d+", text):
        raise ConfigError(
            f"address {text!r}: did you mean http://{text} or https://{text}?")
    if "://" not in path:
        return Address(text, "unix", _absolute(path))
    try:
        url = urlsplit(text)
        port = url.port or (443 if url.scheme == "https" else 80)
    except ValueError as e:
        raise ConfigError(f"address {text!r}: {e}") from None
    if url.scheme not in ("http", "https"):
        raise ConfigError(
            f"address {text!r}: it must be a Unix socket's path, unix://PATH "
            "or an http(s) URL")
    if (not url.hostname or url.query or "@" in url.netloc
            or not re.fullmatch("[!-~]+", text)):
        raise ConfigError(
            f"address {text!r}: a URL must be ASCII and have a host, and no "
            "query, user or blank")
    return Address(text, url.scheme, url.path.rstrip("/"), url.hostname, port)


def _check_token(where: str, token: str) -> str:
    if len(token) < _MIN_TOKEN_LENGTH or not re.fullmatch("[!-~]+", token):
        raise ConfigError(
            f"{where}: a token must be at least {_MIN_TOKEN_LENGTH} printable "
            "ASCII characters without blanks (miwnode keygen creates one)")
    return token


def _read_ca(path: Path) -> str:
    """Return a file's certificates. A worker may not be able to read it."""
    text = _read_text("TLS CA", _absolute(path))
    ca = "\n".join(re.findall(
        "(?s)-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", text))
    try:
        _tls_context(ca)
    except (ssl.SSLError, TypeError, ValueError):
        raise ConfigError(f"TLS CA {path} holds no PEM certificate") from None
    return ca


def _tls_context(ca: str | None) -> ssl.SSLContext:
    if ca is None:
        return ssl.create_default_context()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=ca)
    return context


def _read_text(what: str, path: str) -> str:
    """Read a file in any of the encodings that a node accepts."""
    try:
        with open(path, "rb") as f:
            data = f.read(_MAX_FILE_SIZE + 1)
    except OSError as e:
        raise ConfigError(f"{what} {path}: {e.strerror}") from None
    if len(data) > _MAX_FILE_SIZE:
        raise ConfigError(f"{what} {path} is larger than 64 MiB")
    text = data.decode("utf-8", "replace")
    for codec in ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be"):
        if re.match("[\x01-\x7f\ufeff]", data[:4].decode(codec, "replace")):
            text = data.decode(codec, "ignore")
            break
    return re.sub("\r\n?", "\n", text).replace("\ufeff", "")
