"""Ablation study of routing and training schedules (`oasis ablate`)."""
