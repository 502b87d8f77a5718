"""Jobs and CronJobs."""

from typing import Any

from given.script import Run, scenario
from objects import stamp, template, yearly_schedule


@scenario
def job_completes(r: Run) -> None:
    r.workload("Job", "done", completions=4, parallelism=2)
    r.change("Job", ttlSecondsAfterFinished=0)


@scenario
def job_backoff_limit(r: Run) -> None:
    r.workload("Job", "fail", backoffLimit=2)


@scenario
def job_restarts(r: Run) -> None:
    r.workload("Job", pod={"restartPolicy": "OnFailure"}, backoffLimit=2)
    r.fate(0, "bad", restarts=2)


@scenario
def job_deadline(r: Run) -> None:
    r.workload("Job", parallelism=2)
    r.change("Job", activeDeadlineSeconds=1)


@scenario
def job_suspend(r: Run) -> None:
    r.workload("Job", parallelism=2, suspend=True)
    r.change("Job", suspend=False)
    r.change("Job", parallelism=1)
    r.change("Job", suspend=True)


@scenario
def job_limit_per_index(r: Run) -> None:
    r.workload("Job", "fail", completionMode="Indexed", completions=2, parallelism=2, backoffLimitPerIndex=1)


@scenario
def job_failure_policy(r: Run) -> None:
    rule = {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [1]}}
    r.workload("Job", parallelism=2, podFailurePolicy={"rules": [rule]})
    r.fate(0, "fail")


@scenario
def job_elastic_success_policy(r: Run) -> None:
    r.workload("Job", completionMode="Indexed", completions=3, parallelism=3,
               successPolicy={"rules": [{"succeededIndexes": "0"}]})
    r.change("Job", completions=2, parallelism=2)
    r.fate(0, "done")


def yearly(r: Run, image: str, **spec: Any) -> None:
    """Creates a CronJob that has missed a run."""
    job = {"spec": {"template": template(image, restartPolicy="Never")}}
    r.create("CronJob", spec={"schedule": yearly_schedule(), "jobTemplate": job} | spec)
    r.patch("CronJob", status={"lastScheduleTime": stamp(400 * 86400)})
    r.snap()


@scenario
def cron_history(r: Run) -> None:
    yearly(r, "done")
    r.change("CronJob", successfulJobsHistoryLimit=0)


@scenario
def cron_too_late(r: Run) -> None:
    yearly(r, "ok", startingDeadlineSeconds=10)


@scenario
def cron_status_lost(r: Run) -> None:  # kubernetes#136920
    yearly(r, "ok", concurrencyPolicy="Forbid")
    r.patch("CronJob", status={"lastScheduleTime": stamp(400 * 86400), "active": None})
    r.snap()
