"""``Log.extend`` takes only collections whose items and order are plain to see."""

import pydantic
import pytest

import replog
from replog.recipes import Log
from replog.testing import Sandbox


class Numbers(replog.Service):
    plain, validated = Log[int](), Log[pydantic.PositiveInt]()


@pytest.mark.parametrize("name", ["plain", "validated"])
def test_extend_takes_only_a_sequence(name):
    sandbox, log = Sandbox(Numbers()), getattr(Numbers, name)
    for values in ({1: 2}, {1}, b"a"):
        with pytest.raises((TypeError, ValueError)):
            sandbox.call(log.extend, values)
    assert [sandbox.call(log.extend, values) for values in ([1, 2], (3, 4))] == [2, 4]
