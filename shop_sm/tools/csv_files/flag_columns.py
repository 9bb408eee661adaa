"""Recognise an ignored column by its cells: yes and no that may exclude rows, or numbers of unknown meaning."""

import re
from collections.abc import Collection

import attrs

from .formula_escaping import keyword
from .number_and_date_parsing import is_figure, is_number
from .order_states import NO
from .table import key_of

YES_WORDS = frozenset({"yes", "y", "true", "1", "x", "ja", "wahr", "oui", "si", "sim", "active", "published"})
NO_WORDS = NO | {"", "nein", "falsch", "non", "nee", "nao", "inactive", "draft", "archived", "private"}
LABEL_HEADER = re.compile(
    r"\b(id|no|nr|num|number|nummer|code|ref|reference|index|line|row|pos|position|item|zip|postal|plz|phone|mobile|tel"
    r"|telephone|telefon|fax|ean|upc|gtin|isbn|barcode|sku|date|year|quarter|month|week|weekday|day|days|hour|age"
    r"|store|branch|till|register|aisle|bin|size|weight|grams|kg|length|width|height|rating|category|postcode|zipcode"
    r"|cost|taxonomy|unnamed)( [0-9]+)?$|#$"
)
"""Matches the last word of a header whose numbers name or describe something, and are neither money nor stock."""
LABEL_CELL = re.compile("0[0-9]+|[0-9]{10,}")


@attrs.frozen
class Flags:
    """Patterns that are searched in a header. A column that fits none is in doubt if it has both yes and no.

    Attributes:
        positive: A no excludes the row.
        negative: A yes excludes the row.
        harmless: The column excludes no row, or another check reads it.
    """

    positive: str
    negative: str
    harmless: str

    def is_negative(self, header: str) -> bool:
        return bool(re.search(self.negative, key_of(header)))

    def may_exclude(self, header: str, cells: Collection[str]) -> bool:
        """Return whether a column with these distinct cells, including an empty one, may exclude a row."""
        words = set(map(keyword, cells))
        if not words <= YES_WORDS | NO_WORDS:
            return False
        has_yes = not words.isdisjoint(YES_WORDS)
        has_no = not words.isdisjoint(NO_WORDS)
        if self.is_negative(header):
            return has_yes
        if re.search(self.positive, key_of(header)):
            return has_no and words != {""}
        return has_yes and has_no and words != {"1", ""} and not re.search(self.harmless, key_of(header))


def has_unknown_numbers(header: str, cells: Collection[str]) -> bool:
    """Return whether a column with these distinct cells has only numbers, and nothing shows that they are labels."""
    words = re.findall("[A-Z]?[a-z]+|[A-Z]+(?![a-z])|[0-9]+|#", header.partition("(")[0])
    has_label_header = LABEL_HEADER.search(" ".join(words).lower())
    if has_label_header or any(map(LABEL_CELL.fullmatch, cells)):
        return False
    filled = [cell for cell in cells if keyword(cell) not in NO_WORDS]
    are_numbers = all(is_number(cell.removesuffix("%")) for cell in filled)
    return are_numbers and any(map(is_figure, filled))


PRODUCT_FLAGS = Flags(
    positive="active|aktiv|publish|enabled|visible|online|forsale|listed|available",
    negative="inactive|inaktiv|unpublished|unlisted|unavailable|disabled|discontinued|hidden|archived|deleted|draft",
    harmless="tax|featured|shipping|weight|gift|review|organic|vegan|fragile|position|^id$|new$",
)
ORDER_FLAGS = Flags(
    positive="^(is)?valid$",
    negative="^(is)?test|test$|demo|sandbox|deleted|fraud|draft",
    harmless="gift|marketing|newsletter|tax|ship|sent|fulfil|deliver|dispatch|paid|bezahlt|cancel|void|refund|return"
    "|customer|member|guest|line|index|weight|discount|^id$",
)
