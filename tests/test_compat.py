"""What 0.1.0 wrote can be read: a small example of each format, by hand, in the form in which it wrote them."""

import importlib
import inspect
import json
import pkgutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
import yaml

from oasis import files, runs, video
from oasis.cli import main
from oasis.data.cards import methods
from oasis.data.degrade import named
from oasis.files import tables
from oasis.model.checkpoint import read_config
from oasis.report.chapters import read_chapter
from oasis.routing import RoutingTable
from oasis.routing.heads import read_heads
from oasis.train import stages
from oasis.train.shards import Shards

SHA = 64 * "0"
TABLES = {
    tables.Score: (
        "method,dataset,clip,measure,version,status,value,frames,align,output_sha256,reference_sha256,reason",
        f"little,gt,boat,psnr@y,1,ok,24.5,5,none,{SHA},{SHA},",
    ),
    tables.Timing: (
        "subject,what,phase,case,backend,dtype,device,cache,p20,p50,p80,ratio,baseline,rounds,peak_mib,frames",
        "frame,attention,total,2x12x16,folded,float32,cpu,warm,0.1,0.2,0.3,0.7,global,5,,0",
    ),
    tables.Cost: (
        "subject,case,phase,part,layer,kind,flops,parameters,weight_bytes,activation_bytes",
        "tiny,33x180x320,total,,-1,dense,100,10,20,30",
    ),
    tables.Harm: (
        "clip,kind,layers,heads,patterns,latent_mse,latent_mse_rel,pixel_mse,psnr_to_dense,psnr_y_loss",
        "boat,head,0,1,frame,2e-05,3e-05,5e-08,72.9,",
    ),
    tables.OutputChange: ("clip,layer,head,pattern,out_change,write_change", "boat,0,1,frame,0.15,0.007"),
    tables.ExecutedRouting: (
        "arm,control,seed,ratio,attention_flops_ratio,heads,layers,kl_mean_total,kl_rel_total,out_err_total,write_change_total,"
        "latent_mse_total,clip,latent_mse,latent_mse_rel,pixel_mse,psnr_to_dense,psnr_y,psnr_y_dense",
        'budget KL,0,,0.2,0.14,"G=0,F=2",FF/FF,24.9,8.1,6.1,0.4,0.01,boat,0.02,0.03,3e-05,44.8,,',
    ),
}


@pytest.mark.parametrize("record", TABLES, ids=lambda record: record.KIND)
def test_tables_of_0_1_0_can_be_read(tmp_path: Path, record: Any) -> None:
    metadata = {"format": 1, "oasis": "0.1.0", **({} if record is tables.Score else {"kind": record.KIND})}
    (tmp_path / "rows.csv").write_text("\n".join([f"# {json.dumps(metadata)}", *TABLES[record], ""]))
    (row,), result = tables.read_rows(tmp_path / "rows.csv", record)
    assert result["oasis"] == "0.1.0" and str(next(iter(vars(row).values()))) == TABLES[record][1].partition(",")[0]


