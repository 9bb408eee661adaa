"""Ask the shop what the stock figures of a product file would do, and explain that to the merchant."""

from collections import Counter
from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from replog.errors import CommandFailed, Refused
from shop_sm.answers import FigureEffect, FigureEffects, PendingGoods, Verdict
from shop_sm.client import page
from shop_sm.commands import ImportDatedProduct, ImportFigure, ImportProduct
from shop_sm.handlers.stock_figures import OUTDATED
from shop_sm.limits import ADJUSTMENT_MAX
from shop_sm.queries import FigureEffectsQuery, PendingGoodsQuery, Query
from shop_sm.results import NeedsFinalize

from .concurrent_requests import Sender, batches, for_each
from .csv_files.derived_skus import Catalogue
from .csv_files.import_diagnostics import LineMessages
from .csv_files.products import FileProduct, ProductFile
from .similar_products import SimilarProducts

NEEDS_UPGRADE = f"nothing was imported: {NeedsFinalize()}, or add `--column stock=` to leave the stock as it is"
ABOUT_OUTDATED_STOCK = f"{OUTDATED}; export the products again, or add `--column stock=` to leave the stock as it is"
SETTING = (Verdict.FIRST, Verdict.NEW, Verdict.CONFIRMED)
IN_DOUBT = (Verdict.REPEATED, Verdict.REVERTED)
MAY_BE_SAVED_AGAIN = (
    "an earlier file had the same figure although the stock may have changed since, so this may be an old export that "
    "was saved again; the lower stock stays until a new export has another figure, or until a count"
)
ABOUT_VERDICT = {
    Verdict.REPEATED: MAY_BE_SAVED_AGAIN,
    Verdict.REVERTED: MAY_BE_SAVED_AGAIN,
    Verdict.OLDER_FILE: "the stock is skipped, because it comes from a newer file than this one",
    Verdict.ADJUSTED_HERE: (
        "the stock is skipped, because it was adjusted or counted here; "
        "change it with `shop stock adjust` or --counted-as"
    ),
    Verdict.OWN_EXPORT: (
        "the stock is skipped, because this shop's own export never resets it; "
        "change it with `shop stock adjust` or --counted-as"
    ),
}
"""The note for a product whose stock does not follow its figure."""
ABOUT_KNOWN_FIGURE = "the mark stays, because this file is no newer than the last imports; export the products again"
ABOUT_UNCLEAR_ORDERS = (
    "the old shop may have subtracted or cancelled these pending orders already; "
    "export the orders with all statuses and then the products, and import both"
)
ABOUT_RESTOCKED = (
    "goods of an imported order were restocked here, and the figure replaces that; "
    "restock them in the old shop too, and export the products again"
)


