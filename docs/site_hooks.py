"""MkDocs hooks: lay the site out like the repository, and make a page of the tutorial.

Because the site mirrors the repository, the same relative links work on the site and in plain Markdown.
"""

import json
import os
import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]
LINK = re.compile(r"\[([^\]\n]*)\]\(([^)#:\s]+)(#[^)\s]*)?\)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Return the theme's files, the README, docs/, reports/, and every file that a page links to."""
    site = Files([file for file in files if file.src_dir != config.docs_dir])
    for path in sorted(_linked_files()):
        name = path.relative_to(ROOT).as_posix()
        if path.suffix == ".ipynb":
            site.append(File.generated(config, name.removesuffix("ipynb") + "md", content=_notebook_page(path)))
        site.append(File(name, str(ROOT), config.site_dir, config.use_directory_urls))
    return site


def on_page_markdown(markdown: str, page: Page, **_: Any) -> str:
    """Adapt links to notebooks and folders."""

    def adapt(link: re.Match[str]) -> str:
        text, target, anchor = link.groups("")
        if (ROOT / posixpath.dirname(page.file.src_uri) / target).is_dir():
            return text  # a static site has no folder listings
        if target.endswith(".ipynb") and not page.file.generated_by:
            return f"[{text}]({target.removesuffix('ipynb')}md{anchor})"
        return link[0]

    return LINK.sub(adapt, markdown)


def _linked_files() -> set[Path]:
    pending = [ROOT / "README.md", *(ROOT / "docs").glob("*.md"), *(ROOT / "reports").rglob("*")]
    pending.append(ROOT / "docs" / "site.css")
    pages = {ROOT / "reports" / "index.html"}  # written by `oasis report`; reports/README.md takes this address
    while pending:
        path = pending.pop()
        if path in pages or not path.is_file():
            continue
        pages.add(path)
        if path.suffix in (".md", ".ipynb"):
            targets = (link[2] for link in LINK.finditer(path.read_text(encoding="utf-8")))
            pending += [Path(os.path.normpath(path.parent / target)) for target in targets]
    return pages - {ROOT / "reports" / "index.html"}


def _notebook_page(path: Path) -> str:
    """Return a notebook's cells and stored outputs as Markdown."""
    parts = []
    for cell in json.loads(path.read_text(encoding="utf-8"))["cells"]:
        source = "".join(cell["source"])
        parts.append(source if cell["cell_type"] == "markdown" else f"```python\n{source}\n```")
        parts += map(_notebook_output, cell.get("outputs", ()))
    return "\n\n".join([*parts, f"[Download this notebook]({path.name})."])


def _notebook_output(output: dict[str, Any]) -> str:
    data = output.get("data", {})
    if image := "".join(data.get("image/png", "")).replace("\n", ""):
        return f'<img alt="Output of the cell above" src="data:image/png;base64,{image}">'
    text = "".join(output.get("text") or data.get("text/plain", "")).rstrip()
    return f"```text\n{text}\n```" if text else ""
