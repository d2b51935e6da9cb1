"""Legacy import paths and names, which an import hook resolves to the current objects.

A renamed module gets a line in `MODULES` and a renamed function or class a line in `NAMES`; both names then work. A
renamed parameter gets a line in `KEYWORDS`, and a renamed method one in `MEMBERS`.
"""

import copy
import functools
import re
import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from operator import attrgetter
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

from oasis.compat._exports import EXPORTS, PATCHES, shim

_NETWORKS = {
    "published": "animesr basicvsr dove imdn realesrgan rlfn span",
    "loading": "align_corners averaged_weights border building cells checkpoints custom detection "
    "gradient_checkpointing ncnn onnx_graph onnx_model onnx_operators onnx_reference onnx_weights restrictions "
    "sources trial user_models",
}
"""The modules that were directly in `oasis.networks`, by their subpackage."""
_KERNELS = "flex folded lse masked ordered sdpa varlen"
"""The modules that were directly in `oasis.attention`."""
_MOVED_TO_SCORED_DATASET = (
    "ColumnWithCells DEMONSTRATION Entry FLOPS_NOTE GAPS IS_MISSING NOT_SCORED REDUCED TUNING_SET badness"
)
MODULES = {
    "align": "score.align",
    **{f"attention.{name}": f"attention.kernels.{name}" for name in _KERNELS.split()},
    "benchmark.choice": "benchmark.method_selection",
    "benchmark.cluster": "benchmark.execution.cluster",
    "benchmark.command_method": "benchmark.methods.command",
    "benchmark.content_flops": "benchmark.costs.content_flops",
    "benchmark.drift_check": "benchmark.methods.drift_check",
    "benchmark.entrants": "benchmark.methods.base",
    "benchmark.fidelity": "benchmark.costs.routing_fidelity",
    "benchmark.figures": "benchmark.tables.qualitative_regions",
    "benchmark.forecast": "benchmark.planning.forecast",
    "benchmark.frames": "benchmark.planning.previews",
    "benchmark.function": "benchmark.methods.python",
    "benchmark.fvcore_count": "benchmark.costs.fvcore_count",
    "benchmark.identity": "benchmark.methods.source_search",
    "benchmark.inference": "benchmark.methods.inference",
    "benchmark.inputs": "benchmark.datasets.inputs",
    "benchmark.isolation": "benchmark.methods.isolation",
    "benchmark.library": "benchmark.api",
    "benchmark.load": "benchmark.methods.stopwatch",
    "benchmark.material": "benchmark.datasets.inputs",
    "benchmark.measure": "benchmark.runner",
    "benchmark.method_hashes": "benchmark.methods.source_search",
    "benchmark.method_profiling": "benchmark.costs.method_profiling",
    "benchmark.method_types": "benchmark.methods.base",
    "benchmark.missing": "benchmark.planning.required_weights",
    "benchmark.network_choices": "benchmark.methods.network_choices",
    "benchmark.output_folder": "benchmark.tables.output_folder",
    "benchmark.output_matching": "score.output_matching",
    "benchmark.outputs_method": "benchmark.methods.outputs",
    "benchmark.paper": "benchmark.tables.paper_outputs",
    "benchmark.paper_outputs": "benchmark.tables.paper_outputs",
    "benchmark.plan": "benchmark.planning.plan",
    "benchmark.plan_summary": "benchmark.planning.plan_summary",
    "benchmark.planner": "benchmark.planning.planner",
    "benchmark.previews": "benchmark.planning.previews",
    "benchmark.protocol": "benchmark.methods.protocol",
    "benchmark.python_method": "benchmark.methods.python",
    "benchmark.qualitative_regions": "benchmark.tables.qualitative_regions",
    "benchmark.required_weights": "benchmark.planning.required_weights",
    "benchmark.results": "benchmark.tables.output_folder",
    "benchmark.routing_fidelity": "benchmark.costs.routing_fidelity",
    "benchmark.rows": "benchmark.planning.rows",
    "benchmark.sample_plan": "benchmark.planning.sample_plan",
    "benchmark.sampling": "benchmark.execution.sampling",
    "benchmark.scores": "benchmark.planning.scores",
    "benchmark.script": "benchmark.methods.command",
    "benchmark.script_process": "benchmark.methods.script_process",
    "benchmark.script_spec": "benchmark.methods.script_spec",
    "benchmark.sets": "benchmark.datasets.discovery",
    "benchmark.speeds": "benchmark.costs.timing",
    "benchmark.stopwatch": "benchmark.methods.stopwatch",
    "benchmark.tabulation": "benchmark.tables.tabulation",
    "benchmark.timed": "benchmark.costs.timing",
    "benchmark.timing": "benchmark.costs.timing",
    "benchmark.work": "benchmark.folder_checks",
    "cards": "data.cards",
    "compare": "extras.compare",
    "compare.film": "video.random_access",
    "configs": "model.configs",
    "convert": "train.convert",
    "cost": "model.cost",
    "costs": "model.cost.files",
    "data.copies": "data.dataset_discovery",
    "data.degrade.named": "data.degrade.recipes",
    "data.unusable": "data.unusable_files",
    "degrade": "data.degrade",
    "dist": "runs.dist",
    "earlier": "compat",
    "extras.compare.film": "video.random_access",
    "extras.compare.finished": "extras.compare.external_outputs",
    "extras.compare.placing": "extras.compare.registration",
    "extras.recall.stored": "extras.recall.saved_tensors",
    "extras.references.forms": "extras.references.metadata",
    "extras.references.gate": "extras.references.regression",
    "extras.references.picture": "extras.references.figure",
    "extras.references.places": "extras.references.localisation",
    "extras.repair.find": "extras.repair.detection",
    "fetch": "score.fetch",
    "grid": "attention.patterns.grid",
    "heads.axes": "attention.positions.tracer",
    "heads.axis_parts": "attention.positions.sources",
    "heads.calls": "attention.calls",
    "heads.cogvideox": "networks.pipelines.cogvideox",
    "heads.counting": "attention.capture.numbering",
    "heads.description": "heads.adapters.description",
    "heads.diffusers_processors": "heads.routing.diffusers_processors",
    "heads.dit": "heads.adapters.dit",
    "heads.entrances": "attention.capture.hooks",
    "heads.functions": "attention.capture.interception",
    "heads.grids": "attention.positions.declared",
    "heads.hooks": "attention.capture.hooks",
    "heads.identity": "heads.weight_hash",
    "heads.interception": "attention.capture.interception",
    "heads.kernel": "heads.routing.kernel",
    "heads.layouts": "attention.capture.layouts",
    "heads.loaded_routing": "heads.routing.loaded_routing",
    "heads.numbering": "attention.capture.numbering",
    "heads.omissions": "attention.capture.omissions",
    "heads.parts": "attention.positions.sources",
    "heads.pipelines": "heads.adapters.pipelines",
    "heads.processors": "heads.routing.processors",
    "heads.recorder": "attention.statistics",
    "heads.routed": "heads.routing.routed",
    "heads.routing_config": "heads.routing.routing_config",
    "heads.rowwise": "attention.statistics",
    "heads.sequences": "attention.positions.locate",
    "heads.streaming": "attention.positions.tokens",
    "heads.stored": "heads.routing.routing_config",
    "heads.subjects": "heads.adapters",
    "heads.summary_limits": "attention.summary_limits",
    "heads.tokens": "attention.positions.tokens",
    "heads.transformers_attention": "heads.routing.transformers_attention",
    "heads.upscalers": "heads.adapters.upscalers",
    "heads.wan": "networks.pipelines.wan",
    "heads.watching": "attention.capture.watching",
    "intervals": "score.intervals",
    "kept": "attention.kernels.cache",
    "lab": "studies",
    "lab.conditions": "studies.stability.conditions",
    "lab.effect": "redundancy.executing.head_effect",
    "limits": "runs.limits",
    "measures": "score.registry",
    "metrics": "score.metrics",
    "model.attention": "attention.kernels",
    "model.cache": "attention.kernels.cache",
    "model.colours": "model.colour_correction",
    "model.context": "model.sequence_parallel",
    "model.graphed": "model.cuda_graphs",
    "model.kept": "attention.kernels.cache",
    "model.tokens": "model.sequence_parallel",
    **{f"networks.{name}": f"networks.{folder}.{name}" for folder in _NETWORKS for name in _NETWORKS[folder].split()},
    "networks.receptive_field": "networks.probes",
    "networks.view": "networks.probes",
    "opencv": "data.opencv",
    "peers": "networks",
    "peers.dove": "networks.published.dove",
    "pixels": "video.pixels",
    "profiling.attention": "profiling.recording.masks",
    "profiling.gpu.loaders": "probe.loaders",
    "profiling.known_values": "profiling.recording.known_values",
    "profiling.library": "profiling.api",
    "profiling.meta_device": "profiling.recording.meta_device",
    "profiling.parameters": "profiling.recording.weights",
    "profiling.scaling": "profiling.trace.scaling",
    "networks.cuda_calls": "probe.cuda_calls",
    "networks.loading.cuda_calls": "probe.cuda_calls",
    "attention.positions.streams": "attention.positions.locator",
    "probe.private_imports": "probe.models",
    "results.code_graph": "results.code_version",
    "results.code_use": "results.code_version",
    "runs.patching": "probe.patching",
    "scripts.cost_figure": "compat._scripts",
    "scripts.inside.cuda_answers": "probe.cuda_answers",
    "publish": "train.publish",
    "records": "files.records",
    "redundancy.aggregation": "redundancy.executing.aggregation",
    "redundancy.axes": "redundancy.ranking.axes",
    "redundancy.axis": "redundancy.ranking.axis",
    "redundancy.axis_findings": "redundancy.reporting.axis_findings",
    "redundancy.breakdown": "redundancy.executing.breakdown",
    "redundancy.channel_order": "redundancy.ranking.channel_order",
    "redundancy.content": "redundancy.inputs.generated_clips",
    "redundancy.coupling": "redundancy.ranking.coupling",
    "redundancy.dataflow": "redundancy.ranking.dataflow",
    "redundancy.distillation": "redundancy.reducing.distillation",
    "redundancy.effect": "redundancy.executing.head_effect",
    "redundancy.elimination": "redundancy.ranking.channel_order",
    "redundancy.execution": "redundancy.executing.execution",
    "redundancy.exporting": "redundancy.executing.exporting",
    "redundancy.figure": "redundancy.reporting.figure",
    "redundancy.findings": "redundancy.reporting.axis_findings",
    "redundancy.fresh_process": "redundancy.reducing.fresh_process",
    "redundancy.generated_clips": "redundancy.inputs.generated_clips",
    "redundancy.gradients": "runs.gradients",
    "redundancy.head_ablation": "redundancy.executing.head_ablation",
    "redundancy.head_effect": "redundancy.executing.head_effect",
    "redundancy.head_importance": "heads.importance",
    "redundancy.int8": "networks.reduced.dynamic_int8",
    "redundancy.layers": "networks.reduced.layers",
    "redundancy.library": "redundancy.api",
    "redundancy.network": "redundancy.inputs.original_model",
    "redundancy.original_model": "redundancy.inputs.original_model",
    "redundancy.panels": "redundancy.reporting.panels",
    "redundancy.planning": "redundancy.ranking.planning",
    "redundancy.ranking.gradients": "runs.gradients",
    "redundancy.ranking.head_importance": "heads.importance",
    "redundancy.recipe": "networks.reduced.recipe",
    "redundancy.reduction": "redundancy.reducing.reduction",
    "redundancy.reduction_findings": "redundancy.reporting.reduction_findings",
    "redundancy.refit": "redundancy.inputs.refit",
    "redundancy.removable_modules": "redundancy.ranking.removable_modules",
    "redundancy.report": "redundancy.result",
    "redundancy.results": "redundancy.executing.aggregation",
    "redundancy.samples": "redundancy.inputs.samples",
    "redundancy.search": "redundancy.reducing.search",
    "redundancy.static_int8": "redundancy.ranking.static_int8",
    "redundancy.summary": "redundancy.reporting.reduction_findings",
    "redundancy.temporal": "redundancy.ranking.temporal",
    "redundancy.timing": "redundancy.executing.timing",
    "redundancy.verification": "redundancy.reducing.verification",
    "redundancy.workers": "redundancy.executing.workers",
    "redundancy.wrappers": "networks.reduced.wrappers",
    "references": "extras.references",
    "repair": "extras.repair",
    "report.board.clips": "report.board.datasets",
    "report.board.pictures": "report.board.figures",
    "report.chapters": "report.sections",
    "routing.axes": "attention.patterns.axes",
    "routing.grid": "attention.patterns.grid",
    "routing.pairs": "attention.patterns.pairs",
    "runs.earlier": "compat",
    "runs.kernels": "attention.capture.fused",
    "runs.observing": "attention.observing",
    "runs.places": "runs.default_folders",
    "runs.sources": "runs.code_hashes",
    "runs.wording": "runs.formatting",
    "score.align.gate": "score.align.check",
    "score.calling": "score.api_arguments",
    "score.explain.answer": "score.explain.formatting",
    "score.explain.borders": "score.explain.all_protocols",
    "score.explain.printed": "score.explain.reported",
    "score.explain.question": "score.explain.protocol_search",
    "score.explain.search": "score.explain.matching",
    "score.finding": "score.discovery",
    "score.judging": "score.equivalence",
    "score.leads": "score.significance",
    "score.measures": "score.registry",
    "score.metrics.kept_features": "score.metrics.feature_cache",
    "score.own": "score.custom_metrics",
    "score.own_meter": "score.custom_meter",
    "score.rivals": "score.comparison_table",
    "score.run": "score.execution",
    "score.sharing": "score.hub_export",
    "score.verification": "verification",
    "sections": "runs.sections",
    "stability": "studies.stability",
    "studies.bench": "benchmark",
    "studies.bench.entrants": "benchmark.methods.base",
    "studies.bench.material": "benchmark.datasets.inputs",
    "studies.effect": "redundancy.executing.head_effect",
    "studies.folders": "runs.result_folders",
    "studies.profile": "heads.profile",
    "studies.recall": "extras.recall",
    "studies.redundancy": "studies.similarity",
    "studies.similarity.similarity": "studies.similarity.statistics",
    "study": "studies",
    "study.conditions": "studies.stability.conditions",
    "study.effect": "redundancy.executing.head_effect",
    "study.run": "studies.report",
    "subjects": "heads",
    "tables": "files.tables",
    "tiling": "model.tiling",
    "timing": "runs.timing",
    "train.corpus": "train.dataset",
    "train.pretrain.descent": "train.pretrain.muon",
    "train.room": "train.memory_estimate",
    "train.start": "train.initialisation",
    "train.trial": "train.sanity_checks",
    "upscale.choice": "upscale.defaults",
    "upscale.chunks": "stack.chunking",
    "upscale.comparison": "extras.compare",
    "upscale.dove": "networks.published.dove",
    "upscale.drift": "stack.drift",
    "upscale.earlier": "compat",
    "upscale.film": "upscale.planning",
    "upscale.library": "upscale.api",
    "upscale.peers": "networks",
    "upscale.peers.dove": "networks.published.dove",
    "upscale.unchanged": "stack.unchanged",
    "upscale.work": "upscale.worker",
    "video.clock": "video.timestamps",
    "video.contents": "video.stream_contents",
    "video.film": "video.random_access",
    "video.joining": "video.remux",
    "video.mending": "video.remux_check",
    "video.stored": "video.lossless",
    "weights": "data.weights",
}
"""Current module by legacy module. An entry for a package also covers its submodules."""
NAMES = {
    "adapters": {"first_tensor": "heads.savings:first_tensor"},
    "benchmark.costs": {"*": "benchmark.costs.method_profiling"},
    "benchmark.costs.method_profiling": {"profile_methods": "compat._benchmark:profile_methods"},
    "benchmark.costs.timing": {"time_networks": "compat._benchmark:time_networks"},
    "benchmark.datasets": {"*": "benchmark.datasets.discovery"},
    "benchmark.datasets.discovery": {
        "BenchedSet": "Dataset",
        "find_sets": "find_datasets",
        "ClipSize": "InputSize",
        "LOSSLESS": "score.output_matching:LOSSLESS",
    },
    "benchmark.datasets.inputs": {
        "Material": "PreparedDataset",
        "hash_if_there": "hash_if_readable",
        "Clip": "BenchClip",
    },
    "benchmark.execution": {"*": "benchmark.execution.jobs"},
    "benchmark.method_selection": {"choose_entrants": "choose_methods"},
    "benchmark.methods": {"*": "benchmark.methods.network_choices"},
    "benchmark.methods.base": {
        "CalledEntrant": "UserCodeMethod",
        "Entrant": "Method",
        "NetworkEntrant": "NetworkMethod",
        "OutputsEntrant": "benchmark.methods.outputs:OutputsMethod",
        "OutputsMethod": "benchmark.methods.outputs:OutputsMethod",
        "Output": "MethodOutput",
        "ModelMethod": "benchmark.methods.model:ModelMethod",
        "ModelSummary": "benchmark.methods.model_summary:ModelSummary",
        "NetworkMethod": "benchmark.methods.network:NetworkMethod",
        "release_models": "benchmark.methods.network:release_models",
        "UserCodeMethod": "Method",
    },
    "benchmark.methods.command": {
        "ScriptEntrant": "CommandMethod",
        "LAST_LINES": "benchmark.methods.script_process:LAST_LINES",
        "SHELL_OPERATORS": "benchmark.methods.script_process:SHELL_OPERATORS",
    },
    "benchmark.methods.drift_check": {"recorded_drift": "compat._benchmark:recorded_drift"},
    "benchmark.methods.network_choices": {"Method": "NetworkChoice", "choose_methods": "choose_networks"},
    "benchmark.methods.protocol": {"Protocol": "InferenceProtocol"},
    "benchmark.methods.python": {
        "FunctionEntrant": "FunctionMethod",
        "IsolatedEntrant": "IsolatedMethod",
        "PLAUSIBLE_MEAN": "benchmark.methods.inference:PLAUSIBLE_MEAN",
    },
    "benchmark.methods.script_spec": {"Recipe": "ScriptRecipe"},
    "benchmark.methods.stopwatch": {"Lap": "Elapsed"},
    "benchmark.planning.forecast": {
        "Estimate": "ResourceEstimate",
        "Forecast": "PlanForecast",
        "FRAME": "benchmark.planning.plan:FRAME",
        "FILE_SECONDS": "benchmark.planning.plan:FILE_SECONDS",
    },
    "benchmark.planning.plan": {"Job": "PlannedJob"},
    "benchmark.planning.previews": {
        "write_pictures": "write_previews",
        "write_clip_previews": "compat._benchmark:write_clip_previews",
        "are_current": "compat._benchmark:are_current",
        "copy_previews": "compat._benchmark:copy_previews",
        "write_frame_previews": "compat._benchmark:write_frame_previews",
        "frame_folder": "compat._benchmark:frame_folder",
    },
    "benchmark.planning.required_weights": {"empty_columns": "describe_skipped_metrics"},
    "benchmark.planning.rows": {"Row": "BenchRow", "survey": "compat._benchmark:survey"},
    "benchmark.planning.sample_plan": {"Step": "SampleStep", "Cell": "SampleCell", "Round": "SampleRound"},
    "benchmark.planning.scores": {
        "measures_for": "metrics_for",
        "Outcome": "CheckedScores",
        "score_outputs": "compat._benchmark:score_outputs",
        "score_plan": "compat._benchmark:score_plan",
        "plans_on_common_region": "compat._benchmark:plans_on_common_region",
    },
    "benchmark.request": {"Say": "Log", "What": "MethodSource"},
    "benchmark.result": {"MAX_PROBLEMS": "compat._benchmark:MAX_PROBLEMS"},
    "benchmark.tables.qualitative_regions": {
        "Place": "FigureRegion",
        "complete_place": "complete_region",
        "Region": "FigureRegion",
        "Comparison": "FigureClip",
    },
    "data.camera": {"PhotoSubject": "PhotoObject"},
    "data.cards": {
        "describe": "describe_card",
        "inputs": "cards_of_lq_inputs",
        "names": "card_names",
        "table": "summary_rows",
        "truth": "ground_truth_name",
    },
    "data.cards.dataset": {"Places": "PathPatterns"},
    "data.cards.reported": {"measure_of_reported_column": "metric_of_reported_column"},
    "data.dataset_discovery": {"lies_in": "is_inside"},
    "data.degrade": {"apply": "degrade_array", "draw": "draw_recipe"},
    "data.layout": {
        "DEPTH": "data.pairs:DEPTH",
        "candidate_dataset_folders": "data.pairs:candidate_dataset_folders",
        "spelled_as_on_disk": "data.pairs:spelled_as_on_disk",
        "folders_that_may_hold_sets": "data.pairs:candidate_dataset_folders",
    },
    "data.unusable_files": {"refuse_unusable": "check_usable"},
    "extras.compare.excerpt": {
        "compared_film": "compared_video",
        "cut_excerpt": "write_excerpt",
        "describe_truth": "describe_ground_truth",
        "holds_pictures": "holds_frames",
        "write_pictures": "write_frames",
    },
    "extras.compare.external_outputs": {"cut_output": "crop_output", "place_outputs": "align_outputs"},
    "extras.compare.upscalers": {"share_of_film": "computed_share"},
    "extras.recall.blocks": {"cut_into_blocks": "partition_into_blocks"},
    "extras.references.distances": {"Way": "DistanceKind", "lines_standing_out": "find_seams"},
    "extras.references.figure": {"write_picture": "write_figure"},
    "extras.references.localisation": {"Place": "ChangeLocation", "find_place": "locate_change"},
    "extras.references.noise": {"Usual": "Prior", "learn_usual": "estimate_prior", "nothing_known": "default_prior"},
    "extras.references.regression": {
        "Sketched": "SketchedPrompt",
        "judge": "evaluate_prompts",
        "judge_of_prompt": "prompt_evaluator",
    },
    "extras.repair.detection": {"survey_film": "survey_frames"},
    "extras.repair.restore": {"Picture": "Frame"},
    "extras.repair.run": {"repair_film": "repair_video"},
    "files": {"refuse_overwriting": "check_overwrite"},
    "heads": {
        "Asked": "DiffusersOptions",
        "Dense": "DenseForward",
        "OasisSubject": "OasisAdapter",
        "Own": "OasisAdapter",
        "Subject": "ModelAdapter",
        "local_patterns": "parse_local_patterns",
    },
    "heads.adapters": {
        "Pattern": "routing:Pattern",
        "parse_pattern": "routing:parse_pattern",
        "Asked": "DiffusersOptions",
        "Dense": "DenseForward",
        "Own": "OasisAdapter",
        "Subject": "ModelAdapter",
        "local_patterns": "parse_local_patterns",
    },
    "results.identity": {"MAX_LISTED": "runs.formatting:MAX_LISTED", "list_names": "runs.formatting:list_names"},
    "upscale.worker": {"fastest_kernels": "upscale.kernels:fastest_kernels"},
    "attention.kernels.sdpa": {"ROUNDS": "attention.kernels.timing:ROUNDS"},
    "attention.calls": {
        "Together": "CombinedObserver",
        "attend_by_head": "routed_attention",
        **{name: f"attention.routed:{name}" for name in ("Restriction", "change", "routed_attention")},
    },
    "attention.routed": {
        name: f"attention.calls:{name}" for name in ("CPU_SCORES", "GPU_SCORES", "MIN_ROWS", "attend_under_pattern")
    },
    "heads.adapters.description": {
        "SubjectDescription": "AdapterDescription",
        "VideoSubject": "VideoAdapter",
        "narrowed_heads": "local_head_patterns",
    },
    "heads.adapters.dit": {"OasisSubject": "OasisAdapter"},
    "attention.capture.hooks": {"Entrance": "PatchedCall", "Entrances": "CallPatcher"},
    "attention.capture.interception": {"Audience": "AttentionListener", "Mode": "AttentionMode"},
    "attention.capture.layouts": {"Facts": "CallFields"},
    "attention.capture.numbering": {"Clock": "StepCounter"},
    "heads.adapters.pipelines": {"DiffusersSubject": "DiffusersAdapter"},
    "heads.routing.routed": {
        "Family": "networks.pipelines.families:Family",
        "find_family": "networks.pipelines.families:find_family",
    },
    "heads.adapters.upscalers": {"UpscalerSubject": "UpscalerAdapter"},
    "attention.capture.watching": {
        "Running": "RunningModule",
        "computes_gradients": "is_backward_pass",
        "refuse_if_routed": "check_not_routed",
    },
    "model": {"Loaded": "LoadedWeights"},
    "model.checkpoint": {"Foreign": "Naming", "Loaded": "LoadedWeights"},
    "model.sequence_parallel": {"spread": "share_tokens_over_processes"},
    "model.tensors": {"refuse_not_finite": "check_finite"},
    "model.loading": {"Loaded": "LoadedWeights"},
    "model.wan_decoder": {"Memory": "FeatureCache"},
    "networks": {"Loaded": "LoadedWeights", "LoadedPublishedNetwork": "model.checkpoint:LoadedWeights"},
    "networks.key_frames": {"KeyFrameForward": "compat:PickledAttributes"},
    "networks.probes": {"measure_view": "measure_receptive_field"},
    "networks.loading.restrictions": {"check_place": "check_import"},
    "redundancy.reporting.figure": {"render": "report.plotting:render_figure"},
    "redundancy.ranking.axes": {"Network": "OriginalModel"},
    "redundancy.ranking.axes.blocks": {"Skip": "networks.reduced.stand_ins:Skip"},
    "redundancy.ranking.axis": {"Cut": "Removal"},
    "redundancy.executing.execution": {"Judge": "Evaluator"},
    "runs.gradients": {
        "MAX_SAVED_BYTES": "redundancy.ranking.cropping:MAX_SAVED_BYTES",
        "OUT_OF_MEMORY": "redundancy.inputs.original_model:OUT_OF_MEMORY",
        "on_largest_crop": "redundancy.ranking.cropping:on_largest_crop",
    },
    "redundancy.reducing.reduction": {"MAX_TIME_RATIO": "runs.timing.comparison:MAX_TIME_RATIO"},
    "explorer.storage": {
        **{name: f"attention.maps:{name}" for name in ("encode_head", "encode_thumbnail")},
        "*": "attention.map_format",
    },
    "heads.importance": {"HeadProbe": "ImportanceProbe"},
    "redundancy.inputs.original_model": {"Network": "OriginalModel"},
    "report.board.cells": {"Cell": "TableCell"},
    "report.board.columns": {
        "measure_columns": "metric_columns",
        "measures_of_set": "dataset_metrics",
        "printed_decimals": "reported_decimals",
    },
    "report.board.datasets": {"set_name": "dataset_name"},
    "report.board.figures": {"Picture": "Plot", "find_pictures": "find_plots", "write_pictures": "write_plots"},
    "report.board.measured": {
        "leading_measure": "sort_column_of",
        **{name: f"report.board.scored_dataset:{name}" for name in _MOVED_TO_SCORED_DATASET.split()},
    },
    "report.board.scored_dataset": {"MAX_NOTES": "report.board.captions:MAX_CLIPS", "GAPS": "report.board.cells:GAPS"},
    "report.board.statistics": {"group_by_measure": "group_by_metric"},
    "report.board.tables": {
        "Cell": "TableCell",
        "notes_by_tables": "report.board.captions:notes_by_tables",
        "unmeasured_sets": "unmeasured_datasets",
    },
    "report.charts": {"is_oasis_picture": "report.plotting:is_oasis_figure", "*": "report.plotting"},
    "report.head_map": {"is_head_map": "report.plotting:is_oasis_figure"},
    "report.table_formats": {"latex_cell": "report.latex_table:latex_cell"},
    "report.paper": {"write_pictures": "write_figures"},
    "report.paper_table": {
        "markdown_cell": "report.table_formats:markdown_cell",
        **{name: f"report.table_csv:{name}" for name in ("CSV_COLUMNS", "as_csv", "csv_columns", "value_rows")},
    },
    "report.qualitative": {"Box": "CropBox"},
    "report.sections": {
        "Chapter": "Section",
        "Finding": "SectionFinding",
        "read_chapter": "read_section",
        "tell": "write_section",
        "write_chapter": "write_section",
    },
    "runs": {"say_what_was_there": "log_cached"},
    "runs.store": {"say_what_was_there": "log_cached"},
    "runs.timing": {"Until": "StoppingRule"},
    "runs.timing.rounds": {"Until": "StoppingRule"},
    "score.align.check": {"check_gate": "check_alignment"},
    "score.align.lag": {"KeptFrame": "SampledFrame", "keep_frames": "sample_frames"},
    "score.align.registration": {"Place": "Placement", "follow_place": "track_placement"},
    "score.api_arguments": {"Metric": "MetricLike", "undisturbed_torch": "preserve_rng_state"},
    "score.custom_metrics": {"OwnMeasure": "CustomMetric", "is_own": "is_custom"},
    "score.discovery": {"GT_NAMES": "data.pairs:GT_NAMES", "FoundClips": "LocatedClips"},
    "score.equivalence": {"judge_measure": "equivalence_test"},
    "score.explain.matching": {"Try": "Candidate"},
    "score.explain.protocol_search": {"OtherMeasure": "SlowMetricMatch"},
    "score.explain.reported": {
        "Printed": "ReportedValue",
        "is_measure": "is_metric",
        "read_printed": "read_reported_values",
    },
    "score.fetch": {"Measure": "Metric", "measures": "score.registry:"},
    "score.fetch.sources": {"copies_wanted": "copies_enabled"},
    "score.listing": {"list_measures": "list_metrics"},
    "score.metrics.dover_network": {"fragment_places": "fragment_positions"},
    "score.metrics.feature_cache": {
        "keeping_features": "caching_features",
        "with_kept_truth": "with_cached_gt",
        "with_cached_gt": "score.metrics.cpu_networks:with_cached_gt",
    },
    "score.metrics.meter": {"ShownFrames": "FramePair"},
    "score.provenance": {"versions_of_measures": "metric_versions"},
    "score.registry": {
        "Measure": "Metric",
        "find_own": "find_custom",
        "is_measure": "is_metric",
        "measures_of_family": "metrics_of_family",
    },
    "score.execution": {"refuse_overwriting": "check_overwrite"},
    "score.scoring": {"keeping_other_runs": "backing_up_scores"},
    "score.significance": {"judge_lead": "lead_significance", "least_lead": "min_significant_lead"},
    "score.summary": {"MeasureMean": "MetricMean", "mean_of_measures": "metric_means"},
    "score.variants": {"default_measures": "default_metrics"},
    "score.verdict": {"judge_measure": "equivalence_test"},
    "stack.cuts": {"in_scenes": "compat._benchmark:in_scenes"},
    "runs.result_folders": {"REPLACED": "files:REPLACED", "refuse_other_commands": "check_folder_command"},
    "heads.profile.attention_maps": {"Picture": "RgbImage"},
    "networks.state": {"eager_mode": "attention.capture.hooks:eager_mode", "patched": "probe.patching:patched"},
    "heads.profile.summaries": {"thread_clock": "runs.timing:thread_clock"},
    "heads.profile.measure": {
        "request_of_study": "studies.locality.measure:request_of_study",
        "write_for_report": "studies.locality.measure:write_for_report",
    },
    "studies.stability.comparisons": {"PairMeasure": "PairMetric"},
    "train.dataset": {
        "CropPlace": "CropRegion",
        "cut_crop": "extract_crop",
        "cut_motion": "crop_motion",
        "draw_crop_place": "draw_crop_region",
        **{name: f"train.videos:{name}" for name in ("FPS", "MEMORY_BYTES", "REAL_FRAMES")},
        **{name: f"train.videos:{name}" for name in ("first_frames", "hashes_of_videos", "training_videos")},
    },
    "train.forecast": {"product_speed": "matmul_speed", "times_seen": "repeats_per_crop"},
    "train.pretrain.linear": {"Pictures": "Images"},
    "train.publish": {"decided_before": "reusable_routing"},
    "train.sanity_checks": {"try_run": "run_sanity_checks"},
    "train.state": {"DivergenceWatch": "DivergenceMonitor"},
    "stack.chunking": {"retry_in_smaller_tiles": "stack.tiles:retry_in_smaller_tiles", "upscale": "upscale:upscale"},
    "stack.unchanged": dict.fromkeys(
        ("usable_receptive_field", "view_for_parts"), "networks.probes:measure_receptive_field"
    ),
    "upscale": {"starts": "tile_starts"},
    "upscale.job": {"FilmJob": "VideoJob"},
    "upscale.recurrent": {"kept_bytes": "feature_bytes"},
    "video": {
        "arrays": "frame_arrays",
        "as_tensor": "frames_to_tensor",
        "count": "count_frames",
        "describe": "describe_source",
        "info": "clip_info",
        "stream": "frame_tensors",
        "write": "write_clip",
    },
    "video.containers": {
        "CHECKS": "video.decoding:CHECKS",
        "Film": "OpenVideo",
        "chroma_place": "chroma_location",
        "decode_frames": "video.decoding:decode_frames",
        "hide_png_profile": "video.decoding:hide_png_profile",
        "is_animated_picture": "is_animated_image",
        "read_packets": "video.decoding:read_packets",
    },
    "model.memory": {"peak_bytes": "profiling.memory:peak_bytes"},
    "runs.precision": {"CAST_FROM": "attention.tensors:CAST_FROM"},
    "profiling.flops": {"FlopCounter": "compat._flops:FlopCounter", "lineage": "profiling.names:lineage"},
    "profiling.clips": {"repeated": "profiling.trace.counts:repeated"},
    "profiling.gpu.estimate": {"stretches_of": "launch_queues_of"},
    "profiling.gpu.redirection": {"Redirection": "ToSimulatedGpu"},
    "profiling.gpu.rates": {"Stretch": "Queue"},
    "profiling.trace.records": {"Site": "Caller"},
    "scripts.inside.spans": {"Site": "Caller", "current_site": "current_caller", "site_of": "caller_of"},
    "scripts.model_rule": {"CallSite": "CallerSummary"},
    "scripts.part_names": {"joined": "profiling.names:joined"},
    "scripts.inside.parts": {"Location": "ModulePlace"},
    "scripts.costs": {"ScriptTimes": "scripts.times:ScriptTimes"},
    "video.cuts": {"Picture": "Thumbnail"},
    "video.folders": {
        "decode_pictures": "decode_images",
        "is_picture": "is_image",
        "pictures_of_clip": "images_of_clip",
    },
    "video.numbering": {"order_pictures": "order_images"},
    "video.random_access": {"describe_film": "describe_video"},
    "video.remux_check": {"describe_changed_picture": "describe_changed_colours"},
    "video.source": {
        "Clip": "video.tensors:Clip",
        "chroma_place_of_clip": "chroma_location_of_clip",
        "frame_tensors": "video.tensors:frame_tensors",
        "frames_to_tensor": "video.tensors:frames_to_tensor",
        "read_clip": "video.tensors:read_clip",
        "with_missing_pictures": "with_missing_images",
    },
    "video.stills": {
        "decode_picture": "decode_image",
        "is_still_picture": "is_still_image",
        "picture_codec": "image_codec",
        "read_picture_tags": "read_image_tags",
    },
    "video.stream_contents": {"describe_lacks": "describe_losses"},
    "video.streams": {"Way": "StreamPlan"},
}
"""Current name by legacy name, for each current module. "module:name" stands for a name that has moved.

A package that has taken the name of a module also answers to all names of the module under "*".
"""
KEYWORDS = {
    "cli.values": {"suggest_word": {"known": "choices", "words": "choices"}},
    "files": {"check_overwrite": {"ours": "may_replace"}},
    "heads.adapters": {"common_grid": {"subject": "adapter"}, "load": {"asked": "options"}},
    "heads.adapters.pipelines": {"DiffusersAdapter": {"asked": "options"}},
    "profiling.gpu.rates": {"seconds_of": {"stretches": "queues"}},
    "redundancy.ranking.axes": {"apply_steps": {"calibrated": "network"}},
    "report.sections": {"write_report": {"chapters": "sections"}},
    "runs.store": {"log_cached": {"place": "folder", "kept": "cached"}},
    "runs.timing.rounds": {"StoppingRule": {"least": "min_rounds"}, "Measurement": {"p25": "", "p75": ""}},
    "score.metrics.meter": {"Setting": {"fps": ""}},
    "score.registry": {"agreement_sentence": {"measure_by_label": "metric_by_label"}},
    "video.source": {"Source": dict.fromkeys(("streams", "codec", "rotation", "mirrored"), "")},
    "video.tensors": {"Clip": {"path": ""}},
}
"""Current keyword by legacy keyword. "" stands for a former field of a class, which is kept as an attribute."""
MEMBERS = {
    "benchmark.methods.base": {
        "MethodOutput": "computed=record.computed drift=record.drift sha256=record.sha256 hardware=record.hardware"
    },
    "benchmark.methods.inference": {"Written": "computed=record.computed"},
    "heads.adapters.description": {
        "VideoAdapter": "about=description at=at_timestep frame_of=first_frame_of_token pictures=background_images"
    },
    "heads.adapters.pipelines": {"DiffusersAdapter": "asked=options vae=family.vae scheduler=family.scheduler"},
    "model.network": {"Network": "decode_in_tiles=set_decoder_tiles"},
    "model.tiling": {"Tiling": "smaller=halved"},
    "profiling.gpu.estimate": {"GpuCount": "memory_by_site=memory_by_operator peak_site=peak_operator"},
    "profiling.trace.records": {"Operator": "settings=traits"},
    "profiling.trace.steps": {"Call": "site=caller", "Step": "is_visual=depends_on_input"},
    "runs.timing.rounds": {"StoppingRule": "least=min_rounds"},
    "report.board.scored_dataset": {"ScoredDataset": "seconds_with_io=seconds_on_dataset"},
    "score.registry": {"Metric": "needs_truth=needs_gt"},
    "scripts.model_rule": {"ScriptModel": "sites=callers"},
    "scripts.times": {"TimingPlan": "with_sites_of=with_callers_of"},
}
"""The renamed methods and attributes of classes, as "old=new"."""


