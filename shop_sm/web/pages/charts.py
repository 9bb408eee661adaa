"""Render charts as inline SVG, without JavaScript. The page's style sheet supplies the colours."""

import datetime
from collections.abc import Sequence

from markupsafe import Markup

from shop_sm.model.money import format_money

EPOCH = datetime.date(1970, 1, 1)
WIDTH = 720
HEIGHT = 180
LEFT = 4
BOTTOM = 28
TOP = 34


def _value_anchor(index: int, bar_count: int) -> str:
    """Choose how the label of a bar is aligned, so that it stays inside the chart."""
    if index < 4:
        return "start"
    if index > bar_count - 5:
        return "end"
    return "middle"


def bars(days: Sequence[tuple[int, int]], currency: str) -> Markup:
    """Render a bar chart of revenue by day, with a zero baseline and value labels on the best and the last day."""
    most = max((amount for _, amount in days), default=0)
    step = (WIDTH - 2 * LEFT) / max(len(days), 1)
    plot_height = HEIGHT - BOTTOM - TOP
    parts = []
    best = next((index for index, (_, amount) in enumerate(days) if amount == most and most), -1)
    for index, (day, amount) in enumerate(days):
        height = amount / most * plot_height if most else 0
        x = LEFT + index * step
        y = HEIGHT - BOTTOM - height
        date = EPOCH + datetime.timedelta(days=day)
        text = f"{date.day} {date:%B}: {format_money(amount, currency)}"
        parts.append(
            f'<rect x="{x + 2:.1f}" y="{y:.1f}" width="{step - 4:.1f}" height="{max(height, 1):.1f}" rx="2">'
            f"<title>{text}</title></rect>"
        )
        is_today = index == len(days) - 1
        if (index == best or is_today) and amount:
            anchor = _value_anchor(index, len(days))
            at = {"start": x + 2, "end": x + step - 2, "middle": x + step / 2}[anchor]
            label = format_money(amount, currency)
            parts.append(f'<text class="value" x="{at:.1f}" y="{y - 7:.1f}" text-anchor="{anchor}">{label}</text>')
        if index % 7 == len(days) % 7 or is_today:
            anchor = "end" if is_today else "middle"
            at = x + step - 2 if anchor == "end" else x + step / 2
            name = "today" if is_today else f"{date.day} {date:%b}"
            parts.append(f'<text x="{at:.1f}" y="{HEIGHT - 7}" text-anchor="{anchor}">{name}</text>')
    line = f'<path class="zero" d="M{LEFT} {HEIGHT - BOTTOM + 0.5}H{WIDTH - LEFT}"/>'
    label = f"Revenue of the last {len(days)} days"
    body = "".join(parts)
    return Markup(
        f'<svg class="plot" viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="{label}">{line}{body}</svg>'
    )
