"""Escape arbitrary text for Markdown and LaTeX."""

import re

LATEX_CHARACTERS = {
    **{char: f"\\{char}" for char in "{}$&#_%"},
    **{char: f"{{{char}}}" for char in "*-[]"},  # \\* and \\[ have a meaning of their own
    "\\": r"\textbackslash{}",
    "^": r"\textasciicircum{}",
    "~": r"\textasciitilde{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    '"': r"\textquotedbl{}",
    "`": r"\textasciigrave{}",
    "\u2212": "$-$",
    "†": r"$^\dagger$",
    "‡": r"$^\ddagger$",
    "¶": r"$^\P$",
    "§": r"$^\S$",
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
    line = " ".join(str(text).split())
    replacements = {char: char for char in line if " " <= char <= "~" or "À" <= char <= "ÿ"} | LATEX_CHARACTERS
    return "".join(replacements.get(char, f"{{[}}U+{ord(char):04X}{{]}}") for char in line)
