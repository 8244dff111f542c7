"""The rendered Helm chart: its validation of values, and its alerts."""

from __future__ import annotations

import json
import re
import subprocess
import textwrap
from pathlib import Path

from .support import HERE, require, run

CHART = HERE / "helm/tsubame"
ALL_FEATURES = ("--set=tls.enabled=true,tls.existingSecret=tls,backup.url=s3://bucket/prefix,backup.retentionSeconds=6048000,"
                "serviceMonitor.enabled=true,prometheusRule.enabled=true,networkPolicy.monitors[0].podSelector.matchLabels.a=b")
SECRET = "--set=auth.existingSecret=credentials"
# For each alert, series that raise it and series that must not. `1x20` is the value 1 for 20 minutes.
# Labels can follow the name of a metric, separated by commas.
ALERTS = {
    "TsubameNodesMissing": ({"up": "5x20"}, {"up": "6x20"}),
    "TsubameClusterDown": ({"redis_cluster_state": "0x20"}, {"redis_cluster_state": "1x20"}),
    "TsubameZoneMajority": ({"tsubame_cluster_zone_majority": "1x20"}, {"tsubame_cluster_zone_majority": "0x20"}),
    "TsubameReplicationDown": ({"redis_master_link_up": "0x20"}, {"redis_master_link_up": "1x20"}),
    "TsubameReplicaNotPromotable": ({'tsubame_replica_promotion_blocker,reason="halted"': "1x20"},
                                    {'tsubame_replica_promotion_blocker,reason="none"': "1x20"}),
    "TsubamePrimaryWithoutReplica": ({"redis_connected_slaves": "0x20"}, {"redis_connected_slaves": "0x20", "redis_master_link_up": "1x20"}),
    "TsubameSingleCopy": ({"tsubame_write_copies": "1x20", "redis_connected_slaves": "1x20"},
                          {"tsubame_write_copies": "2x20", "redis_connected_slaves": "1x20"}),
    "TsubameShardUnavailable": ({'tsubame_cluster_shard_state,state="too-few-copies"': "1x20"},
                                {'tsubame_cluster_shard_state,state="serving"': "1x20"}),
    # The alert must outlast changes between these states.
    "TsubameReplicaOutOfSync": ({'tsubame_cluster_shard_state,state="out-of-sync"': "1x7 stale",
                                 'tsubame_cluster_shard_state,state="eligible"': "_x8 1x3 stale",
                                 'tsubame_cluster_shard_state,state="unconfirmed"': "_x12 1x8"},
                                {'tsubame_cluster_shard_state,state="in-sync"': "1x20"}),
    "TsubameVotersWithoutLeader": (
        {"redis_cluster_metadata_leader": "0x20", 'tsubame_cluster_consistency,mode="strong"': "1x20"},
        {"redis_cluster_metadata_leader": "1x20", 'tsubame_cluster_consistency,mode="strong"': "1x20"}),
    "TsubameClockOffset": ({"redis_cluster_clock_offset_ms": "-1500x20"}, {"redis_cluster_clock_offset_ms": "900x20"}),
    "TsubameMemoryHigh": tuple(
        {"redis_memory_used_bytes": "95x20", "redis_memory_max_bytes": "100x20", "redis_mem_not_counted_for_eviction_bytes": values}
        for values in ("0x20", "10x20")),
    "TsubameDatabaseFull": tuple({'tsubame_db_rejected_commands_total,db="db1"': values} for values in ("0+1x20", "9x20")),
    "TsubameFeedStalled": ({"tsubame_feed_failing": "1x20"}, {"tsubame_feed_failing": "0x20"}),
    "TsubameFeedLoss": tuple({"tsubame_feed_gaps_total": values} for values in ("0x9 1x10", "9x20")),
    "TsubamePersistenceFailing": ({"redis_aof_last_write_status": "0x20", "redis_rdb_last_bgsave_status": "1x20"},
                                  {"redis_aof_last_write_status": "1x20", "redis_rdb_last_bgsave_status": "1x20"}),
    "TsubameConnectionsRejected": ({"redis_rejected_connections_total": "0+1x20"}, {"redis_rejected_connections_total": "9x20"}),
    "TsubameCertificateExpiring": ({"redis_tls_server_cert_expires_in_seconds": "86400x20"},
                                   {"redis_tls_server_cert_expires_in_seconds": "8640000x20"}),
    "TsubameBackupFailing": ({"tsubame_backup_failing": "1x20"}, {"tsubame_backup_failing": "0x20"}),
    "TsubameBackupLagging": ({"tsubame_backup_lag_seconds": "90x20"}, {"tsubame_backup_lag_seconds": "2x20"}),
}
GROUP = "--set=group.enabled=true"
GROUP_ALERTS = {
    "TsubameNodesMissing": ({"up": "2x20"}, {"up": "3x20"}),
    "TsubameVotersWithoutLeader": tuple(
        {"redis_cluster_metadata_leader": values, 'tsubame_cluster_consistency,mode="async-group"': "1x20"} for values in ("0x20", "1x20")),
}
TIERED = "--set=tieredStorage.enabled=true"
TIERED_ALERTS = {
    "TsubameTierFailing": ({"tsubame_tiered_failing": "1x20"}, {"tsubame_tiered_failing": "0x20"}),
    "TsubameTierReadErrors": ({"tsubame_tiered_read_errors_total": "0x9 1x10"}, {"tsubame_tiered_read_errors_total": "9x20"}),
    "TsubameTierUsageHigh": ({"tsubame_tiered_used_bytes": "75x20", "tsubame_tiered_size_bytes": "100x20"},
                             {"tsubame_tiered_used_bytes": "65x20", "tsubame_tiered_size_bytes": "100x20"}),
    "TsubameTierFull": ({"tsubame_tiered_full": "0x20", "tsubame_tiered_exhausted": "1x20"},
                        {"tsubame_tiered_full": "0x20", "tsubame_tiered_exhausted": "0x20"}),
}


