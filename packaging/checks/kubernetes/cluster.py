"""Scenarios with a cluster."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import re
import shutil
import socket
import ssl

from .. import chart
from .namespace import Namespace, wait_for
from .release import UPGRADE, Release
from .writer import KEYS

INSTALL = "helm install tsubame $CHART --wait --wait-for-jobs"


def install(namespace: Namespace, command: str = "") -> Release:
    if command:
        namespace.shell(command)
    else:
        namespace.run("Installing")
    release = Release(namespace)
    namespace.run("Connecting")
    return release


def forward_port(namespace: Namespace, pod: str, port: int) -> tuple[str, int]:
    process = namespace.spawn("port-forward", "--address=127.0.0.1", pod, f":{port}")
    return "127.0.0.1", int(re.search(r":(\d+) ->", process.stdout.readline())[1])


def assert_users(release: Release, *users: str) -> None:
    for number in release.pods():
        for user in users:
            reply = release.call(number, f"auth {user} {user}-secret")
            assert reply == "OK", f"{user} on pod {number}: {reply}"


@contextlib.contextmanager
def with_replicas_in_sync(release: Release):
    """Pauses the writer, because a crash may lose writes that no asynchronous replica has yet."""
    with release.writer.paused():
        wait_for("the replicas", lambda: not any(it["lag_bytes"] for it in release.status()["nodes"]))
        yield


def check_users(namespace: Namespace) -> None:
    release = install(namespace)
    release.verify(3, 2)
    with socket.create_connection(forward_port(namespace, "tsubame-0", 16379), 60) as intruder:
        # The start of a message. An open bus waits for the rest.
        intruder.sendall(b"RCmb\0\0\x08\xd0")
        assert intruder.recv(1) == b"", "the bus answers an unauthenticated peer"

    secret = release.secret()
    namespace.run("Creating users with ACL SETUSER")
    with release.with_orderly_stop(range(6), [shard[0] for shard in release.shards()]):
        namespace.run("Declaring users")
    assert release.secret() == secret, "the upgrade changed the secrets"
    release.verify(3, 2)

    release.refuse(f"{UPGRADE} --set auth.password=unknown", "ACL SETUSER")
    namespace.run("Changing the password of a cluster")
    assert all("WRONGPASS" in release.call(n, f"auth {secret['password']}") for n in range(6))
    release.verify(3, 2)
    assert_users(release, "shop", "report")


def check_scaling(namespace: Namespace) -> None:
    release = install(namespace)
    namespace.run("Creating users with ACL SETUSER")
    with release.without_restart():
        namespace.run("Scaling out")
        release.verify(4, 2)
        assert_users(release, "report")

        # The remaining nodes have no memory for more keys, so the pods must stay.
        assert all(release.call(n, "config set maxmemory 1") == "OK" for n in range(8))
        release.refuse(f"{UPGRADE} --set shards=3", "maxmemory")
        release.refuse("helm rollback tsubame 1", "maxmemory")
        assert all(release.call(n, "config set maxmemory 128mb") == "OK" for n in range(8))
        release.refuse(f"{UPGRADE} --set shards=3,maxmemory=64mb", "remove the pods first")

        release.interrupt_scale_in(6, replicas=1)
        namespace.shell(f"{UPGRADE} --set shards=4 --wait")
        release.verify(4, 2)

        release.promote(6)
        release.promote(7)
        namespace.run("Scaling in")
        release.verify(3, 2)
        namespace.shell("helm rollback tsubame 2 --wait")
        release.verify(4, 2)


def check_crashes(namespace: Namespace) -> None:
    # The first installation fails.
    namespace.shell("helm install tsubame $CHART --set config.maxmemory-policy=mistyped")
    wait_for("the error", lambda: "mistyped" in namespace.attempt("kubectl logs tsubame-0")[1])
    namespace.shell("helm uninstall tsubame --wait")
    release = install(namespace)
    for numbers in release.shards()[0][:1], range(6):
        with with_replicas_in_sync(release):
            release.crash(*numbers)
        release.verify(3, 2)

    # All pods stop at once, and return with other addresses.
    with release.with_orderly_stop(range(6)):
        namespace.run("Uninstalling")
    namespace.shell(INSTALL)
    release.verify(3, 2)


def check_volumes(namespace: Namespace) -> None:
    release = install(namespace)
    namespace.run("Creating users with ACL SETUSER")
    release.promote(0)
    (_, replica), = [shard for shard in release.shards() if shard[0] == 0]
    release.replace_volume(replica)
    former = release.call(0, "cluster myid")
    namespace.run("Replacing a volume")
    assert release.call(0, "cluster myid") != former, "the volume was not replaced"
    release.replace_volume(replica)
    release.verify(3, 2)
    assert_users(release, "report")

    # A whole shard is lost. Only its keys may be missing after the recovery.
    shard = next(shard for shard in release.shards() if 0 not in shard)
    keys = {int(key) for key in re.findall(r"writes:(\d+)", release.call(shard[0], "keys '*'"))}
    pods = ",".join(map(str, shard))
    namespace.shell(f"kubectl delete pvc data-tsubame-{{{pods}}} --wait=false")
    namespace.shell(f"kubectl delete pod tsubame-{{{pods}}}")
    wait_for("the failure", lambda: "cluster_state:fail" in release.call(0, "cluster info"))
    namespace.shell("kubectl exec tsubame-0 -- tsubame cluster recover 127.0.0.1:6379 --yes")
    namespace.shell(UPGRADE)
    release.wait_until_ready(6)
    assert list(map(len, release.shards())) == [2, 2, 2]
    assert {number % KEYS for number in release.writer.lost()} == keys


def check_zones(namespace: Namespace) -> None:
    """A rollout moves all primaries to the last three pods, which share a zone."""
    # The hosts need not have zones, so a copy of the chart reads each pod's zone from a file.
    template = shutil.copytree(chart.CHART, namespace.work / "zoned") / "templates/_node.tpl"
    template.write_text(template.read_text().replace("--availability-zone=$(ZONE)",
                                                     "--include=/zones/$(POD_NAME)"))
    files = {f"tsubame-{n}": f"availability-zone {zone}" for n, zone in enumerate("abcddd")}
    namespace.create("ConfigMap", "zones", data=files)
    (namespace.work / "zones.json").write_text(json.dumps({
        "extraVolumes": [{"name": "zones", "configMap": {"name": "zones"}}],
        "extraVolumeMounts": [{"name": "zones", "mountPath": "/zones"}],
    }))
    release = install(namespace, f"CHART=zoned; {INSTALL} --values zones.json")
    assert all(min(shard) < 3 <= max(shard) for shard in release.shards())
    before = release.processes()
    namespace.shell(f"{UPGRADE} --set config.hz=11")  # Without --wait.
    assert not before.items() & release.processes().items(), "a pod was not replaced"
    replaced = max(pod["metadata"]["creationTimestamp"] for pod in release.pods().values())
    attempts = namespace.get("pods", "--selector=job-name=tsubame-resize")["items"]
    started = min(pod["status"]["startTime"] for pod in attempts)
    assert started >= replaced, "the Job started before the last pod was replaced"
    release.verify(3, 2)
    assert sum(shard[0] >= 3 for shard in release.shards()) <= 1, release.status()
    # Only the API server validates the spreading.
    namespace.shell("helm template other $CHART --kube-version=1.35.0 --set spreadByZone=true"
                    " --set auth.existingSecret=other --no-hooks | kubectl create --dry-run=server -f -")


def check_strong(namespace: Namespace) -> None:
    release = install(namespace, f"{INSTALL} --set consistency.mode=strong,shards=2,replicasPerShard=2")
    release.verify(2, 3)
    release.crash(release.shards()[0][0])
    release.verify(2, 3)
    release.replace_volume(release.shards()[1][0])
    release.verify(2, 3)


def check_tls(namespace: Namespace) -> None:
    namespace.shell("export REDISCLI_AUTH=secret; touch values.yaml")
    namespace.run("TLS and existing secrets")
    release = Release(namespace, "secure-tsubame", "--tls --cacert ca.crt")
    upgrade = "helm upgrade secure $CHART --reuse-values --wait"
    for value in "tls.enabled=false", "standalone=true", "tieredStorage.enabled=true":
        namespace.refuse(f"{upgrade} --set {value}", "cannot be changed")
    namespace.shell("kubectl create secret generic other --from-literal=password=other"
                    f" --from-literal=bus-secret={'s' * 48}")
    namespace.refuse(f"{upgrade} --set auth.existingSecret=other", "ACL SETUSER")
    certificate = release.secret("-tls")
    namespace.shell(upgrade)
    assert release.secret("-tls") == certificate, "the upgrade changed the certificate"

    namespace.shell("kubectl delete secret extra; kubectl create secret generic extra"
                    " --from-literal=users.acl='user late on >late-secret'")
    namespace.shell("kubectl rollout restart statefulset secure-tsubame")
    namespace.shell("kubectl rollout status statefulset secure-tsubame")
    assert_users(release, "late")
    release.writer.verify()

    user, metrics = release.secret("-users"), ""
    login = base64.b64encode(f"{user['metrics-username']}:{user['metrics-password']}".encode())
    context = ssl.create_default_context(cadata=certificate["ca.crt"])
    for number in release.pods():
        address = forward_port(namespace, f"secure-tsubame-{number}", 8079)
        connection = http.client.HTTPSConnection(*address, context=context, timeout=60)
        connection.request("GET", "/metrics", headers={"Authorization": b"Basic " + login})
        metrics += connection.getresponse().read().decode()
    missing = chart.server_metrics() - set(re.findall(r"^\w+", metrics, re.M))
    assert not missing, f"the alerts use metrics that the server lacks: {missing}"
