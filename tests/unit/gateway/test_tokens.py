"""The tokens file."""

from pathlib import Path

import pytest
from starlette.requests import Request
from structlog.testing import capture_logs

from replog import ConfigError
from replog.gateway import Caller
from replog.gateway.tokens import TokenFile

SECRET = "s3cret-0123456789"
ENTRY = f'[ann]\ntoken = "{SECRET}"\nroles = ["read"]\n'


def caller_for(tokens: TokenFile, authorization: str) -> Caller | None:
    return tokens(Request({"type": "http", "headers": [(b"authorization", authorization.encode())]}))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_read(tmp_path: Path, encoding: str) -> None:
    (path := tmp_path / "tokens").write_text(ENTRY, encoding, newline="\r\n")
    assert caller_for(TokenFile(path), f"bearer  {SECRET}") == Caller("ann", ["read"])


@pytest.mark.parametrize(
    "header", ["", SECRET, "Bearer", f"Token {SECRET}", f"Bearer {SECRET}x", "Basic é", "Basic /w=="]
)
def test_other_credentials_name_no_caller(tmp_path: Path, header: str) -> None:
    (path := tmp_path / "tokens").write_text(ENTRY)
    assert caller_for(TokenFile(path), header) is None


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("", "no token"),
        (f"{SECRET} read", "line 1"),
        (f'{SECRET} = ["read"]', "entry 1"),
        (f'[{SECRET}]\nroles = ["read"]', "entry 1"),
        (ENTRY.replace('"s3', "“s3"), "line 2"),
        (ENTRY.replace("roles", "role"), "roles"),
        (ENTRY.replace("read", "admin"), "roles"),
        (ENTRY.replace('["read"]', '"read"'), "list"),
        (ENTRY.replace("0123456789", ""), "16"),
        (ENTRY.replace("ann", "ann.eu"), "quotes"),
        (ENTRY + ENTRY, "repeats"),
        (ENTRY + ENTRY.replace("ann", "bob"), "same token"),
    ],
)
def test_a_mistake_is_named_without_the_token(tmp_path: Path, text: str, named: str) -> None:
    (path := tmp_path / "tokens").write_text(text)
    with pytest.raises(ConfigError) as caught:
        TokenFile(path)
    message = str(caught.value).replace(str(path), "")
    assert named in message
    assert "s3cret" not in message


@pytest.mark.parametrize("text", ["", "# nobody\n", ENTRY + "[bob]\n"])
def test_an_empty_or_invalid_file_refuses_everyone_and_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    monkeypatch.setattr("replog.gateway.tokens.RELOAD_INTERVAL_S", 0.0)
    (path := tmp_path / "tokens").write_text(ENTRY)
    tokens = TokenFile(path)
    path.write_text(text)
    with capture_logs() as lines:
        assert [caller_for(tokens, f"Bearer {SECRET}") for _ in range(3)] == [None] * 3
    assert [line["event"] for line in lines] == ["gateway_tokens_refused"]
    path.write_text(ENTRY)
    assert caller_for(tokens, f"Bearer {SECRET}")
