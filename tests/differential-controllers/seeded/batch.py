"""Jobs, their deletion after a TTL, and CronJobs."""

from objects import SHARED_NODE, Object, name_of, stamp, template, yearly_schedule
from seeded.walk import Steps, Walk


def job(w: Walk) -> Steps:
    """Pods end one at a time: of several that end at once, upstream may see any number before it acts."""
    w.deniable = ["CREATE pods", "UPDATE jobs/status"]

    def change(current: Object) -> None:
        spec = current["spec"]
        # A pod that the controller deletes exits with 1, which fails the Job if a sync happens to see it.
        rules = spec.get("podFailurePolicy", {}).get("rules", [])
        may_shrink = not any(rule["action"] == "FailJob" and rule["onExitCodes"]["operator"] == "In" for rule in rules)
        match w.pick("pod", "pod", "pod", "pod", "pod", "suspend", "parallelism", "deadline", "ttl"):
            case "pod" if pod := w.running_pod():
                # A pod that counts as failed while it terminates starts a backoff, if upstream sees it in time.
                w.disturb(pod, "done", "done", "fail", "fail", "delete" if spec["podReplacementPolicy"] == "Failed" else "flip")
            case "suspend" if may_shrink:
                w.edit("Job", suspend=not spec["suspend"])
            case "parallelism" if may_shrink:
                # Which indexes a smaller number keeps depends on the age of their pods.
                w.edit("Job", parallelism=w.pick(0, spec["parallelism"] + 1) if spec["completionMode"] == "Indexed" else w.pick(0, 1, 3))
            case "deadline" if not spec["suspend"]:
                w.edit("Job", activeDeadlineSeconds=1)
                # Pods are deleted before the status says why. A new leader would count them against the backoff limit.
                w.delay_leader_change(until=lambda: all(map(has_outcome, w.all("Job"))))
            case _:
                w.edit("Job", ttlSecondsAfterFinished=w.pick_other(spec.get("ttlSecondsAfterFinished"), 0, 9000))

    return w.lifecycle("Job", lambda: w.add_workload("Job", pod={"nodeName": SHARED_NODE}, **job_spec(w)), change)


def has_outcome(job: Object) -> bool:
    return any(one["type"] in ("FailureTarget", "SuccessCriteriaMet") for one in job["status"].get("conditions", []))


def job_spec(w: Walk) -> Object:
    spec: Object = {"parallelism": w.pick(1, 2, 3), "completions": w.pick(None, 2, 3, 4), "backoffLimit": w.pick(0, 1, 6, 6)}
    actions = ["FailJob", "Ignore", "Count"]
    if spec["completions"] and w.chance(0.6):
        spec["completionMode"] = "Indexed"
        if w.chance(0.5):
            spec |= {"backoffLimitPerIndex": w.pick(0, 1), "maxFailedIndexes": w.pick(None, 0, 1)}
            actions.append("FailIndex")
        if w.chance(0.3):
            spec["successPolicy"] = {"rules": [w.pick({"succeededIndexes": "0"}, {"succeededCount": 2})]}
    if w.chance(0.4):
        spec["podFailurePolicy"] = {"rules": [{"action": w.pick(*actions), "onExitCodes": {"operator": w.pick("In", "In", "NotIn"), "values": [1]}}]}
    else:
        spec["podReplacementPolicy"] = w.pick("Failed", "TerminatingOrFailed")
    return spec


def cronjob(w: Walk) -> Steps:
    """A run becomes due when `lastScheduleTime` is moved back, so that nothing depends on the time of day."""
    w.deniable = ["CREATE jobs", "CREATE pods"]
    job_template = {"spec": {"backoffLimit": 0, "template": template("ok", restartPolicy="Never", nodeName=SHARED_NODE)}}

    def create() -> None:
        policies = {"concurrencyPolicy": w.pick("Allow", "Forbid", "Replace"), "startingDeadlineSeconds": w.pick(None, None, None, 10)}
        w.create("CronJob", spec={"schedule": yearly_schedule(), "jobTemplate": job_template} | policies)

    def change(current: Object) -> None:
        if not w.all("Job") and w.chance(0.8):
            w.patch("CronJob", status={"lastScheduleTime": stamp(ago=400 * 86400)})
            return
        match w.pick("pod", "pod", "job", "suspend", "history"):
            case "pod" if pod := w.running_pod():
                w.disturb(pod, "done", "fail")
            case "job" if child := w.pick_object("Job"):
                w.delete("Job", name_of(child), w.pick("Background", "Foreground"))
            case "suspend":
                w.edit("CronJob", suspend=not current["spec"]["suspend"])
            case _:
                w.edit("CronJob", successfulJobsHistoryLimit=w.pick(0, 1), failedJobsHistoryLimit=w.pick(0, 1), startingDeadlineSeconds=None)

    return w.lifecycle("CronJob", create, change)
