"""What 0.1.0 wrote can be read: a small example of each format, by hand, in the form in which it wrote them."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
import yaml

from oasis.cli import main
from oasis.core.files import tables
from oasis.core.pages.sections import read_section
from oasis.core.runs.store import Store
from oasis.data.cards import methods
from oasis.data.degrade import recipes
from oasis.data.video.target import write_clip
from oasis.model.checkpoint import read_config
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
        lambda path: recipes.load_recipe(path)["name"],
        "bi",
    ),
    "chapter.json": (
        {
            **{"format": 1, "title": "Harm", "question": "Which heads?", "links": {}, "record": {}, "trained": True},
            "findings": [{"text": "none", "verdict": "not shown"}],
            **{"terms": {}, "pictures": [{"name": "map", "alt": "a map", "caption": "heads"}]},
            "tables": [{"file": "means.csv", "caption": "means"}],
        },
        lambda path: read_section(path.parent).title,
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
        lambda path: Store(path.parent).check_settings({"preset": "tiny", "seed": 1, "encoder": None}),
        None,
    ),
}


@pytest.mark.parametrize("name", FILES)
def test_files_of_0_1_0_can_be_read(tmp_path: Path, name: str) -> None:
    content, read, expected = FILES[name]
    (tmp_path / name).write_text(content if isinstance(content, str) else json.dumps(content))
    assert read(tmp_path / name) == expected


def test_a_set_whose_card_knows_no_recipes_is_prepared_by_bicubic(tmp_path: Path) -> None:
    facts = yaml.safe_load((Path(__file__).parents[2] / "datasets" / "udm10.yaml").read_text(encoding="utf-8"))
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
    write_clip(tmp_path / "gt" / "a.mkv", torch.zeros(2, 3, 12, 16, dtype=torch.uint8), 25)
    command = ["datasets", "prepare", str(tmp_path / "mine.yaml"), str(tmp_path / "out"), "--gt", str(tmp_path / "gt")]
    assert main(command) == 0
    assert json.loads((tmp_path / "out" / "prepared.json").read_text())["recipe"] == "bi"
    assert main([*command, "--recipe", "bd"]) == 2
    assert main(command) == 0
