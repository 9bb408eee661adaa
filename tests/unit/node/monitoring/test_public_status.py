"""The admin port shows no text that may name a row."""

from pathlib import Path

import attrs
import pytest

from replog.embedding.runner import _ask_all
from replog.node.deploys.index_scrubber import IndexScrubber
from replog.node.monitoring.public_status import without_data
from replog.wire.status import NodeStatus, ToldEvent, encode_status
from tests.unit.node.in_process_cluster import running_cluster


def test_every_text_that_may_name_a_row_is_hidden_and_the_others_stay() -> None:
    secret = "users['ann'] differs"
    reasons = {"trial_warned": secret, "migration_paused": secret, "index_mismatch": secret, "link_dial": "refused"}
    events = [ToldEvent(at_ms=1, level="info", event=name, facts={"reason": text}) for name, text in reasons.items()]
    status = NodeStatus(node="n1", cluster_id="ab", problem=f"{secret}; its clock is ahead", events=events)
    versions = attrs.evolve(status.versions, migration_error=secret, code_problem=secret, index_problem=secret)
    shown = encode_status(without_data(attrs.evolve(status, versions=versions))).decode()
    assert ("'ann'" in shown, "refused" in shown, "its clock is ahead" in shown) == (False, True, True)


def test_a_healthy_status_is_unchanged() -> None:
    status = NodeStatus(node="n1", cluster_id="ab")
    assert without_data(status) == status


async def test_the_cluster_report_of_the_admin_port_names_no_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(IndexScrubber, "problem", "the index by_name does not match users['secret']")
    async with running_cluster(tmp_path, count=1) as cluster:
        node = cluster[1].node
        assert "secret" in node.status().versions.index_problem
        shown = await _ask_all(node.transport.trust, cluster.endpoints)
    assert shown["nodes"]["n1"]["versions"]["index_problem"]
    assert "secret" not in str(shown)
