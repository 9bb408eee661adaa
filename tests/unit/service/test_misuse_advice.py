"""The error of a common slip names the right spelling, except in a command, which can store the text."""

from __future__ import annotations

from datetime import timedelta

import pydantic
import pytest

import replog
from replog.testing import Sandbox


class App(replog.Service):
    rows = replog.Table[tuple[str, int], str]()
    by_text = rows.index(lambda row: (row, len(row)))

    def _select(self, source: str, keyword: str) -> str:
        try:
            return repr(list(getattr(self, source).scan(**{keyword: "q"})))
        except TypeError as error:
            return str(error)

    @replog.query
    def ask(self, source: str, keyword: str) -> str:
        return self._select(source, keyword)

    @replog.command
    def run(self, source: str, keyword: str) -> str:
        return self._select(source, keyword)

    @replog.command
    def plain(self, count: int) -> str:
        try:
            self.after(timedelta(1), App.plain, count, timeout=5)
        except TypeError as error:
            return str(error)
        return ""

    @replog.command
    def validated(self, count: pydantic.StrictInt) -> None: ...

    @replog.command
    def wait(self, count: int, timeout: int) -> None: ...


@pytest.mark.parametrize("method", [App.plain, App.validated])
@pytest.mark.parametrize("option", ["timeout", "consistency", "min_slot", "idempotency_key"])
def test_an_option_among_the_arguments_names_with_options(method, option):
    with pytest.raises(TypeError, match=rf"with_options\({option}="):
        Sandbox(App()).call(method, 1, **{option: 5})


def test_a_parameter_with_the_name_of_an_option_gets_no_advice():
    with pytest.raises(TypeError, match=r"'count'$"):
        Sandbox(App()).call(App.wait, timeout=5)


def test_the_first_item_of_a_tuple_suggests_a_tuple():
    sandbox = Sandbox(App())
    for source, keyword in [("rows", "prefix"), ("rows", "start"), ("rows", "stop")]:
        assert "('q',)" in sandbox.call(App.ask, source, keyword)
    with pytest.raises(TypeError, match=r"\('q',\)"):
        App.rows.under("q")


def test_a_command_keeps_its_results():
    sandbox = Sandbox(App())
    assert sandbox.call(App.plain, 1).endswith("'timeout'")
    assert sandbox.call(App.run, "rows", "prefix").endswith("not str ('q')")
    assert sandbox.call(App.run, "by_text", "prefix") == sandbox.call(App.ask, "by_text", "prefix") == "[]"