class StockUpdate:
    """The stock figures of a file that was saved at ``saved_ms``.

    Attributes:
        effects: What ``compare`` found that each figure does, by line number.
    """

    def __init__(self, sender: Sender, file: ProductFile, saved_ms: int) -> None:
        self._sender = sender
        self._file = file
        self._saved_ms = saved_ms
        self._figures: dict[int, ImportFigure] = {}  # by line number
        self._is_upgrading = False  # whether the shop still lacks cluster version 18
        self.effects: dict[int, FigureEffect] = {}

    @property
    def needs_time(self) -> bool:
        """Whether the file's time matters for any figure."""
        return any(one.verdict not in (Verdict.ADJUSTED_HERE, Verdict.OWN_EXPORT) for one in self.effects.values())

    @property
    def lines_to_write(self) -> set[int]:
        return {line for line, effect in self.effects.items() if effect.verdict in SETTING + IN_DOUBT}

    async def compare(self, catalogue: Catalogue) -> None:
        """Read the effects. Raises ``Refused`` if the leader cannot answer."""
        stocked = [one for one in self._file.products if one.stock is not None]
        if not stocked:
            return
        try:
            await self._compare(stocked, catalogue)
        except CommandFailed:  # a node of release 0.14 cannot decode the queries
            if self._file.is_woocommerce or any(one.product.sku in catalogue for one in stocked):
                raise Refused(NEEDS_UPGRADE) from None
            for one in stocked:
                units = one.stock or 0
                self._figures[one.line] = ImportFigure(one.product, stock=units, saved_ms=self._saved_ms)
                self.effects[one.line] = FigureEffect(Verdict.FIRST, units, units)

    async def _compare(self, stocked: list[FileProduct], catalogue: Catalogue) -> None:
        pending_units, unclear_skus = await self._pending_units(catalogue)
        for one in stocked:
            sku = one.product.sku
            self._figures[one.line] = ImportFigure(
                one.product,
                stock=one.stock,
                saved_ms=self._saved_ms,
                pending_units=min(pending_units[sku], ADJUSTMENT_MAX),
                may_be_too_low=sku in unclear_skus,
                is_own_export=self._file.is_own_export,
                file_digest=self._file.digest,
            )
        await self._read_effects(list(self._figures))
        is_new_export = self._is_new_export()
        if is_new_export is not None:
            lines = self._lines_with(*IN_DOUBT) if is_new_export else self._lines_with(Verdict.CONFIRMED)
            for line in lines:
                self._figures[line] = replace(self._figures[line], is_new_export=is_new_export)
            await self._read_effects(lines)

    def _is_new_export(self) -> bool | None:
        """Judge the whole file by its figures. Return None if they do not tell whether it is a new export.

        An old export that was saved again has only earlier figures, except for the few that the merchant has edited.
        A merchant may well type in a delivery, so a new export must also show a sale.
        """
        new_count = len(self._lines_with(Verdict.NEW))
        shows_sale = any(effect.has_fallen for effect in self.effects.values())
        if shows_sale and new_count > len(self._lines_with(Verdict.REVERTED)):
            return True
        return False if len(self._lines_with(*IN_DOUBT)) > new_count else None

    async def _pending_units(self, catalogue: Catalogue) -> tuple[Counter[str], set[str]]:
        """Return by SKU the units of imported orders that the figures may include, and the SKUs where that is open."""
        units_by_sku: Counter[str] = Counter()
        unclear_skus: set[str] = set()
        if self._file.is_own_export:
            return units_by_sku, unclear_skus
        pending = await self._ask(PendingGoodsQuery(self._saved_ms, self._file.is_woocommerce), PendingGoods)
        new_products = [one.product for one in self._file.products if one.product.sku not in catalogue]
        products = SimilarProducts([*catalogue.values(), *new_products])
        for line in pending.lines:
            candidates = products.candidates(line.sku, line.name)
            skus = candidates or [line.sku]
            units_by_sku.update(dict.fromkeys(skus, line.units))
            if candidates or not line.is_certain:
                unclear_skus.update(skus)
        return units_by_sku, unclear_skus

    async def _read_effects(self, lines: list[int]) -> None:
        async def read_batch(batch: list[int]) -> None:
            answer = await self._ask(FigureEffectsQuery([self._figures[line] for line in batch]), FigureEffects)
            self.effects.update(zip(batch, answer.effects, strict=True))

        await for_each(batches(lines), read_batch)

    async def _ask[Kind](self, query: Query, kind: type[Kind]) -> Kind:
        try:
            return page(await self._sender.retried(partial(self._sender.shop.ask, query)), kind)
        except ValueError as error:
            raise Refused(f"nothing was imported: {error}") from None

    def _lines_with(self, *verdicts: Verdict) -> list[int]:
        return [line for line in self._figures if self.effects[line].verdict in verdicts]

    async def check_version(self) -> None:
        """Call this before writing. Until the nodes are upgraded, it raises ``Refused`` for all but first figures."""
        if not self.effects or await self._sender.retried(self._sender.shop.takes_newer_figures):
            return
        self._is_upgrading = True
        for line, figure in self._figures.items():
            if self.effects[line].verdict is not Verdict.FIRST or figure.pending_units:
                raise Refused(NEEDS_UPGRADE)

    def with_figure(self, line: int, command: ImportProduct) -> ImportProduct:
        """Add a line's figure to the command that writes its product."""
        figure = self._figures.get(line)
        if figure is None:
            return command
        if self._is_upgrading:
            return ImportDatedProduct(
                command.product, command.is_withdrawn, figure.stock, command.revision, self._saved_ms
            )
        return replace(figure, product=command.product, is_withdrawn=command.is_withdrawn, revision=command.revision)

    def outdated_figures(self) -> LineMessages:
        """Return the lines whose new figure may be older than an imported order."""
        outdated = LineMessages()
        for line in self._lines_with(Verdict.OUTDATED):
            outdated.add(line, f"product {self._figures[line].product.sku}: {ABOUT_OUTDATED_STOCK}")
        return outdated

    def notes(self) -> list[str]:
        """Say what is subtracted from the figures, and name each product whose stock is skipped or in doubt."""
        skus_by_note: dict[str, list[str]] = {}
        for line, figure in self._figures.items():
            for note, product in notes_of(figure, self.effects[line]):
                skus_by_note.setdefault(note, []).append(product)
        return [f"{', '.join(skus)}: {note}" for note, skus in skus_by_note.items()]


def notes_of(figure: ImportFigure, effect: FigureEffect) -> Iterator[tuple[str, str]]:
    """Yield each note on a figure, with the text that names its product there."""
    sku = figure.product.sku
    is_marked_in_doubt = effect.verdict in IN_DOUBT and effect.is_marked
    if is_marked_in_doubt or (effect.verdict in ABOUT_VERDICT and effect.free != effect.free_by_figure):
        yield ABOUT_VERDICT[effect.verdict], sku
    if effect.verdict is Verdict.KNOWN and effect.is_marked:
        yield ABOUT_KNOWN_FIGURE, sku
    if effect.verdict not in SETTING + IN_DOUBT:
        return
    if effect.own_units:
        yield "subtracted from the file's stock for this shop's own orders", f"{effect.own_units:,} of {sku}"
    if figure.pending_units:
        yield "subtracted from the file's stock for the old shop's pending orders", f"{figure.pending_units:,} of {sku}"
    if figure.may_be_too_low:
        yield ABOUT_UNCLEAR_ORDERS, sku
    if effect.is_restocked_here:
        yield ABOUT_RESTOCKED, sku