class _Finder(Loader):
    """Import hook that resolves legacy modules and names to the current objects, without copying them."""

    def find_spec(self, name: str, path: Any = None, target: object = None) -> ModuleSpec | None:
        package, *parts = name.split(".")
        if package != "oasis":
            return None
        for end in range(len(parts), 0, -1):
            if new_name := MODULES.get(".".join(parts[:end])):
                current = ".".join([package, new_name, *parts[end:]])
                return ModuleSpec(name, self, loader_state=current) if find_spec(current) else None
        names = _legacy_names(module := ".".join(parts))
        if not (names or module in KEYWORDS | MEMBERS | PATCHES):
            return None
        # Other finders may do more than find it: that of jaxtyping checks shapes, that of pytest explains assertions.
        others = (other for other in sys.meta_path if other is not self)
        spec = next(filter(None, (other.find_spec(name, path) for other in others)), None)
        if spec and spec.loader:
            spec.loader = copy.copy(spec.loader)  # pytest has one loader for all modules of an installed plugin
            spec.loader.exec_module = _adding_names(spec.loader.exec_module, name, names)  # type: ignore[method-assign]
        return spec

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


def _legacy_names(module: str) -> dict[str, str]:
    """Return the legacy attributes of a module: its entries in `NAMES` and `EXPORTS`, and moved submodules."""
    moved = {old.rpartition(".")[2]: f"{new}:" for old, new in MODULES.items() if old.rpartition(".")[0] == module}
    words = EXPORTS.get(module, "").split()
    exported = {re.sub(r"=.*|^[\w.]*[:@]", "", word): word.rpartition("=")[2] for word in words}
    return moved | NAMES.get(module, {}) | exported


