"""The figure and the traces that `oasis flops` writes, for every kind of model."""

import argparse
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from oasis.core import files
from oasis.core.progress import logger
from oasis.errors import UserError, errors_as_warnings
from oasis.profiling.table import CostTable, is_trace_file, save_trace

if TYPE_CHECKING:
    from oasis.profiling.trace.model import Trace


def short_name(title: str) -> str:
    """Return the name of a model or a script as a part of a file name."""
    return re.sub(r"[^\w-]+", "-", title.removesuffix(".py").removesuffix(".sh")).lower()[-100:]


class CostFiles:
    """Checks --plot, --trace and --save-trace before any work. Raises UserError if one of them cannot be written."""

    def __init__(self, args: argparse.Namespace, title: str, *, has_times: bool = False) -> None:
        from oasis.profiling.trace.file import is_saved_trace

        self.saved_trace: Path | None = args.save_trace
        if self.saved_trace:
            files.check_file_or_folder(self.saved_trace, folder=False)
            files.check_overwrite([self.saved_trace], may_replace=is_saved_trace)
        self.trace: Path | None = args.trace
        self.plot: Path | None = None
        if not (args.time or args.gpu or has_times):
            return
        from oasis.core.pages.plotting import is_oasis_figure

        self.plot = args.plot or Path("runs", f"flops-{short_name(title)}.png")
        if self.plot.suffix.lower() != ".png":
            raise UserError(f"--plot is {self.plot}; pass the name of a .png file")
        files.check_file_or_folder(self.plot, folder=False)
        files.check_overwrite([self.plot], may_replace=is_oasis_figure)
        if self.trace:
            files.check_overwrite([self.trace], may_replace=is_trace_file)

    def write(self, costs: CostTable, events: Iterable[Mapping[str, Any]], recorded: "Trace | None") -> None:
        """Write the trace that was recorded, and the figure and the profiler's events if the table has times."""
        if self.saved_trace and recorded:
            from oasis.profiling.trace import file

            file.save_trace(recorded, self.saved_trace)
            logger.info(f"wrote {self.saved_trace}; pass it as --model to ask further questions")
        if not (self.plot and (costs.total.seconds or costs.total.estimated_seconds)):
            return
        from oasis.core.pages.plotting import save_figure
        from oasis.profiling.figure import draw_costs

        with errors_as_warnings(self.plot.name):
            save_figure(draw_costs(costs), self.plot)
            logger.info(f"wrote {self.plot}")
        if self.trace:
            save_trace(events, self.trace)
            logger.info(f"wrote {self.trace}; open it at https://ui.perfetto.dev")
