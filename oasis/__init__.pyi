from oasis import heads as heads
from oasis.benchmark.api import bench as bench
from oasis.benchmark.methods.script_spec import ScriptSpec as ScriptSpec
from oasis.heads.importance import head_importance as head_importance
from oasis.networks.loader import load
from oasis.networks.spec import ModelSpec as ModelSpec
from oasis.profiling.api import profile_model as profile_model
from oasis.profiling.gpu.api import forecast as forecast
from oasis.redundancy.api import analyze as analyze
from oasis.score.evaluation import evaluate as evaluate
from oasis.upscaling.api import upscale_video as upscale_video
from oasis.verification import verify as verify

load_model = load
__version__: str
