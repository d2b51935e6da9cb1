"""The explorer's page: its maps, head statistics, and the routings of its slider. See templates/types.d.ts.

A page is one file, because JupyterLab's viewer and notebook cells cannot load the files beside it.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import matplotlib
import numpy as np
import pandas as pd

from oasis.attention import map_format
from oasis.core import files
from oasis.core.pages import plotting
from oasis.core.pages.html import link_address, render_template
from oasis.heads.explorer.storage import Maps
from oasis.heads.explorer.thinning import thin_maps
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import IMPORTANCE
from oasis.routing.layers import select_layers, shapes_of
from oasis.routing.needs import Needs
from oasis.routing.rules import STATISTICS, Choices, Rule, default_rule, values_of_chosen

MAX_PAGE_BYTES = 40_000_000
"""Larger maps are thinned to this size, and a second page in their folder shows all of them."""
COMPLETE_PAGE = "index.html"
Describe = Callable[[RoutingTable, str], Mapping[str, str]]
BUDGETS = tuple(percent / 100 for percent in range(5, 101, 5))
STATISTICS_OF_PATTERN = {
    "mass_mean": "mass inside",
    "kl_mean": "KL to",
    "kl_p50": "median KL to",
    "kl_p95": "95th percentile of KL to",
    "kl_rel": "relative KL to",
    "out_err": "output change under",
    IMPORTANCE: "importance under",
}
STATISTICS_OF_HEAD = {
    "entropy_mean": "entropy",
    "dist_t": "temporal distance",
    "dist_xy": "spatial distance",
    "self_mass": "mass on the query itself",
    "density": "density",
}


def layer_groups(
    heads: pd.DataFrame,
    heads_csv_sha256: str,
    *,
    layers: Sequence[int] = (),
    table: RoutingTable | None = None,
    describe: Describe = lambda table, file_name: {},
) -> list[dict[str, Any]]:
    """Describe the layers of each shape, which the page shows together. All shapes share the routings of the slider.

    Args:
        heads: The rows, as read from heads.csv.
        heads_csv_sha256: The hash of that file, which routings record.
        layers: The numbers of all layers in the recordings, if those differ from the numbers in `heads`.
        table: The routing at which the slider starts; by default that of the default rule.
        describe: Returns the texts of the surrounding page for another routing, given the name of its file.

    Returns:
        Each `Group` of templates/types.d.ts.
    """
    statistic = table.probe.get("statistic") if table else None
    if statistic not in (*STATISTICS, IMPORTANCE) or statistic not in heads:
        statistic = "kl_mean"
    choices, needs = Choices.of(heads, statistic, heads_csv_sha256), Needs.of(heads)
    table = table or decide.route(choices, default_rule(choices))
    tables = _tables_of_slider(choices, table)
    patterns = [{"name": name, "color": color} for name, color in plotting.series_colors(needs.names).items()]
    routings = [_routing(other, needs, None if other is table else describe) for other in tables]
    names, groups = table.layer_names, []
    for shape, numbers in shapes_of(heads).items():
        rows = select_layers(heads, numbers)
        chosen = (_patterns_in(other, choices, numbers) for other in tables)
        group = {
            "name": shape,
            "layers": [layers[number] for number in numbers] if layers else numbers,
            "numbers": numbers,
            "names": [names[number] for number in numbers] if names else [],
            "heads": len(table.layers[numbers[0]]),
            "patterns": patterns,
            "statistics": _statistics(rows, needs),
            "routings": [routing | own for routing, own in zip(routings, chosen, strict=True)],
            "initialRouting": tables.index(table),
            "initialHead": _initial_head(rows, Needs.of(rows)),
        }
        groups.append(group)
    return groups


def _patterns_in(table: RoutingTable, choices: Choices, layers: list[int]) -> dict[str, Any]:
    chosen = choices.indices_of(table)[layers][choices.exists[layers]]
    return {"patterns": chosen.tolist(), "letters": "".join(table.layers[layer] for layer in layers)}


def _tables_of_slider(choices: Choices, initial: RoutingTable) -> list[RoutingTable]:
    """Return `initial` and the routings of all other feasible budgets, cheapest first."""
    budgets = {max(ratio, choices.min_ratio) for ratio in BUDGETS}
    if initial.rule.get("name") == "budget":
        budgets -= {initial.rule.get("ratio")}
    tables = [decide.route(choices, Rule(name="budget", parameters={"ratio": ratio})) for ratio in budgets]
    return sorted([initial, *tables], key=lambda t: (choices.ratio(choices.indices_of(t)), t.rule.get("ratio", 0)))


def _routing(table: RoutingTable, needs: Needs, describe: Describe | None) -> dict[str, Any]:
    """Return a `Routing` of templates/types.d.ts. The initial one needs no `describe`, and is routing.json."""
    text = table.to_text()
    chosen, rule = needs.choices.indices_of(table), table.rule.get("name")
    file_name = "routing.json"
    if describe:
        file_name = f"routing-{100 * table.rule['ratio']:.0f}-{files.sha256_of_text(text)[:6]}.json"
    return {
        "name": f"{100 * table.rule['ratio']:.4g}%" if rule == "budget" else f"{rule} rule",
        "ratio": needs.choices.ratio(chosen),
        "kept": float(needs.kept_by(chosen)[needs.choices.exists].mean()),
        "file": text,
        "fileName": file_name,
        "texts": describe(table, file_name) if describe else {},
    }


def _statistics(heads: pd.DataFrame, needs: Needs) -> list[dict[str, Any]]:
    """Return every statistic of heads.csv as a mean over clips, with one value per head."""
    names = dict(zip((pattern.name for pattern in needs.choices.patterns[1:]), needs.names[1:], strict=True))
    sources = [
        (f"{label} {name}", column, pattern)
        for column, label in STATISTICS_OF_PATTERN.items()
        for pattern, name in names.items()
    ]
    sources += [(label, column, next(iter(names))) for column, label in STATISTICS_OF_HEAD.items()]
    means = heads.groupby(["pattern", "layer", "head"]).mean(numeric_only=True)
    values = {name: means.loc[pattern, column] for name, column, pattern in sources if column in heads}
    if heads["timestep"].nunique() > 1:
        by_step = heads.groupby(["pattern", "layer", "head", "timestep"])["kl_mean"].mean()
        worst = by_step.groupby(["pattern", "layer", "head"]).max()
        values |= {f"worst step's KL to {name}": worst.loc[pattern] for pattern, name in names.items()}
    return [{"name": name, "values": [float(f"{value:.4g}") for value in row]} for name, row in values.items()]


def _initial_head(heads: pd.DataFrame, needs: Needs) -> int:
    """Return the most widely spread of the heads that need the cheapest pattern, because its map is easy to see."""
    entropy = heads.groupby(["layer", "head"])["entropy_mean"].mean().to_numpy()
    return int(np.lexsort((-entropy, values_of_chosen(needs.choices.costs, needs.needed).ravel()))[0])


@dataclass(frozen=True)
class Explorer:
    """The `explorer` variable of templates/explorer.html.j2.

    Attributes:
        model: The model's name.
        groups: The result of `layer_groups`.
        maps: The maps. The page loads any head that they lack from a script in its own folder.
        is_thinned: Whether some recorded queries are left out.
        complete_page: The relative address of a page that has all of them, if there is one.
    """

    model: str
    groups: Sequence[Mapping[str, Any]]
    maps: Maps
    is_thinned: bool = False
    complete_page: str = ""

    @property
    def data(self) -> dict[str, Any]:
        """The `ExplorerData` of templates/types.d.ts."""
        return {
            "model": self.model,
            "groups": self.groups,
            "recordings": self.maps.index,
            "levels": map_format.LEVELS,
            "levelsPerOctave": map_format.LEVELS_PER_OCTAVE,
            "thumbnailRadius": map_format.THUMBNAIL_RADIUS,
            "heatColors": _colors("inferno"),
            "statisticColors": _colors("viridis"),
        }

    def fitted(self, max_bytes: int | None = None) -> "Explorer":
        """Return an explorer whose maps take at most about `max_bytes`, by default `MAX_PAGE_BYTES`."""
        maps = thin_maps(self.maps, MAX_PAGE_BYTES if max_bytes is None else max_bytes)
        return replace(self, maps=maps, is_thinned=maps is not self.maps)

    def write_complete_page(self, folder: Path) -> str:
        """Write a page into the folder of these maps, and return its address as seen from beside that folder."""
        from_scripts = replace(self, maps=Maps(self.maps.index, {}))
        files.write_text(folder / COMPLETE_PAGE, standalone_page(from_scripts))
        return link_address(folder.name, COMPLETE_PAGE)


def _colors(name: str) -> list[list[int]]:
    return matplotlib.colormaps[name](np.arange(256), bytes=True)[:, :3].tolist()


def standalone_page(explorer: Explorer, summary: Sequence[str] = (), preview: str = "") -> str:
    """Return a page with the lines of `summary` and the explorer.

    `preview` is trusted HTML, which stands in for the explorer where scripts do not run.
    """
    return render_template("heads/explorer/templates/page.html.j2", explorer=explorer, summary=summary, preview=preview)