def render(*options: str) -> str:
    return run("helm", "template", "tsubame", CHART, "--namespace=default", SECRET, *options)


def rules(*options: str) -> str:
    """Returns the PrometheusRule as a rule file of Prometheus."""
    return textwrap.dedent(render(ALL_FEATURES, *options, "--show-only=templates/prometheusrule.yaml").split("\nspec:\n")[1])


def server_metrics() -> set[str]:
    """Returns the metrics in the alerts that a server without backups has in the default mode."""
    return set(re.findall(r"\bredis_\w+", rules())) - {"redis_cluster_metadata_leader", "redis_cluster_clock_offset_ms"}


def check_chart(_: Path, __: Path) -> None:
    require("helm")
    run("helm", "lint", "--strict", CHART)
    run("helm", "lint", "--strict", CHART, ALL_FEATURES, TIERED)
    run("helm", "lint", "--strict", CHART, ALL_FEATURES, GROUP)
    assert "cluster-consistency" not in render()
    assert "--sentinel-password=$(SENTINEL_PASSWORD)" in render(GROUP, "--set=auth.sentinelPasswordKey=sentinel")
    assert "cluster-consistency strong\n" in render("--set=consistency.mode=strong,replicasPerShard=2")
    rendered = render(ALL_FEATURES, "--set=maxmemory=2gb,config.maxclients=2000000,config.lazyfree-lazy-expire=false,config.save=")
    for text in ["maxmemory 2gb", '"limits":{"memory":"3200Mi"}', '"memory":"3200Mi"}}', "maxclients 2000000", 'save ""',
                 "lazyfree-lazy-expire no", 'backup-url "s3://bucket/prefix"', "backup-retention 6048000"]:
        assert text in rendered, text
    for values, threads in [("resources.requests.cpu=4", "4"), ("resources.requests.cpu=50m", "1"),
                            ("resources.requests.cpu=1.5", "2"), ("resources.limits.cpu=8000m", "8"),
                            ("resources.limits.cpu=8,config.threads=3", "3"), ("resources.requests=null", "0")]:
        assert set(re.findall(r"threads (\d+)", render(f"--set={values}"))) == {threads}, values
    assert "Backup" not in render("--set=prometheusRule.enabled=true")
    assert "tier" not in rendered
    rendered = render(TIERED, "--set=tieredStorage.size=100Gi,tieredStorage.storageClass=ssd")
    for text in ["tiered-storage-path /tier/", "tiered-storage-size 92160mb", "name: tier, mountPath: /tier", "name: tier\n",
                 'storageClassName: "ssd"', 'storage: "100Gi"']:
        assert text in rendered, text
    rendered = render(ALL_FEATURES, "--set=standalone=true")
    for text in ["resize", "cluster-enabled", "16379", "BUS_SECRET", "TsubamePrimaryWithoutReplica"]:
        assert text not in rendered, text
    rendered = render("--set=spreadByZone=true", "--kube-version=1.35.0")
    assert "DoNotSchedule" in rendered and "labels['topology.kubernetes.io/zone']" in rendered
    rendered = render(GROUP, "--set=spreadByZone=true,networkPolicy.enabled=false", "--kube-version=1.34.0",
                      "--set=service.type=LoadBalancer,service.annotations.a=b")
    assert rendered.count("topologyKey: topology.kubernetes.io/zone") == 2 and "spec.nodeName" in rendered
    assert rendered.count("type: LoadBalancer") == 1 and 'annotations: {"a":"b"}' in rendered
    for value, cause in [("shard=4", "shard"), ("shards=0", "shards"), ("maxmemory=1G", "such as 512mb"),
                         ("maxmemory=100", "such as 512mb"), ("config.port=1", "remove it"),
                         ("config.sentinel-password=a", "auth.sentinelPasswordKey"), ("config.tls-key-file-pass=a", "unencrypted key"),
                         ("auth.existingSecret=", "cannot read the installed"), ("tls.enabled=true", "cannot read the installed"),
                         ("config.cluster-bus-previous-secret=a", "auth.previousBusSecretKey"),
                         ("auth.existingSecret=,auth.sentinelPasswordKey=a", "names a key of auth.existingSecret"),
                         ("config.requirepass=a", "set auth.password"), ("config.maxMemory=1", "lower case"),
                         ("resources.limits.memory=0", "memoryOverheadPercent"),
                         ("acl.users.default=off", "another name"), ("acl.users.a b=on", "without spaces"),
                         ("acl.users.a=on\nuser b", "one line"), ("tieredStorage.enabled=true,tieredStorage.size=20G", "such as 100Gi"),
                         ("group.enabled=true,group.name=a b", "only letters"), ("backup.url=bucket", "s3://BUCKET"),
                         ("extraEnv[0].name=A", "valueFrom"),
                         ("serviceMonitor.enabled=true", "networkPolicy.monitors"), ("group.members=2", "members"),
                         ("group.enabled=true,consistency.copiesMin=3", "copiesMin"),
                         ("standalone=true,group.enabled=true", "only one of standalone"),
                         ("standalone=true,consistency.mode=strong", "needs replicas"),
                         ("standalone=true,spreadByZone=true", "several pods"),
                         ("service.type=NodePort", "must be ClusterIP"),
                         ("standalone=true,service.type=LoadBalancer", "ipBlock"),
                         ("spreadByZone=true", "Kubernetes 1.35"),
                         ("spreadByZone=true,topologySpreadConstraints[0].maxSkew=1", "only one of spreadByZone"),
                         ("extraEnv[0].name=POD_IP,extraEnv[0].value=a", "cannot set POD_IP")]:
        done = subprocess.run(["helm", "template", CHART, "--kube-version=1.34.0", SECRET, "--set", value], text=True, capture_output=True)
        assert done.returncode != 0 and cause in done.stderr, f"{value}: {done.stderr}"


