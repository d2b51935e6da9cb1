"""Run `oasis profile` on the model and clips of a study."""

from oasis.heads.profile.measure import profile
from oasis.heads.profile.plan import ProfileRequest
from oasis.heads.studies.report import Report, StudyRequest


def request_of_study(study: StudyRequest) -> ProfileRequest:
    """Return the request that profiles the heads on the clips of a study."""
    return ProfileRequest(
        model=study.model,
        data=study.data,
        frames=study.cut.frames,
        crop=study.cut.crop,
        device=study.device,
        diffusers=study.diffusers,
        command="oasis study",
    )


def write_for_report(report: Report) -> None:
    """Write this study's section for `oasis study`."""
    profile(request_of_study(report.request), report.out / "profile")
