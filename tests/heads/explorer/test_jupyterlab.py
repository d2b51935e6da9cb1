"""The explorer in a real JupyterLab on loopback: in its HTML viewer, in a tab that it serves, and in a notebook."""

import json
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from explorer_pages import PlantedModel, Reader, assert_rounded, explore
from mini_models import checkpoint, moving

from oasis.cli import main
from oasis.data.video.target import write_clip

nbformat = pytest.importorskip("nbformat", reason="JupyterLab is not installed")
pytestmark = pytest.mark.slow
NAME = "<img src=x onerror=window.executed=1>"
MODEL = type(f'"></iframe>{NAME}', (PlantedModel,), {})()
START_SECONDS = 120
SETTINGS = {
    "ServerApp": {
        "ip": "127.0.0.1",
        "port": 0,
        "open_browser": False,
        "allow_root": True,
        "terminals_enabled": False,
        "tornado_settings": {"page_config_data": {"buildCheck": False, "buildAvailable": False}},
    },
    "LanguageServerManager": {"autodetect": False},
    "LabApp": {  # JupyterLab must not ask the internet for news, updates or extensions
        "news_url": None,
        "check_for_updates_class": "jupyterlab.NeverCheckForUpdate",
        "extension_manager": "readonly",
    },
}


@pytest.fixture(scope="module")
def served(tmp_path_factory, undrawn) -> Path:
    """Return a folder with the page of `oasis profile`, but without the other files of its run, and a notebook."""
    run, folder = tmp_path_factory.mktemp("run"), tmp_path_factory.mktemp("served")
    checkpoint(run / "model", heads=4)
    write_clip(run / f"{NAME}.mkv", moving(5, 16, 24), 25)
    paths = [f"--model={run / 'model'}", f"--data={run / NAME}.mkv", f"--out={run / 'out'}"]
    assert main(["profile", *paths, "--frames=5", "--patterns=frame,window-4x4", "--rounds=0"]) == 0
    for name in ("index.html", "routing.json"):
        (run / "out" / name).rename(folder / name)

    output = explore(MODEL)._repr_html_()
    (folder / "cell.html").write_text(output, encoding="utf-8")
    cell = nbformat.v4.new_code_cell(  # importing torch in the kernel would double the time of this file
        "from IPython.display import HTML\nHTML(filename='cell.html')",
        outputs=[nbformat.v4.new_output("display_data", {"text/html": output})],
    )
    kernel = {"name": "python3", "display_name": "Python 3"}
    nbformat.write(nbformat.v4.new_notebook(cells=[cell], metadata={"kernelspec": kernel}), folder / "heads.ipynb")
    return folder


