"""Does what a command must not do itself: charges, ships and refunds, and sends the receipts and the nightly report.

The workers print their messages, where a real shop would send emails.
"""

import asyncio
import sys

import replog
from replog.recipes import DoNotRetry

from .partners import Bank, Carrier, Declined
from .shop import Shop

DEV_ENDPOINTS = ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"]


async def charge(client: replog.Client, bank: Bank) -> None:
    async for job in Shop.charges.jobs(client):
        async with job:  # if the block raises, or this process dies, the job runs again
            try:
                job.result = await bank.charge(job.value.customer, job.value.cents, key=job.id)
            except Declined as error:
                raise DoNotRetry from error


async def ship(client: replog.Client, carrier: Carrier) -> None:
    async for job in Shop.shipments.jobs(client):
        async with job:
            try:
                job.result = await carrier.send(job.value.customer, key=job.value.order_id)
            except Declined as error:
                raise DoNotRetry from error


async def refund(client: replog.Client, bank: Bank, carrier: Carrier) -> None:
    async for job in Shop.refunds.jobs(client):
        async with job:  # a dead job may have had its effect, so undo both by their keys
            await carrier.cancel(key=job.value.order_id)
            await bank.void(key=job.value.charge_key)


async def send_receipts(client: replog.Client) -> None:
    async for job in Shop.receipts.jobs(client):
        async with job:
            bill = job.value.bill
            print(f"to {bill.customer}: order {bill.order_id} is paid, ${bill.cents / 100:,.2f}", flush=True)


async def send_reports(client: replog.Client) -> None:
    await client.call(Shop.reports.schedule, "nightly", "5 0 * * *", "owner")  # safe to repeat at every start
    async for job in Shop.reports.jobs(client):
        async with job:
            for day, sales in (await client.call(Shop.recent_sales)).items():
                print(f"to {job.value}: {day} had {sales.orders:,} orders for ${sales.cents / 100:,.2f}", flush=True)


async def work(client: replog.Client, bank: Bank, carrier: Carrier) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(charge(client, bank))
        tasks.create_task(ship(client, carrier))
        tasks.create_task(refund(client, bank, carrier))
        tasks.create_task(send_receipts(client))
        tasks.create_task(send_reports(client))


async def main(endpoints: list[str]) -> None:
    async with replog.connect(endpoints) as client:
        await work(client, Bank(), Carrier())


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:] or DEV_ENDPOINTS))