DIT = {"in_channels": 48, "out_channels": 12, "dim": 32, "heads": 4, "layers": 2, "ffn_dim": 32, "patch": [1, 1, 1]}
FILES: dict[str, tuple[Any, Callable[[Path], Any], Any]] = {
    "routing.json": (
        {
            "format": 1,
            "model": "little",
            "weights_sha256": SHA,
            "patterns": {"G": {"kind": "global"}, "W": {"kind": "window", "size": [2, 2]}},
            "layers": ["GW"],
            "rule": {"name": "budget", "ratio": 0.5, "attention_flops_ratio": 0.5},
            "probe": {"heads_csv_sha256": SHA, "clips": ["boat"], "grid": [2, 12, 16], "statistic": "kl_mean"},
            "made_with": {"oasis": "0.1.0"},
        },
        lambda path: RoutingTable.load(path).layers,
        ("GW",),
    ),
    "heads.csv": (
        "model,weights_sha256,clip,T,H,W,timestep,layer,head,pattern,kl_mean,kl_p50,kl_p95,kl_rel,mass_mean,out_err,"
        "entropy_mean,dist_t,dist_xy,self_mass,queries,dtype,backend\n"
        f"little,{SHA},boat,2,12,16,399,0,0,frame,0.7,0.6,0.8,0.9,0.5,0.1,5.5,0.5,7.7,0.001,384,float32,folded\n",
        lambda path: read_heads(path)["kl_mean"].tolist(),
        [0.7],
    ),
    "config.json": (
        {
            **{"format": 1, "trained": True, "weights_sha256": SHA, "name": "little", "scale": 4},
            "dit": {**DIT, "text_dim": 8, "text_len": 4, "freq_dim": 8, "eps": 1e-06},
            "vae": {"kind": "small", "channels": 12, "width": 8, "blocks": 1},
            **{"timestep": 399.0, "prompt_tokens": 2, "skip": True},
        },
        lambda path: read_config(path)[1].dit.heads,
        4,
    ),
    "shards.json": (
        {
            **{"format": 2, "seed": 2026, "counts": {"5x16x16": 6}, "family": "moderate"},
            **{"latents": False, "motion": False, "videos": {}},
        },
        lambda path: Shards(path.parent).index["counts"],
        {"5x16x16": 6},
    ),
    "stages.json": (
        [
            {
                **{"name": "first", "trains": "all", "steps": 3, "learning_rate": 0.001, "losses": {"pixel": 1.0}},
                **{"sizes": [{"batch": 1, "frames": 5, "height": 16, "width": 16}], "warmup": 1, "accumulate": 1},
            }
        ],
        lambda path: stages.read_stages(path)[0].steps,
        3,
    ),
    "recipe.json": (
        {
            **{"format": 1, "clip": "boat", "seed": 0, "noise_seed": 1, "cropped_from": None, "source_sha256": SHA},
            "recipe": {"format": 1, "name": "bi", "frames": 5, "height": 96, "width": 128, "drawn": {}},
        },
        lambda path: named.load_recipe(path)["name"],
        "bi",
    ),
    "chapter.json": (
        {
            **{"format": 1, "title": "Harm", "question": "Which heads?", "links": {}, "record": {}, "trained": True},
            "findings": [{"text": "none", "verdict": "not shown"}],
            **{"terms": {}, "pictures": [{"name": "map", "alt": "a map", "caption": "heads"}]},
            "tables": [{"file": "means.csv", "caption": "means"}],
        },
        lambda path: read_chapter(path.parent).title,
        "Harm",
    ),
    "little.yaml": (
        'name: little\ntitle: Little\nvenue: ""\nlink: ""\nparameters: 44776\nkind: published\n'
        'ran_by: "one CPU"\nnote: ""\n',
        lambda path: methods.load_method_card(path).parameters,
        44776,
    ),
    "run.json": (  # of a training run, without what made it
        {"settings": {"preset": "tiny", "seed": 1}, "made_on": {"python": "3.11.7"}},
        lambda path: runs.Store(path.parent).check_settings({"preset": "tiny", "seed": 1, "encoder": None}),
        None,
    ),
}


@pytest.mark.parametrize("name", FILES)
def test_files_of_0_1_0_can_be_read(tmp_path: Path, name: str) -> None:
    content, read, expected = FILES[name]
    (tmp_path / name).write_text(content if isinstance(content, str) else json.dumps(content))
    assert read(tmp_path / name) == expected


def test_a_set_whose_card_knows_no_recipes_is_prepared_by_bicubic(tmp_path: Path) -> None:
    facts = yaml.safe_load((Path(__file__).parents[1] / "datasets" / "udm10.yaml").read_text(encoding="utf-8"))
    clips = {"names": ["a"], "count": 1, "frames": 2, "total_frames": 2}
    facts |= {
        "clips": clips,
        "hr_size": "16x12",
        "lr_size": "4x3",
        "layouts": [],
        "sha256": {},
        "name": "mine",
        "aliases": [],
    }
    del facts["recipes"], facts["input_shifts"]
    (tmp_path / "mine.yaml").write_text(yaml.safe_dump(facts), encoding="utf-8")
    (tmp_path / "gt").mkdir()
    video.write_clip(tmp_path / "gt" / "a.mkv", torch.zeros(2, 3, 12, 16, dtype=torch.uint8), 25)
    command = ["datasets", "prepare", str(tmp_path / "mine.yaml"), str(tmp_path / "out"), "--gt", str(tmp_path / "gt")]
    assert main(command) == 0
    assert json.loads((tmp_path / "out" / "prepared.json").read_text())["recipe"] == "bi"
    assert main([*command, "--recipe", "bd"]) == 2
    assert main(command) == 0


