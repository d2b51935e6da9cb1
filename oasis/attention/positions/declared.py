"""The layouts that a user declares with `tokens=` and `order=`, which override those that tracing finds."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Union

from ...errors import UserError
from .locate import CROSS, LINE, NO_GRID, OTHER_KEYS, PROMPT, UNTRACED, Location
from .tokens import Cache, Contents, Positions, Tokens

Layouts = Union[Contents, Callable[[str], Union[Contents, list[Contents], None]]]
"""What `tokens=` takes: one layout, or a function that returns that of a module, or one for each of its sequences."""
ANY_FRAMES = -1


class Declarations:
    """The arguments `tokens` and `order` of `watch`; UserError if they are invalid.

    Attributes:
        current: The layout of the module that attends.
    """

    def __init__(self, tokens: Layouts | None, order: Sequence[int] | None) -> None:
        self.tokens, self.order = tokens, order
        if order is not None and (tokens is None or isinstance(tokens, str)):
            raise UserError("order= requires the token grid; also pass tokens=, such as {'video': (13, 30, 45)}")
        if order is not None and (isinstance(order, int) or not _is_size(order)):
            raise UserError(f"invalid order={order!r:.80}; pass token indices, or a window such as (2, 8, 8)")
        self.current: list[Tokens] | Tokens | str | None = None
        self._has_any_frames = False
        if not callable(tokens):
            self._declare(tokens)

    def enter(self, path: str) -> None:
        """Set `current` for a module that attends."""
        if callable(self.tokens):
            self._declare(self.tokens(path))

    def _declare(self, contents: Contents | list[Contents] | None) -> None:
        self._has_any_frames = False
        if contents is None or (isinstance(contents, str) and contents[:1].isalpha()):
            self.current = contents
        else:
            self.current = [*map(self._parse, contents)] if isinstance(contents, list) else self._parse(contents)

    def _parse(self, contents: Contents) -> Tokens:
        if not isinstance(contents, Mapping) or not all(map(_is_size, contents.values())):
            raise UserError(f"invalid tokens={contents!r}; pass a layout such as {{'video': (13, 30, 45)}}")
        sizes = {name: size for name, size in contents.items() if not isinstance(size, int) and ANY_FRAMES in size[:1]}
        self._has_any_frames |= bool(sizes)
        tokens = Tokens.of({**contents, **{name: (1, *size[1:]) for name, size in sizes.items()}})
        return tokens if self.order is None else tokens.sorted_as(self.order)

    def remedy(self, lengths: Collection[int]) -> str:
        """Return the advice for sequences of some lengths whose grid is unknown."""
        counts = f"sequence lengths seen: {' and '.join(map(str, sorted(lengths)))}"
        if isinstance(self.current, Tokens):
            counts = f"tokens= describes {self.current.count} tokens; {counts}"
        example = '"text", {"text": 256, "video": (13, 30, 45)}, or {"video": (-1, 30, 45)} for any number of frames'
        return f"describe the sequence with tokens=, such as {example} ({counts})"

    def apply(
        self, traced: Location, name: str, sequence: int, shape: tuple[int, int, int], start: int | None
    ) -> Location:
        """Return the location of a call under the current declaration. Where both agree, the traced one says more.

        Args:
            traced: What tracing has found.
            name: The module's name, for messages.
            sequence: The index of the call among those of its layer.
            shape: The numbers of sequences, queries and keys.
            start: Where its queries begin if they are a slice that was not traced; None if they cannot be one.
        """
        batch, count, keys = shape
        is_fixed = isinstance(self.current, Tokens) and not self._has_any_frames and self.current.count == keys
        is_untraced = traced.reason in (NO_GRID, UNTRACED)
        if count < keys and (traced.whole is not None or (is_fixed and is_untraced and start is not None)):
            whole = self._apply(traced.whole or Location(reason=NO_GRID), name, 0, (batch, keys, keys))
            own = Location(reason=OTHER_KEYS)
            if traced.whole is not None and not is_fixed:
                own = self._apply(traced, name, sequence, shape)
            start = traced.start if traced.whole else start
            return own._replace(start=start or 0, whole=whole if whole.tokens else None)
        return self._apply(traced, name, sequence, shape)

    def _apply(self, traced: Location, name: str, sequence: int, shape: tuple[int, int, int]) -> Location:
        batch, count, keys = shape
        is_text = isinstance(self.current, str)
        if self.current is None or traced.reason == CROSS or (traced.reason == PROMPT and not is_text):
            return traced
        if keys < count or (is_text and keys > count):
            return Location(reason=OTHER_KEYS)
        tokens = self._tokens(name, sequence, count, is_chunk=keys > count)
        key_tokens = tokens and tokens.of_length(keys)
        if tokens is None or key_tokens is None:
            return Location(reason=OTHER_KEYS if keys > count else NO_GRID)
        if not is_text and (location := _reconciled(traced, tokens, name)) is not None:
            return location
        frames = tuple(range(key_tokens.grid.t))  # a declared cache holds the frames just before the chunk
        cache = Cache(key_tokens, frames, frames[-tokens.grid.t :]) if keys > count else None
        return Location(tokens, Positions.of(tokens, batch, cache))

    def _tokens(self, name: str, sequence: int, count: int, *, is_chunk: bool) -> Tokens | None:
        declared = self.current
        if isinstance(declared, Tokens):
            return declared.of_length(count) if declared.count == count or self._has_any_frames or is_chunk else None
        if not isinstance(declared, list):
            return Tokens.of({str(declared): (1, 1, count)})
        if sequence < len(declared) and declared[sequence].count == count:
            return declared[sequence]
        layout = declared[sequence].contents if sequence < len(declared) else "no layout"
        raise UserError(
            f"sequence {sequence} of {name} has {count} tokens, but tokens= lists {layout} for it; return one layout "
            "for each sequence"
        )


def _reconciled(traced: Location, declared: Tokens, name: str) -> Location | None:
    """Return what tracing adds to a declared layout; None if the declaration stands alone."""
    found = traced.tokens
    if found is None:
        return None
    if (found.grid, found.video) == (declared.grid, declared.video):
        agrees = declared.order in (None, found.order)
        return Location(replace(declared, order=found.order), traced.positions) if agrees else None
    has_frames = traced.positions is not None and min((traced.positions.extent or (1, 1, 1))[1:]) > 1
    if traced.reason == LINE and has_frames and max(vars(declared.grid).values()) < declared.grid.tokens:
        return Location(reason=LINE)  # all frames at one position may be as many as the tokens of a frame
    if found.order is not None and declared.order is None:
        raise UserError(
            f"{name} reorders its {declared.count} tokens, which lie on a grid of {found.grid} and not of "
            f"{declared.grid}; remove tokens=, or also pass order="
        )
    return None


def _is_size(size: object) -> bool:
    return isinstance(size, int) or (isinstance(size, Collection) and all(hasattr(x, "__index__") for x in size))
