"""Take the README's screenshot of the head explorer, after `python analysis/profile_heads.py`.

Arguments:
    --run FOLDER=runs/profile-tiny  a folder of `oasis profile`
    --view TEXT                     the part of the page's address after "#" (default: the README's view)
    --out PLACE=reports/head-explorer.png  the image to write
"""

import io
import shutil
from pathlib import Path

from PIL import Image
from PIL.PngImagePlugin import PngInfo
from playwright.sync_api import sync_playwright

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.pages import plotting
from oasis.errors import UserError

BROWSERS = ("chromium", "chromium-browser", "google-chrome")
VIEW = "layer=2&head=4&query=2,12,10&scale=log"


def take_screenshot(run: Path, view: str | None, out: Path) -> None:
    files.check_overwrite([out], may_replace=plotting.is_oasis_figure)
    program = next(filter(None, map(shutil.which, BROWSERS)), None)
    if program is None:
        raise UserError(f"none of {', '.join(BROWSERS)} is installed; install one to open the page")
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program, args=["--no-sandbox"])
        tab = browser.new_page(viewport={"width": 1280, "height": 1200})
        tab.goto(f"{(run / 'index.html').resolve().as_uri()}#{view or VIEW}")
        explorer = tab.locator("#explorer[aria-busy=false]")
        explorer.wait_for()
        tab.add_style_tag(content="#explorer { padding: .7rem; } #detail details, #storage-note { display: none; }")
        image = Image.open(io.BytesIO(explorer.screenshot())).convert("RGB")
    metadata = PngInfo()
    metadata.add_text("Software", plotting.SOFTWARE)
    with files.replacing_file(out) as temporary:
        image.save(temporary, optimize=True, pnginfo=metadata)
    print(f"{out}: {out.stat().st_size / 1000:.0f} kB")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, take_screenshot))