@pytest.mark.slow
def test_other_finders_see_every_module() -> None:
    """That of jaxtyping checks shapes: one that finds nothing would check nothing, in silence."""
    program = """
import sys
class Seeing:
    seen = set()
    def find_spec(self, name, path=None, target=None):
        self.seen.add(name)
sys.meta_path.insert(0, Seeing())
import oasis.video, oasis.upscale.job
oasis.video.arrays, oasis.upscale.starts
print(*sorted(Seeing.seen))
"""
    recorded = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    ).stdout.split()
    assert {"oasis.video", "oasis.upscale", "oasis.upscale.job", "oasis.files"} <= set(recorded)


def test_every_module_of_0134afc_can_be_imported() -> None:
    """If this fails after a rename, add the old name to `oasis.compat.names.MODULES`."""
    names = Path(__file__).with_name("legacy_modules.txt").read_text(encoding="utf-8").split()
    assert len([importlib.import_module(name) for name in names]) > 300


@pytest.mark.slow
def test_moved_modules_and_names_are_attributes_without_an_import_of_their_own() -> None:
    program = """
import oasis.score, oasis.studies, oasis.video.containers as containers
assert oasis.score.leads.__name__ == "oasis.score.significance"
assert oasis.studies.bench.__name__ == "oasis.benchmark"
assert oasis.references.__name__ == "oasis.extras.references"
assert containers.decode_frames.__module__ == "oasis.video.decoding"
assert not hasattr(oasis.score, "nothing")
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert pkgutil.resolve_name("oasis.video.source:read_clip") is video.read_clip


def test_the_pytest_plugin_does_not_import_oasis() -> None:
    program = "import sys, pytest_oasis; assert 'oasis' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True, cwd=Path(__file__).parents[1])


def test_modules_are_found_where_0_1_0_had_them() -> None:
    for before, now in {
        "oasis.cards": "oasis.data.cards",
        "oasis.metrics.pixel": "oasis.score.metrics.pixel",
        "oasis.study.conditions": "oasis.studies.stability.conditions",
        "oasis.study.harm.measure": "oasis.studies.harm.measure",
        "oasis.lab.conditions": "oasis.studies.stability.conditions",
        "oasis.study.run": "oasis.studies.report",
        "oasis.timing.rounds": "oasis.runs.timing.rounds",
    }.items():
        assert importlib.import_module(before) is importlib.import_module(now)
    assert importlib.import_module("oasis.score.metrics.pixel").__spec__.name == "oasis.score.metrics.pixel"
    with pytest.raises(ImportError, match=r"No module named 'oasis\.metrics\.pixels'"):
        importlib.import_module("oasis.metrics.pixels")


@pytest.mark.parametrize(
    ("name", "parameters"),
    {
        "oasis.adapters:route": "transformer table weights backend",
        "oasis.adapters:unroute": "transformer",
        "oasis.cards:load": "name_or_path",
        "oasis.cards:describe": "card",
        "oasis.cards:inputs": "",
        "oasis.cards:names": "",
        "oasis.cards:table": "",
        "oasis.cards:truth": "name",
        "oasis.cost:operations": "config size table backend tile",
        "oasis.costs:read": "path",
        "oasis.costs:write": "path rows fingerprint",
        "oasis.degrade:Recipe": "blur_sigma resize scale noise_sigma jpeg_quality",
        "oasis.degrade:apply": "recipe clip seed",
        "oasis.degrade:draw": "generator",
        "oasis.files:replacing_folder": "path",
        "oasis.heads.subjects:local_patterns": "names text",
        "oasis.files:write_csv": "path frame digits",
        "oasis.model.context:spread": "model group",
        "oasis.metrics.meter:Setting": "clip frames height width cuts true_flow device",
        "oasis.pipeline:OasisPipeline.__call__": "self video output_type tiling",
        "oasis.pipeline:OasisPipeline.from_pretrained": "source torch_dtype routing",
        "oasis.report.chapters:tell": "folder name findings figures record answer links trained",
        "oasis.routing:RoutingTable": "model weights_sha256 patterns layers rule probe made_with",
        "oasis.routing:RoutingTable.check": "self model layers heads",
        "oasis.subjects:Asked": "timestep clean prompt_embeds dtype variant",
        "oasis.subjects:Own": "loaded",
        "oasis.upscale:starts": "length size overlap",
        "oasis.video:arrays": "path untagged",
        "oasis.video:as_tensor": "pixels",
        "oasis.video:count": "path",
        "oasis.video:describe": "path fps frames",
        "oasis.video:info": "path fps",
        "oasis.video:read": "path",
        "oasis.video:stream": "path",
        "oasis.video:write": "path frames fps crf",
    }.items(),
)
def test_documented_functions_take_the_arguments_of_earlier_versions(name: str, parameters: str) -> None:
    expected = parameters.split()
    assert list(inspect.signature(pkgutil.resolve_name(name)).parameters)[: len(expected)] == expected


def test_names_and_keywords_that_packages_exported_at_e391b4d_work(capsys: pytest.CaptureFixture[str]) -> None:
    from oasis import heads
    from oasis.redundancy.axes import Network
    from oasis.redundancy.original_model import OriginalModel
    from oasis.score import registry
    from oasis.score.fetch import measures

    assert Network is OriginalModel and measures is registry
    assert files.refuse_overwriting is files.check_overwrite
    adapter = SimpleNamespace(grid=lambda frames: (frames, 2, 3))
    for keyword in ("subject", "adapter"):
        assert heads.common_grid(**{keyword: adapter}, clips=[("a", 1)]) == (1, 2, 3)
    runs.say_what_was_there(place=Path("here"), kept=2, total=5)
    legacy = capsys.readouterr().err
    runs.log_cached(folder=Path("here"), cached=2, total=5)
    assert "2 of 5" in legacy and legacy == capsys.readouterr().err


def test_published_networks_are_told_from_other_models() -> None:
    from oasis.networks import is_published

    assert [is_published(source) for source in ("rlfn", "4x.PTH", "tiny")] == [True, True, False]


def test_one_metric_is_checked_on_an_example(tmp_path: Path) -> None:
    from oasis.score.fetch import check_example
    from oasis.score.metrics.groups import example_frames
    from oasis.score.registry import Example

    output, gt = (torch.tensor(frame).double() for frame in example_frames())
    psnr = float(10 * torch.log10(255**2 / (output - gt).square().mean()))
    assert f"{psnr:.4f}" in check_example("psnr@rgb", Example(value=psnr, within=1e-4, source="torch"), tmp_path)
    with pytest.raises(ValueError, match="official"):
        check_example("psnr@rgb", Example(value=psnr + 1, within=1e-4, source="torch"), tmp_path)


def test_steps_apply_without_calibration_clips() -> None:
    from oasis.networks.base import SingleImage
    from oasis.redundancy.axes import Step, apply_steps

    layers = torch.nn.Sequential(torch.nn.Conv2d(3, 4, 1), torch.nn.Conv2d(4, 3, 1))
    layers[1].weight.data[:, 2] = 0
    model, clip = SingleImage("net", 1, layers), torch.rand(1, 3, 4, 8, 8)
    expected = model(clip)
    steps = [Step("frames", settings={"frames": 2}), Step("channels", {"0:out": [2], "1:in": [2]})]
    torch.testing.assert_close(apply_steps(model, steps)(clip), expected)
    assert layers[0].out_channels == 3
