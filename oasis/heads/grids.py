"""Decide whether an attention call is self-attention over a token grid, and infer the layout of its sequence."""

from collections.abc import Sequence

from oasis.errors import UserError
from oasis.heads.axis_parts import Axis, order_of
from oasis.heads.interception import Origin
from oasis.heads.sequences import SequenceLayouts, is_other_input
from oasis.heads.tokens import Contents, Tokens
from oasis.routing.grid import Grid


class GridFinder:
    """Finds the token layout of a sequence: the one that the user `declared`, or else the one that `sequences` infers.

    `model` is the model's name, for messages. `tokens` and `order` are as in `watch`.
    """

    def __init__(self, model: str, tokens: Contents | None, order: Sequence[int] | None) -> None:
        self.model = model
        self.declared: Tokens | str | None = tokens if tokens is None or isinstance(tokens, str) else Tokens.of(tokens)
        if order is not None:
            if not isinstance(self.declared, Tokens):
                raise UserError("order= requires the token grid; also pass tokens=, such as {'video': (13, 30, 45)}")
            self.declared = self.declared.sorted_as(order)
        self.sequences = SequenceLayouts()
        self.first_shape: Sequence[int] = ()
        """The shape of the first input tensor of the forward pass."""
        self.lengths: set[int] = set()
        """The sequence lengths of all self-attention calls."""
        self.without_grid: dict[str, tuple[int, Axis]] = {}
        """Modules whose tokens attended to each other in this forward on no known grid: how many, and their axis."""
        self.sorting: set[str] = set()
        """Modules that sort tokens before they attend."""

    @property
    def remedy(self) -> str:
        """The advice that error messages give when no grid is found."""
        counts = f"sequence lengths seen: {' and '.join(map(str, sorted(self.lengths)))}"
        if isinstance(self.declared, Tokens):
            counts = f"tokens= describes {self.declared.count} tokens; {counts}"
        example = '"text" or {"text": 256, "video": (13, 30, 45)}'
        order = ", and pass order= because the model reorders its tokens" if self.sorting else ""
        return f"describe the sequence with tokens=, such as {example} ({counts}){order}"

    def is_prompt(self, origin: Origin, count: int, *, in_block: bool) -> bool:
        """Return whether an attention is to or within a prompt, which may have as many tokens as the video.

        `in_block`: whether a pipeline calls a block itself, whose arguments do not say which is the video.
        """
        if origin.crosses:
            return True
        if isinstance(self.declared, str) or not is_other_input(origin.axis) or in_block:
            return False
        return len(self.first_shape) > 3 or count in self.first_shape  # else the video may be that argument

    def tokens_of_layer(self, path: str, axis: Axis, count: int, *, is_named: bool) -> Tokens | None:
        """Return the token layout of a self-attention call, or None if it has no grid.

        `is_named` says whether `layers=` lists its module. Raises UserError if it reorders its tokens without `order=`.
        """
        self.lengths.add(count)
        order = order_of(axis)
        tokens = self._tokens_of(path, axis, count, rows=is_named)
        if order == "sorted":
            self.sorting.add(path)
        if tokens is None:
            if order != "row" or is_named:
                self.without_grid[path] = count, axis
            return None
        if _axes_of(tokens.grid) <= 1:
            return tokens
        if order == "sorted" and isinstance(self.declared, Tokens) and self.declared.order is None:
            raise UserError(
                f"{path or self.model} reorders its {count} tokens before attention, for example into windows; pass "
                "order=, such as (2, 8, 8) for windows of 2 frames, 8 rows and 8 columns"
            )
        # A row, such as all frames at one position, may be as long as the tokens of a frame.
        return None if order == "row" else tokens

    def check_no_late_grids(self) -> None:
        """Raise UserError if the grid of a module became known in this forward only after it had attended."""
        for module, (length, axis) in self.without_grid.items():
            if module in self.sorting:
                continue
            if (tokens := self._tokens_of(module, axis, length, rows=False)) is not None:
                raise UserError(
                    f"the grid of the {length} tokens of {module} could only be inferred after its attention had run; "
                    f"pass tokens={tokens.contents}"
                )

    def _tokens_of(self, path: str, axis: Axis, count: int, *, rows: bool) -> Tokens | None:
        if isinstance(self.declared, str):
            return Tokens.of({self.declared: (1, 1, count)})
        if self.declared is not None:
            return self.declared if self.declared.count == count else None
        try:
            return self.sequences.tokens_of(axis, count, rows=rows)
        except ValueError as error:
            raise UserError(f"{path or self.model}: {error}; {self.remedy}") from error


def _axes_of(grid: Grid) -> int:
    return sum(side > 1 for side in (grid.t, grid.h, grid.w))
