"""Profile a model's heads under all conditions and compare the statistics."""

from oasis.heads.studies.report import Report
from oasis.heads.studies.stability import conditions, page


def write_for_report(report: Report) -> None:
    """Write this study's section for `oasis study`."""
    request = report.request
    chosen = conditions.conditions_for_model(request.model)
    tables = conditions.probe_conditions(
        request.model, report.work, chosen, device=request.device, options=request.diffusers
    )
    page.write_page(tables, report.out / "stability", seed=request.seed, trained=report.trained, command="oasis study")
