"""Escape arbitrary text for Markdown and LaTeX."""

# ruff: noqa: RUF001
import re
import unicodedata

_MATH = r"""
    αalpha βbeta γgamma δdelta εvarepsilon ζzeta ηeta θtheta ιiota κkappa λlambda μmu νnu ξxi πpi ρrho ςvarsigma σsigma
    τtau υupsilon φvarphi χchi ψpsi ωomega ΓGamma ΔDelta ΘTheta ΛLambda ΞXi ΠPi ΣSigma ΥUpsilon ΦPhi ΨPsi ΩOmega
    ϵepsilon ϕphi ∆Delta ℓell ×times ÷div ·cdot •bullet ★star ⋆star ∗ast ≠neq ∼sim ←leftarrow ↔leftrightarrow
    ∇nabla √surd ✓surd ✔surd ✗times ✘times ♯sharp
"""
"""Symbols, each followed by its command in math mode."""
_T1 = r"""
    Ąk{A} ąk{a} Ęk{E} ęk{e} Įk{I} įk{i} Ųk{U} ųk{u} ÐDH ðdh ĐDJ đdj ÞTH þth ŊNG ŋng
    «guillemotleft »guillemotright ‹guilsinglleft ›guilsinglright „quotedblbase ‚quotesinglbase
"""
"""Characters that need the font encoding T1, each followed by its command."""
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
    "≤": r"$\leq$",
    "△": r"$\triangle$",
    "°": r"$^\circ$",
    "′": "$'$",
    "™": r"\textsuperscript{TM}",
    **{char: rf"\textsuperscript{{{digit}}}" for digit, char in enumerate("⁰¹²³⁴⁵⁶⁷⁸⁹")},
    **{char: f"$_{digit}$" for digit, char in enumerate("₀₁₂₃₄₅₆₇₈₉")},
    **dict.fromkeys("‐‑", "-"),
    **dict.fromkeys("\N{SOFT HYPHEN}\N{ZERO WIDTH SPACE}\N{ZERO WIDTH NO-BREAK SPACE}", ""),
    **dict(zip("‒–—―‘’ʼ“”", ("--", "--", "---", "---", "{`}", "{'}", "{'}", "{``}", "{''}"), strict=True)),
    **dict(zip("ΑΒΕΖΗΙΚΜΝΟΡΤΧο", "ABEZHIKMNOPTXo", strict=True)),
    **{char: char for char in "ßÆæŒœØøŁłı¡¿©®£"},
    **{pair[0]: rf"{{\fontencoding{{T1}}\selectfont\{pair[1:]}}}" for pair in _T1.split()},
    **{pair[0]: f"$\\{pair[1:]}$" for pair in _MATH.split()},
}
_ACCENTS = {
    **dict(zip("\u0300\u0301\u0302\u0303\u0304\u0306\u0307", "`'^~=u.", strict=True)),
    **dict(zip("\u0308\u030a\u030b\u030c\u0323\u0327", '"rHvdc', strict=True)),
    "\u0326": "textcommabelow",
}
"""The commands for combining accents."""


def escape_markdown(text: object) -> str:
    """Escape a text for one line of Markdown, including cells of tables."""
    line = " ".join(str(text).split())
    line = line.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    return re.sub(r"([\\`*_\[\]|~#!$])", r"\\\1", line)


def escape_latex(text: object) -> str:
    """Escape a text for one line of LaTeX.

    A text with letters that pdfLaTeX lacks keeps its letters and their punctuation, and needs a `unicode_font`.
    Control characters, and pictures such as emoji, become their code points.
    """
    line = re.sub(r"[^\S\N{NO-BREAK SPACE}]+", " ", unicodedata.normalize("NFC", str(text)))
    kept = set(filter(_is_script, line)) if unicode_font(line) else set()
    parts = re.split(r"(?<=[-–—])(?=[-–—])", line)  # two hyphens would become a dash
    return "{}".join("".join(char if char in kept else _latex_character(char) for char in part) for part in parts)


def unicode_font(text: str) -> str:
    """Return a common font for the letters of a text that pdfLaTeX cannot print, or "" if it has none."""
    letters = [char for char in set(text) if char.isalpha() and "U+" in _latex_character(char)]
    if any(unicodedata.east_asian_width(char) in "WH" for char in letters):
        return "Noto Serif CJK SC"
    return "DejaVu Sans" if letters else ""


def _is_script(char: str) -> bool:
    """Return whether a character is a letter, a mark, a digit or punctuation that belongs to a script beyond ASCII."""
    is_symbol = char < "À" or "\u2000" <= char < "\u2c00"
    return unicodedata.category(char)[0] in "LMNP" and not is_symbol


def _latex_character(char: str) -> str:
    if char in LATEX_CHARACTERS:
        return LATEX_CHARACTERS[char]
    if " " <= char <= "~" or "À" <= char <= "ÿ":
        return char
    letter, *accents = list(unicodedata.normalize("NFD", char))
    if accents and letter.isascii() and _ACCENTS.keys() >= set(accents):
        for accent in accents:
            letter = f"\\{_ACCENTS[accent]}{{{letter}}}"
        return letter
    if (plain := unicodedata.normalize("NFKC", char)) != char:  # ligatures, full-width forms, the ellipsis
        return "".join(map(_latex_character, plain))
    return f"{{[}}U+{ord(char):04X}{{]}}"
