"""Measure the time and memory of a report with a million rows, and its speed in Chromium.

Arguments:
    --methods N=100  number of methods
    --datasets N=10  number of datasets
    --clips N=100    clips per dataset
    --repeats N=5    number of times that the page is opened
"""

from functools import partial
from pathlib import Path

import pandas as pd
from profile_report import profile_report
from scripts import chromium, run_script

SORT = """async () => {
  const head = document.querySelector("section.open th[data-measure]:not([data-measure=''])");
  const start = performance.now();
  head.querySelector("button").click();
  document.body.offsetHeight;
  await new Promise(done => requestAnimationFrame(() => setTimeout(done)));
  return performance.now() - start;
}"""
MILLISECONDS = {
    "first paint": "performance.getEntriesByName('first-contentful-paint')[0].startTime",
    "loaded": "performance.timing.loadEventEnd - performance.timing.navigationStart",
    "sort": SORT,
    "sort back": SORT,
    "other set": """async () => {
  const start = performance.now();
  document.querySelector("[role=tab][aria-selected=false]").click();
  await new Promise(done => requestAnimationFrame(() => setTimeout(done)));
  return performance.now() - start;
}""",
}
"""What is measured, by a script in the page."""


def time_page_in_browser(repeats: int, folder: Path) -> None:
    """Open the page from disk in fresh windows; print the median and the largest of all times."""
    milliseconds = []
    with chromium() as browser:
        for _ in range(repeats):
            page = browser.new_page(viewport={"width": 1280, "height": 900})
            page.goto((folder / "index.html").as_uri())
            milliseconds.append({name: page.evaluate(script) for name, script in MILLISECONDS.items()})
            page.close()
    print(pd.DataFrame(milliseconds).agg(["median", "max"]).T.to_string(float_format="%.0f ms"))


def profile_page(repeats: int, **sizes: int) -> None:
    profile_report(**sizes, use=partial(time_page_in_browser, repeats))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_page))
