"""Escape arbitrary text for Markdown and LaTeX."""

import re

LATEX_CHARACTERS = {
    **{char: f"\\{char}" for char in "{}&#_%"},
    "$": r"{\char36}",  # \$ may come from a bitmap font
    **{char: f"{{{char}}}" for char in "*[]"},  # \\* and \\[ have a meaning of their own
    "\\": r"\textbackslash{}",
    "^": r"\textasciicircum{}",
    "~": r"\textasciitilde{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    '"': r"\texttt{\char34}",
    "`": r"\`{}",
    "\u2212": "$-$",
    "\N{NO-BREAK SPACE}": "~",
    "†": r"$\dagger$",
    "‡": r"$\ddagger$",
    "¶": r"$\P$",
    "§": r"$\S$",
    "◊": r"$\diamond$",
    "‖": r"$\|$",
    "∞": r"$\infty$",
    "±": r"$\pm$",
    "≈": r"$\approx$",
    "≥": r"$\geq$",
    "↑": r"$\uparrow$",
    "↓": r"$\downarrow$",
    "→": r"$\rightarrow$",
    "–": "--",  # noqa: RUF001
}


def escape_markdown(text: object) -> str:
    """Escape a text for one line of Markdown, including cells of tables."""
    line = " ".join(str(text).split())
    line = line.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    return re.sub(r"([\\`*_\[\]|~#!$])", r"\\\1", line)


def escape_latex(text: object) -> str:
    """Escape a text for one line of LaTeX; characters that pdfLaTeX has no font for become their code points."""
    line = re.sub(r"[^\S\N{NO-BREAK SPACE}]+", " ", str(text))
    known = (char for char in line if " " <= char <= "~" or ("À" <= char <= "ÿ" and char not in "ÐðÞþ"))
    replacements = {char: char for char in known} | LATEX_CHARACTERS
    parts = re.split(r"(?<=-)(?=-)", line)  # two hyphens would become a dash
    return "{}".join("".join(replacements.get(char, f"{{[}}U+{ord(char):04X}{{]}}") for char in part) for part in parts)