@pytest.fixture(scope="module")
def server(browser, served, tmp_path_factory) -> Iterator[dict]:
    """Start JupyterLab with a token, as on a remote machine, and return the content of its runtime file."""
    home = tmp_path_factory.mktemp("jupyter")
    settings = SETTINGS | {"IdentityProvider": {"token": secrets.token_hex()}}
    (home / "jupyter_server_config.json").write_text(json.dumps(settings))
    notifications = home / "lab/user-settings/@jupyterlab/apputils-extension/notification.jupyterlab-settings"
    notifications.parent.mkdir(parents=True)
    notifications.write_text('{"fetchNews": "false"}')  # its question would cover a part of the page
    folders = ("JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR", "IPYTHONDIR")
    environment = os.environ | dict.fromkeys(folders, str(home))
    with (home / "log.txt").open("w") as log:
        command = [sys.executable, "-m", "jupyterlab"]
        process = subprocess.Popen(command, cwd=served, env=environment, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + START_SECONDS
        while not (home / f"jpserver-{process.pid}-open.html").exists():  # it is written after the runtime file
            assert process.poll() is None and time.monotonic() < deadline, (home / "log.txt").read_text()
            time.sleep(0.1)
        yield json.loads((home / f"jpserver-{process.pid}.json").read_text())
    finally:
        process.terminate()
        process.wait()


@pytest.fixture(scope="module")
def lab(browser, server) -> Iterator:
    """Return a tab with JupyterLab. All tests share it, because it takes seconds to load."""
    context = browser.new_context(viewport={"width": 1500, "height": 1100})
    context.set_default_timeout(1000 * START_SECONDS)
    tab = context.new_page()
    tab.goto(f"{server['url']}lab?token={server['token']}")
    yield tab
    context.close()


def open_file(lab, name: str) -> None:
    lab.locator(".jp-DirListing-item", has_text=name).dblclick()


def reader_of(lab, frame_selector: str) -> Reader:
    lab.frame_locator(frame_selector).locator("#frames canvas").first.wait_for()
    return Reader(lab.locator(frame_selector).element_handle().content_frame())


def copied_routing(reader: Reader) -> str:
    """Press the button that saves the routing, and return the text that is then selected for copying."""
    reader.find("#save-routing").click()
    text = reader.find("#copy textarea:focus").evaluate("box => box.value.slice(box.selectionStart, box.selectionEnd)")
    reader.find("#copy-close").click()
    return text


def test_the_viewer_asks_for_trust_and_then_shows_every_head(lab, served) -> None:
    open_file(lab, "index.html")
    untrusted = lab.frame_locator(".jp-HTMLViewer iframe")
    assert "Trust HTML" in untrusted.locator(".notice").inner_text()
    assert untrusted.locator("#preview img:visible").count() == 2
    assert not untrusted.locator("#explorer").is_visible()

    lab.get_by_text("Trust HTML", exact=True).click()
    reader, errors = reader_of(lab, ".jp-HTMLViewer iframe"), []
    lab.on("pageerror", lambda error: errors.append(str(error)))
    assert not reader.find("#preview").is_visible()
    reader.choose_head(1, 2)
    reader.find("#frames canvas").last.click(position={"x": 2, "y": 2})
    assert (reader.head(), reader.query()[1:]) == ((1, 2), (0, 0))
    assert reader.weights().sum() == pytest.approx(1, abs=0.05)
    assert NAME in reader.text("#storage-note") and reader.tab.evaluate("window.executed") is None

    routing = (served / "routing.json").read_text(encoding="utf-8")
    assert copied_routing(reader) == routing
    reader.find("#budget").press("ArrowRight")
    assert json.loads(copied_routing(reader))["rule"]["ratio"] == 0.55
    reader.find("#save-view").click()
    assert reader.find("#copy img").evaluate("image => image.decode().then(() => image.naturalWidth)") == 2100
    assert errors == []


def test_a_tab_that_jupyter_serves_shows_the_routing_to_copy(lab, server, served) -> None:
    tab, errors = lab.context.new_page(), []
    tab.on("pageerror", lambda error: errors.append(str(error)))
    tab.goto(f"{server['url']}files/index.html?token={server['token']}")
    Reader(tab).choose_head(0, 3)
    tab.wait_for_function("location.hash.includes('head=3')")
    assert copied_routing(Reader(tab)) == (served / "routing.json").read_text(encoding="utf-8")
    assert errors == []
    tab.close()


@pytest.mark.exhaustive
def test_a_notebook_shows_the_table_until_its_cell_has_run(lab) -> None:
    open_file(lab, "heads.ipynb")
    output = lab.locator(".jp-OutputArea-output")
    output.locator("summary").click()
    assert output.locator("td").count() == 6 and not output.locator("iframe").count()

    lab.locator("#jp-main-statusbar", has_text="| Idle").wait_for()
    lab.locator(".jp-Cell .cm-content").click()
    lab.keyboard.press("Control+Enter")
    reader = reader_of(lab, ".jp-OutputArea-output iframe")
    reader.choose_head(1, 2)
    reader.point((2, 3, 9))
    assert_rounded(reader.weights(), MODEL.softmax(1, 2, (2, 3, 9)))
    assert type(MODEL).__name__ in reader.text("h1")
    assert lab.evaluate("window.executed") is None and reader.tab.evaluate("window.executed") is None
