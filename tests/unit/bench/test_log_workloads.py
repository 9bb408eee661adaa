"""The readers of ``bench log`` accept only the records that were appended."""

import asyncio
from types import SimpleNamespace

import pytest

from bench.apps.log_workloads import CheckedReader, OnRecord
from bench.errors import WrongResult


async def read_three(positions: list[int], value: bytes) -> float:
    async def follow(_after: int, on_record: OnRecord) -> None:
        for position in positions:
            on_record(position, value)
            await asyncio.sleep(0)

    return await CheckedReader(SimpleNamespace(follow=follow), 0, b"right").arrival_s(3)


def test_a_reader_reports_when_the_last_record_arrived() -> None:
    assert asyncio.run(read_three([1, 2, 3], b"right")) > 0


@pytest.mark.parametrize(
    ("positions", "value"),
    [([1, 3, 4], b"right"), ([1, 1, 3], b"right"), ([2, 1, 3], b"right"), ([1, 2], b"right"), ([1, 2, 3], b"wrong")],
    ids=["lost", "doubled", "reordered", "stopped", "changed"],
)
def test_a_wrong_delivery_fails_the_benchmark(positions: list[int], value: bytes) -> None:
    with pytest.raises(WrongResult):
        asyncio.run(read_three(positions, value))
