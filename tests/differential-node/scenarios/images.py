"""Pulls that fail or hang, and images that change."""

import base64
import json

from fixtures import kill
from pods import container, ready, restarted, waiting
from registry import BUSYBOX, HOST
from stage import Stage, scenario


def pull_secret(s: Stage, name: str, login: str) -> None:
    config = {"auths": {HOST: {"auth": base64.b64encode(login.encode()).decode()}}}
    s.create("Secret", name, type="kubernetes.io/dockerconfigjson", stringData={".dockerconfigjson": json.dumps(config)})


@scenario()
def missing_image_is_corrected(s: Stage) -> None:
    s.pod(container(image=f"{HOST}/missing:1"))
    s.wait(waiting("ImagePullBackOff"))
    s.observe("missing")
    s.note("log", s.logs())
    s.patch("Pod", "pod", spec={"containers": [{"name": "main", "image": BUSYBOX}]})
    s.wait(ready)


@scenario()
def registry_fails_and_recovers(s: Stage) -> None:
    image = s.image()
    image.status = 500
    s.pod(container(image=image.reference))
    s.wait(waiting("ImagePullBackOff"))
    image.status = 200
    s.wait(ready)


@scenario()
def hanging_pull_holds_up_only_its_pod(s: Stage) -> None:
    image = s.image()
    image.responding.clear()
    s.undo.callback(image.responding.set)
    s.pod(container(image=image.reference))
    s.event("Pulling")
    s.pod(name="other")
    s.wait(ready, pod="other")
    s.observe("hanging")
    image.responding.set()
    s.wait(ready)


@scenario()
def image_name_is_invalid(s: Stage) -> None:
    s.pod(container(image=f"{HOST}/UPPER:1"))
    s.wait(waiting("InvalidImageName"))


@scenario()
def absent_image_is_never_pulled(s: Stage) -> None:
    image = s.image()
    s.pod(container(image=image.reference, imagePullPolicy="Never"))
    s.wait(waiting("ErrImageNeverPull"))
    s.note("pulls", image.pulls)


@scenario()
def pull_secret_created_late(s: Stage) -> None:
    image = s.image()
    image.login = "user:right"
    s.pod(container(image=image.reference), imagePullSecrets=[{"name": "login"}])
    s.wait(waiting("ImagePullBackOff"))
    pull_secret(s, "login", image.login)
    s.wait(ready)


@scenario()
def first_pull_secret_is_wrong(s: Stage) -> None:
    image = s.image()
    image.login = "user:right"
    pull_secret(s, "first", "user:wrong")
    pull_secret(s, "second", image.login)
    s.pod(container(image=image.reference), imagePullSecrets=[{"name": "first"}, {"name": "second"}])
    s.wait(ready)


@scenario()
def cached_private_image_needs_pull_secret(s: Stage) -> None:
    image = s.image()
    image.login = "user:right"
    pull_secret(s, "login", image.login)
    s.pod(container(image=image.reference), name="owner", imagePullSecrets=[{"name": "login"}])
    s.wait(ready, pod="owner")
    s.pod(container(image=image.reference))
    s.wait(waiting("ImagePullBackOff"))


@scenario()
def restart_pulls_moved_tag(s: Stage) -> None:
    s.pod(container(image=s.image().reference, imagePullPolicy="Always"))
    s.wait(ready)
    s.image(Env=["PATH=/bin", "VERSION=2"])
    kill(s)
    s.wait(restarted(), ready)


@scenario()
def image_update_restarts_despite_policy_never(s: Stage) -> None:
    s.pod(restartPolicy="Never")
    s.wait(ready)
    s.patch("Pod", "pod", spec={"containers": [{"name": "main", "image": s.image().reference}]})
    s.wait(restarted(), ready)


@scenario()
def init_image_is_missing(s: Stage) -> None:
    s.pod(initContainers=[container("true", "init", image=f"{HOST}/missing:1")], restartPolicy="Never")
    s.wait(waiting("ImagePullBackOff", "init"))
