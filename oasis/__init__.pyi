from oasis import earlier as earlier
from oasis import heads as heads
from oasis.score.evaluation import evaluate as evaluate
from oasis.score.verification import verify as verify
from oasis.studies.bench.library import bench as bench
from oasis.upscale.library import upscale_video as upscale_video

__version__: str
