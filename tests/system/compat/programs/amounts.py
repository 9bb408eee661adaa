"""A service whose version 2 exists in a faulty and a corrected build. As a program, it fills or prints the table."""

import json
import sys

import replog
import replog.blocking


class Texts(replog.Service):
    amounts = replog.Table[int, str]()

    @replog.command
    def put(self, texts: dict[int, str]) -> None:
        self.amounts.update(texts)

    @replog.query
    def listed(self) -> list[str]:
        return list(self.amounts.values())


class Faulty(replog.Service, version=2, previous=Texts):
    amounts = replog.Table[int, int]()
    amounts.migrate(to=2, old=str, up=int)
    by_amount = amounts.index(str)


class Corrected(replog.Service, version=2, previous=Texts):
    amounts = replog.Table[int, int]()
    amounts.migrate(to=2, old=str, up=lambda text: int(text or 0))
    by_amount = amounts.index(abs, unique=True)

    @replog.query
    def listed(self) -> list[str]:
        return [str(amount) for _, amount in self.by_amount.scan()]


if __name__ == "__main__":
    with replog.blocking.connect(sys.argv[1].split(","), options=replog.ClientOptions(timeout_s=120)) as client:
        if sys.argv[2:]:
            client.call(Texts.put, {key: str(key or "") for key in range(int(sys.argv[2]))})
        print(json.dumps(client.call(Texts.listed)))
