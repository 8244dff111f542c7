"""Scenarios with a replication group. The writer connects through the HAProxy pods."""

from __future__ import annotations

from .cluster import assert_users
from .namespace import Namespace, wait_for
from .release import UPGRADE, Release, is_ready, restarts

INSTALL = "helm install tsubame $CHART --values group.yaml --wait"
DISCOVER = "REDISCLI_AUTH= redis-cli -h tsubame-sentinel -p 26379 sentinel get-master-addr-by-name"


def install(namespace: Namespace) -> Release:
    namespace.run("Installing a group")
    return Release(namespace)


def verify(release: Release, members: int = 3) -> int:
    """Checks the members, the writes and the Sentinel Service. Returns the pod of the primary."""
    release.verify(1, members)
    primary = release.shards()[0][0]
    expected = [release.address(primary), "6379"]
    wait_for("Sentinel to name the primary",
             lambda: release.namespace.attempt(f"{DISCOVER} mymaster")[1].split() == expected)
    return primary


def check_group(namespace: Namespace) -> None:
    release = install(namespace)
    primary = verify(release)
    assert release.call(primary, "acl setuser report on '>report-secret'") == "OK"
    with release.with_orderly_stop(range(3), [primary]):
        namespace.run("Changing the password")
    verify(release)
    assert all("WRONGPASS" in release.call(n, "auth $OLD") for n in range(3))
    # The first revision has the former password.
    release.refuse("helm rollback tsubame 1", "ACL SETUSER")

    with release.without_restart():
        namespace.run("Adding members")
        verify(release, 4)
        assert_users(release, "report")
        release.interrupt_scale_in(3, replicas=2)
        namespace.shell(f"{UPGRADE} --wait")
        verify(release, 4)
        release.promote(3)
        namespace.run("Removing members")
        verify(release)


def check_group_failures(namespace: Namespace) -> None:
    release = install(namespace)
    primary = verify(release)
    with release.with_orderly_stop([primary], [primary]):
        namespace.shell(f"kubectl delete pod tsubame-{primary}")
    release.crash(verify(release))
    release.replace_volume(verify(release))
    verify(release)

    with release.with_orderly_stop(range(3)):
        namespace.run("Uninstalling")
    namespace.refuse(f"{INSTALL} --set auth.password=other", "change it afterwards")
    namespace.shell("kubectl delete secret tsubame")
    namespace.refuse(INSTALL, "the former password")
    namespace.shell(f"{INSTALL} --set-string auth.password=$REDISCLI_AUTH")
    verify(release)

    # The hosts keep running, so the append-only files have every write.
    release.crash(0, 1, 2)
    recover = "kubectl exec tsubame-0 -- tsubame cluster recover 127.0.0.1:6379 --yes"
    wait_for("status to name the remedy", lambda: "recover" in str(release.status().get("remedies")))
    namespace.shell(UPGRADE)  # The check does not need a primary.
    namespace.shell(recover)
    verify(release)


def check_wrong_upgrades(namespace: Namespace) -> None:
    release = install(namespace)
    with release.without_restart():
        namespace.run("Checks before an upgrade")
    for value, cause in [("group.enabled=false", "cannot be changed"),
                         ("group.name=other", "cannot be changed"),
                         ("persistence.size=20Gi", "cannot be changed"),
                         ("acl.users.late=on", "ACL SETUSER"),
                         ("auth.password=unknown", "ACL SETUSER"),
                         ("config.maxclient=5", "maxclients"),
                         ("image.tag=missing,image.pullPolicy=Never --timeout 10s", "pre-upgrade")]:
        release.refuse(f"{UPGRADE} --set {value}", cause)

    # A fault that gets past the check stops the rollout at its first pod.
    namespace.shell(f"{UPGRADE} --no-hooks --set config.maxmemory-policy=mistyped")
    wait_for("the last pod to fail", lambda: restarts(release.pods().get(2, {"status": {}})))
    assert not release.evict(0), "the disruption budget permits a second unavailable pod"
    namespace.shell("kubectl delete pod tsubame-0")
    wait_for("the former settings", lambda: is_ready(release.pods().get(0, {"status": {}})))
    release.writer.verify()
    release.crash(1)
    release.writer.verify()
    namespace.shell("helm rollback tsubame 1 --wait")
    verify(release)
