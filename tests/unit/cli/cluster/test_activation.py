"""What ``replog upgrade activate`` says when it is interrupted."""

import pytest

from replog.cli.cluster import activation


def test_an_interrupted_activation_says_how_to_stop_it(monkeypatch, capsys):
    async def interrupted(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(activation, "request_upgrade", interrupted)
    with pytest.raises(KeyboardInterrupt):
        activation.activate(2)
    assert "`replog upgrade abort`" in " ".join(capsys.readouterr().err.split())