def check_alerts(_: Path, work: Path) -> None:
    require("helm", "promtool")
    check_rules(rules(), ALERTS, work)
    check_rules(rules(GROUP), ALERTS | GROUP_ALERTS, work)
    check_rules(rules("--set=config.maxmemory-policy=allkeys-lru,config.database-limits=0 evict none"),
                with_database_limits(ALERTS), work)
    with_tier = {alert: cases for alert, cases in ALERTS.items() if alert != "TsubameMemoryHigh"}
    check_rules(rules(TIERED), with_tier | TIERED_ALERTS, work)


def with_database_limits(alerts: dict) -> dict:
    """A full node raises its alerts if the protected database 0 has the data, whatever maxmemory-policy says."""
    def databases(policy: str, protected: int, cached: int) -> dict:
        series = {f'redis_instance_info,maxmemory_policy="{policy}"': "1x20"}
        for db, own_policy, size in ("db0", "noeviction", protected), ("db1", "allkeys-lru", cached):
            series |= {f'tsubame_db_info,db="{db}",maxmemory_policy="{own_policy}"': "1x20",
                       f'tsubame_db_memory_used_bytes,db="{db}"': f"{size}x20", f'redis_db_keys,db="{db}"': f"{size}x20"}
        return series

    return alerts | {name: (full | databases("allkeys-lru", 90, 0), full | databases("noeviction", 10, 80))
                     for name, (full, _) in alerts.items() if name in ("TsubameMemoryHigh", "TsubameTierUsageHigh", "TsubameTierFull")}


def with_pod_labels(series: str) -> str:
    name, comma, labels = series.partition(",")
    return f'{name}{{job="tsubame",instance="node",namespace="default",service="tsubame-nodes",pod="tsubame-0"{comma}{labels}}}'


def check_rules(text: str, alerts: dict, work: Path) -> None:
    assert set(re.findall(r"alert: (\w+)", text)) == set(alerts)
    (work / "rules.yaml").write_text(text)
    run("promtool", "check", "rules", work / "rules.yaml")
    tests = []
    for alert, cases in alerts.items():
        for series, count in zip(cases, (1, 0)):
            firing = f'count(ALERTS{{alertname="{alert}", alertstate="firing"}}) or vector(0)'
            tests.append({
                "interval": "1m",
                "input_series": [{"series": with_pod_labels(name), "values": values} for name, values in series.items()],
                "promql_expr_test": [{"expr": firing, "eval_time": "15m", "exp_samples": [{"labels": "{}", "value": count}]}],
            })
    (work / "tests.yaml").write_text(json.dumps({"rule_files": ["rules.yaml"], "tests": tests}))
    run("promtool", "test", "rules", work / "tests.yaml")
