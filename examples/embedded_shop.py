"""Embed three replicas of the shop, and place one order before their leader stops and one after."""

import logging
import tempfile

import structlog
import trio

import replog
from replog.ports import free_ports
from shop_sm import Shop, ShopClient


async def main(folder: str) -> None:
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
    stop = {node: trio.Event() for node in members}
    stopped = trio.Event()

    async def serve(node: str, task_status: trio.TaskStatus[replog.EmbeddedReplica]) -> None:
        # This cluster is new on every run. In production, format each directory once, and never at startup:
        # a replica that starts empty again has forgotten its votes, and could undo an acknowledged order.
        replog.format_directory(f"{folder}/{node}", node=node, members=members, cluster="shop")
        async with replog.open_replica(replog.ReplicaConfig(data_dir=f"{folder}/{node}"), Shop()) as replica:
            task_status.started(replica)
            await stop[node].wait()
        stopped.set()

    async with trio.open_nursery() as nursery:
        replicas = {node: await nursery.start(serve, node) for node in members}
        shop = ShopClient(replicas["n1"])  # any replica sends its commands to the leader
        await shop.put_product("tea", "Green tea", 250, "USD")
        await shop.adjust_stock("tea", 100, "delivery-1")
        await shop.register_customer("ann", "Ann")
        await shop.place_order("o-1", "ann", [("tea", 2)])

        while not (leader := replicas["n1"].status().leader):  # noqa: ASYNC110 - empty only during an election
            await trio.sleep(0.05)
        stop[leader].set()
        await stopped.wait()
        print(f"placed o-1, then stopped the leader {leader}")

        survivors = [node for node in members if node != leader]
        await ShopClient(replicas[survivors[0]]).place_order("o-2", "ann", [("tea", 3)])
        for node in survivors:
            for order in (await ShopClient(replicas[node]).orders_by_id(["o-1", "o-2"])).values():
                print(f"{node} has {order.order}: {order.units} units, {order.total_minor / 100:.2f} USD")
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    with tempfile.TemporaryDirectory() as temporary:
        trio.run(main, temporary)
