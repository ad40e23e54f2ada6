"""Lists the runs of a campaign, for tests."""

from collections.abc import Iterator

from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, CampaignRun


def all_runs(plan: CampaignPlan) -> Iterator[CampaignRun]:
    """Yield the runs of *plan*, without coverage-guided search."""
    return map(plan.plan_run, range(plan.runs))
