"""Keep count of the attention calls that are not layers, so that none is left out without a word."""

from __future__ import annotations

from collections import Counter, defaultdict

from ..positions.locate import CHANNELS, CROSS, PROMPT

NOT_NAMED = "not in layers="
CUSTOM_OPERATOR = "inside a custom operator, whose arguments are not read"
_EXPECTED = (CROSS, PROMPT, CHANNELS, NOT_NAMED)


class Omissions:
    """The attention calls that were left out, by reason and module."""

    def __init__(self) -> None:
        self.calls = defaultdict[str, Counter[str]](Counter)

    def add(self, reason: str, module: str) -> None:
        """Count one call."""
        self.calls[reason][module or "the model"] += 1

    @property
    def are_unexpected(self) -> bool:
        """Whether some may be self-attention over the video that the user wanted to see."""
        return any(reason not in _EXPECTED for reason in self.calls)

    def __bool__(self) -> bool:
        return bool(self.calls)

    def __str__(self) -> str:
        parts = []
        for reason, modules in self.calls.items():
            first, *others = modules
            more = f" and {len(others)} more" if others else ""
            calls = sum(modules.values())
            noun = "calls" if calls > 1 else "call"
            parts.append(f"{calls} attention {noun} in {first}{more} ({reason})")
        return f"left out: {', '.join(parts)}" if parts else ""
