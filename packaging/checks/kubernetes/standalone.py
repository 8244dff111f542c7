"""Scenarios with a standalone server."""

from __future__ import annotations

import json

from .namespace import Namespace, wait_for
from .release import Release

UPGRADE = "helm upgrade single $CHART --reuse-values --wait"


def fill(release: Release, megabytes: int) -> None:
    """Writes values of 100 kB with a TTL."""
    commands = "s/.*/setrange fill:& 99999 x\\nexpire fill:& 9000/"
    replies = release.call(0, f"< <(seq {10 * megabytes} | sed '{commands}')")
    assert replies.split() == ["100000", "1"] * 10 * megabytes, set(replies.splitlines())


def install(namespace: Namespace, values: dict) -> Release:
    (namespace.work / "values.yaml").write_text(json.dumps(values))
    namespace.run("Standalone server")
    return Release(namespace, "single-tsubame")


def check_standalone(namespace: Namespace) -> None:
    # The writer's keys have no TTL, so they are not evicted.
    release = install(namespace, {"config": {"maxmemory-policy": "volatile-lru", "string-compression": "no"}})
    assert release.call(0, "config get threads").split() == ["threads", "1"]
    with release.with_orderly_stop([0]):
        namespace.run("External clients and environment variables")
    pod = release.pods()[0]
    assert {"name": "TZ", "value": "UTC"} in pod["spec"]["containers"][0]["env"]
    port = namespace.get("service", release.name)["spec"]["ports"][0]["nodePort"]
    release.writer.verify()
    assert namespace.shell(f"redis-cli -h {pod['status']['hostIP']} -p {port} get b") == "2\n"
    release.refuse(f"{UPGRADE} --set standalone=false,service.type=ClusterIP", "cannot be changed")
    release.refuse(f"{UPGRADE} --set acl.users.shop=+mistyped", "UPGRADE FAILED")
    log = namespace.shell("kubectl logs job/single-tsubame-check --all-containers --ignore-errors")
    assert "mistyped" in log, log

    namespace.shell(f"{UPGRADE} --set maxmemory=512mb,resources.limits.cpu=2500m,auth.password=new")
    namespace.shell("export REDISCLI_AUTH=new")
    assert release.call(0, "config get threads").split() == ["threads", "3"]
    fill(release, 400)
    release.refuse(f"{UPGRADE} --set maxmemory=128mb", "BGREWRITEAOF")
    namespace.run("Lowering maxmemory")
    assert release.processes()[0][1] == 0, "the server restarted"
    release.writer.verify()


def check_backup(namespace: Namespace) -> None:
    namespace.create("PersistentVolumeClaim", "backups", spec={
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
    release = install(namespace, {
        "backup": {"url": "file:///backups/single"},
        "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
        "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
    })
    namespace.shell(f"{UPGRADE} --set backup.retentionSeconds=864000")
    wait_for("the backup", lambda: release.info(0)["backup_status"] == "streaming")
    release.writer.verify()
    namespace.shell("helm uninstall single --wait; kubectl delete pvc data-single-tsubame-0")
    # A restore needs an empty server.
    with release.writer.paused():
        namespace.shell("helm install single $CHART --values values.yaml --wait"
                        " --set standalone=true,backup.url=")
        namespace.shell("kubectl exec single-tsubame-0 -- tsubame backup restore /backups/single"
                        " --to 127.0.0.1:6379")
    release.writer.verify()


def check_tiered_storage(namespace: Namespace) -> None:
    release = install(namespace, {"tieredStorage": {"enabled": True, "size": "1Gi"},
                                  "config": {"string-compression": "no"}})
    # More than the memory limit of the pod.
    fill(release, 350)
    keys = release.call(0, "dbsize")
    namespace.shell(f"{UPGRADE} --set config.hz=11")
    assert int(release.info(0)["tiered_cold_keys"]) > 0 and release.call(0, "dbsize") == keys
    assert release.call(0, "getrange fill:1 -1 -1") == "x"
    release.writer.verify()