def _adding_names(run: Callable[[ModuleType], None], name: str, names: Mapping[str, str]) -> Callable[..., None]:
    """Wrap a loader's `exec_module`, so that the module `name` also answers to its legacy `names`."""

    def run_and_add(module: ModuleType) -> None:
        run(module)
        vars(module)["__getattr__"] = functools.partial(_find_name, module, names, vars(module).get("__getattr__"))
        _patch(module, name.removeprefix("oasis."))

    return run_and_add


def _patch(module: ModuleType, name: str) -> None:
    """Apply the entries of `KEYWORDS`, `MEMBERS` and `PATCHES` to a module."""
    for attribute, keywords in KEYWORDS.get(name, {}).items():
        value = getattr(module, attribute)
        owner, function = (value, "__init__") if isinstance(value, type) else (module, attribute)
        setattr(owner, function, _accepting(keywords, getattr(owner, function)))
    for attribute, members in MEMBERS.get(name, {}).items():
        for old, new in (word.split("=") for word in members.split()):
            setattr(getattr(module, attribute), old, property(attrgetter(new)))
    for path, patch in PATCHES.get(name, {}).items():
        *classes, attribute = path.split(".")
        owner = functools.reduce(getattr, classes, module)
        setattr(owner, attribute, patch(getattr(owner, attribute, None)))


def _accepting(keywords: Mapping[str, str], function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        renamed = {keywords[name] or name: kwargs.pop(name) for name in keywords if name in kwargs}
        if "" in keywords.values():
            vars(args[0]).update(renamed)
            return function(*args, **kwargs)
        return function(*args, **kwargs, **renamed)

    return call


def _is_submodule(module: ModuleType, name: str) -> bool:
    return "__path__" in vars(module) and find_spec(f"{module.__name__}.{name}") is not None


def _find_name(module: ModuleType, names: Mapping[str, str], fallback: Callable[[str], Any] | None, name: str) -> Any:
    if target := names.get(name):
        if target[0] == "@":
            return shim(target[1:])
        return resolve_name(f"oasis.{target}") if ":" in target else getattr(module, target)
    if "*" in names and not name.startswith("_") and not _is_submodule(module, name):
        return getattr(import_module(f"oasis.{names['*']}"), name)
    if fallback:
        return fallback(name)
    raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")


sys.meta_path.insert(0, _Finder())
_adding_names(lambda _: None, "oasis.files", _legacy_names("files"))(import_module("oasis.files"))  # imported first
