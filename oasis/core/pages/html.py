"""Render Jinja templates with escaping, and build safe URLs."""

import base64
import re
from collections import Counter
from collections.abc import Callable, Iterable
from functools import lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import quote

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup

from oasis.core import files

TEMPLATES = Path(__file__).parent / "templates"
PACKAGE = Path(__file__).parents[2]
MAX_NAME_LENGTH = 80


def render_template(template: str, escape: Callable[[object], str] | None = None, **values: Any) -> str:
    """Render a template, named by its path in the package. `escape` replaces HTML escaping for other formats."""
    return _template_environment(escape).get_template(template).render(values)


@lru_cache
def _template_environment(escape: Callable[[object], str] | None) -> Environment:
    environment = Environment(
        loader=FileSystemLoader([TEMPLATES, PACKAGE]),
        autoescape=escape is None,  # names come from files: escape, whatever the template's suffix
        finalize=escape and (lambda value: value if isinstance(value, Markup) else escape(value)),
        undefined=StrictUndefined,
        keep_trailing_newline=escape is not None,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.globals["address"] = link_address
    environment.filters["code"] = _with_code_elements
    return environment


def _with_code_elements(text: str) -> Markup:
    """Return HTML in which `code` has its element instead of backticks."""
    return Markup(re.sub(r"`([^`<\n]+)`", r"<code>\1</code>", str(Markup.escape(text))))


def link_address(*parts: str) -> str:
    """Quote the parts of a path and join them into a relative URL."""
    return "/".join(quote(part, safe="@+") for part in parts)


def embedded_png(path: Path) -> str:
    """Return a URL that contains a PNG file, for a page that must work without the files beside it."""
    return f"data:image/png;base64,{base64.b64encode(path.read_bytes()).decode('ascii')}"


def file_name(name: str) -> str:
    """Return a safe file name for a single name; see `file_names`."""
    return file_names([name])[name]


def file_names(names: Iterable[str]) -> dict[str, str]:
    """Return a safe, unique file name for each name, appending eight digits of its hash if it had to be changed.

    The results are unique even on case-insensitive file systems, and none begins or ends with a dot.
    """
    unique_names = sorted(set(names))
    safe_names = {name: re.sub(r"[^A-Za-z0-9._@+-]+", "-", name).strip(".-")[:MAX_NAME_LENGTH] for name in unique_names}
    counts = Counter(slug.lower() for slug in safe_names.values())
    for name, slug in safe_names.items():
        if not slug or slug != name or counts[slug.lower()] > 1:
            safe_names[name] = f"{slug}-{files.sha256_of_text(name)[:8]}".lstrip("-")
    return safe_names
