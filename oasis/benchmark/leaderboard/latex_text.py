"""Estimate the width of text in LaTeX, and break it into lines.

The lines are broken here, and LaTeX gives their box its natural width. So no estimate can make two texts overlap.
"""

import re
import unicodedata

from oasis.core.pages.escaping import escape_latex

_LONGEST_WORD = 14
"""Longer words may be broken, preferably after punctuation."""
_MAX_PIECE = 11.0
_WIDTHS = {
    r"[MWmw@%&#↑↓→±≈]": 1.0,
    r"[A-Z]": 0.82,
    r"[iljft.,:;()' -]": 0.38,
    r"[ -ÿ−§]": 0.58,  # noqa: RUF001
    r"[\u0100-\u1fff]": 0.75,
}
"""The widths of characters in em. Any other has 1."""
_CITED = "\N{NO-BREAK SPACE}[00]"


class Cited(str):
    """The title of a method with a citation. As a text, it is about as wide as both together."""

    key: str

    def __new__(cls, title: str, key: str) -> "Cited":
        """Return a title with a BibTeX key."""
        cited = super().__new__(cls, title + _CITED)
        cited.key = key
        return cited


def width_of(text: str) -> float:
    """Return an estimate of the width of a text in em, which is generous for Computer Modern and narrower fonts."""
    letters = [char for char in unicodedata.normalize("NFD", text) if not unicodedata.combining(char)]
    widths = (next((width for chars, width in _WIDTHS.items() if re.match(chars, char)), 1.0) for char in letters)
    return sum(widths) + 4.5 * escape_latex(text).count("U+")


def min_width(text: str) -> float:
    """Return the width of the widest part of a text that stays on one line."""
    return max((width_of(piece.strip()) for piece in _pieces(text)), default=0)


def _pieces(text: str) -> list[str]:
    """Split a text where a line may break: at spaces and hyphens, before a citation, and in long words.

    An arrow stays with its word, unless that is the only one.
    """
    plain = text.removesuffix(_CITED) if isinstance(text, Cited) else text
    plain = re.sub(r"^(\S+)\s(?=[↑↓→])", r"\1 ", unicodedata.normalize("NFC", plain))
    pieces = []
    for word in re.split(r"(?<=\w-)(?=\w)|(?= )", plain):
        if len(word.strip()) <= _LONGEST_WORD and width_of(word) <= _MAX_PIECE:
            pieces.append(word)
        else:
            pieces += re.findall(r"(?s)[ -ÿ]{1,10}?[-_/.]|[ -\u1fff]{1,8}|.", word)
    return [*pieces, _CITED] if isinstance(text, Cited) else pieces


def lines_of(text: str, width: float) -> list[str]:
    """Return a text in escaped lines of at most `width` em, as far as it can be broken."""
    lines = [""]
    for piece in _pieces(text):
        if lines[-1].strip() and width_of((lines[-1] + piece).strip()) > width + 1e-6:
            lines.append("")
        lines[-1] += piece
    if not isinstance(text, Cited):
        return [escape_latex(line.strip() if len(lines) > 1 else text) for line in lines]
    *first, last = (escape_latex(line.strip()) for line in (*lines[:-1], lines[-1].removesuffix(_CITED)))
    return [*first, (last and last + r"\ ") + rf"\cite{{{text.key}}}"]


def heading(text: str, width: float, alignment: str = "c") -> str:
    """Return a text whose last line stands on the baseline."""
    lines = lines_of(text, width)
    if len(lines) == 1:
        return lines[0]
    stacked = r"\\".join(rf"\strut {line}" for line in lines)
    return rf"\shortstack[{alignment}]{{{stacked}}}"


def label(text: str, width: float) -> str:
    """Return a text whose first line stands on the baseline."""
    lines = lines_of(text, width)
    if len(lines) == 1:
        return lines[0]
    stacked = "".join(rf"\hbox{{\strut {line}}}" for line in lines)
    return rf"\vtop{{{stacked}}}"
