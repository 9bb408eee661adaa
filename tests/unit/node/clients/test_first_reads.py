"""The reads of a new cluster, whose log has yet to set its versions."""

import msgspec
import pytest

from replog.apply.deploys.schema_query import SCHEMA_QUERY, SchemaAnswer, SchemaRequest
from replog.apply.deploys.versions import BASE_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION, Versions
from replog.wire.client_messages import Query, QueryAnswers
from tests.unit.apply.accounts import AccountsV2
from tests.unit.node.drivers import Drivers


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    ("founding", "versions"),
    [
        (NEWEST_CLUSTER_VERSION, Versions(NEWEST_CLUSTER_VERSION, 2, first_machine=2)),
        (BASE_CLUSTER_VERSION, Versions(NEWEST_CLUSTER_VERSION, 1)),
    ],
)
def test_the_first_answer_has_the_versions_of_the_first_command(count: int, founding: int, versions: Versions) -> None:
    cluster = Drivers(count, lambda _clock: AccountsV2(), founding)
    request = SCHEMA_QUERY + msgspec.msgpack.encode(SchemaRequest("description"))
    for number in range(1_000):
        cluster.clock.now_s += 0.005
        for node in cluster.nodes:
            node.request(Query(number, False, [request]))
            node.turn()
        if answers := [found for node in cluster.nodes for found in node.received(QueryAnswers)]:
            break
    assert msgspec.msgpack.decode(answers[0].answers[0], type=SchemaAnswer).versions == versions
