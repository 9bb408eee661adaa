"""Find the customer records that may belong to one person.

An import derives a customer's ID from the file's text, while a sign-up stores that text as the name of a random ID.
The shop does not verify a sign-up's name, so only the merchant can decide that two records are the same person.
"""

from collections.abc import Awaitable, Callable

from shop_sm.answers import Answer, CustomerAnswer
from shop_sm.model.validation import normalize_name
from shop_sm.queries import CustomerQuery

from .csv_files.formula_escaping import customer_id, read_text


async def find_namesakes(ask: Callable[[CustomerQuery], Awaitable[Answer]], text: str) -> list[CustomerAnswer]:
    """Return the customers that ``text`` can mean as a login or as a file's spelling, except the one with that ID.

    If ``text`` is an ID, that customer's name is looked up too, and forgotten customers are left out.
    """
    own = await ask(CustomerQuery(text))
    is_id = isinstance(own, CustomerAnswer)
    found = {}
    for spelling in (text, own.name) if isinstance(own, CustomerAnswer) else (text,):
        for query in (CustomerQuery(name=normalize_name(spelling)), CustomerQuery(customer_id(read_text(spelling)))):
            if isinstance(one := await ask(query), CustomerAnswer) and one != own and (one.name or not is_id):
                found[one.customer] = one
    return list(found.values())


def same_person_warning(other: CustomerAnswer) -> str:
    return f"The customer with the ID {other.customer} may be the same person. If so, forget that ID separately."
