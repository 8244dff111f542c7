"""The warnings that tasks can cause in the log of a server. Any other warning fails the run.

Each pattern matches the start of a message. If a message can have several causes, the pattern
names those that are expected. The lists include what appears only on a slow machine.
"""

import re

from topology import PROTOCOL_ERROR

WARNING = re.compile(r"\d+:[A-Z] \d+ \w+ \d+ [\d:.]+ # (.*)")
CLOSED = ("(connection closed by peer|unexpected end of file|Connection reset by peer|Broken pipe"
          "|Transport endpoint is not connected)")
NO_ANSWER = r"(No majority of the voters answered|Node \w+ (did not answer|refuses connections))"
SYNC_FAILED = "Error condition on socket for SYNC: "
FEED_DELAYED = r"Failed to deliver the change feed .*, and retrying: "

# Any task: the voters and the primaries adapt to a process that is slow.
ALWAYS = ("Changing the election timeout of the consensus voter", "Replica .* is no longer in sync")

SHUTDOWN = ("Tsubame is now ready to exit",)
SIGTERM = ("Received SIGTERM scheduling shutdown",)
KILLED = (r"!!! Warning: short read while loading the AOF", "!!! Truncating the AOF",
          r"AOF \S+ loaded anyway", "Revert incomplete MULTI/EXEC transaction")
NO_SPACE = ("Error writing to the AOF file: No space left", "AOF write error looks solved",
            "(Background AOF rewrite terminated with error|Failed to spill the replication buffer"
            "|Could not save the consensus state|The consensus voter has stopped"
            "|Failed to save the cluster configuration file|Cluster config updated even though"
            "|Failed opening the temp RDB file|Write error while saving the DB).*No space left",
            "Failed to spill the replication buffer.*are reserved for persistence",
            "Background saving error", "The disk is nearly full", "This node is sick: its disk",
            FEED_DELAYED + ".* replied: -?MISCONF",
            "Not sending published messages to replicas until the AOF is writable")
FATAL_AOF_ERROR = ("Can't recover from AOF write error when the AOF fsync policy is 'always'",)
REDIS_REPLICA = (r"Replica \S+ is not a Tsubame server",)
FEED_ON_REDIS = (FEED_DELAYED + ".* replied: ERR unknown command 'xadd-records'",)
OLD_PASSWORD = ("The shared configuration overrides requirepass",)
# The operator configures one node after the other.
NEW_FEED = ("The primary has the change feed .*, but this replica does not",
            "The shared configuration overrides change-feed")

REPLICA_LEAVES = (rf"Connection with replica \S+:[1-9]\d* lost: {CLOSED}",)
ROLE_CHANGE = (
    *REPLICA_LEAVES, f"Connection with primary lost: {CLOSED}", SYNC_FAILED + CLOSED,
    SYNC_FAILED + "the primary replied to .* with: .*(LOADING|NOMASTERLINK|TRYAGAIN)",
    # A node can be demoted before it has uploaded its first snapshot.
    r"The backup timeline \S+ ended without a snapshot")
NODE_DOWN = (*ROLE_CHANGE, SYNC_FAILED + "Connection refused",
             r"Dropped \d+ published messages because their cluster link was closed",
             r"Node .* has dropped published messages for this node")

GROUP_JOIN = (
    SYNC_FAILED + "the server at this address has not proved that it is the primary",
    f"Waiting for the metadata of strong consistency: ({NO_ANSWER}|A new group needs exactly"
    "|Not all slots are assigned|The cluster needs at least three nodes|Set group-members)",
    f"Could not change the consensus voters, will retry: {NO_ANSWER}",
    r"Could not join the cluster at \S+ yet, retrying: no reply")
GROUP_START = (*ROLE_CHANGE, *GROUP_JOIN,
               f"Could not share the users with the group, will retry: {NO_ANSWER}",
               "Could not enable strong consistency: (Too few nodes could|A primary is loading)")
GROUP_FAILOVER = (*ROLE_CHANGE, *GROUP_JOIN, "Disconnecting all clients: this node was demoted",
                  r"Disconnecting replica \S+: the client was killed", "Manual failover timed out")
MEMBER_DOWN = (*GROUP_FAILOVER, *NODE_DOWN,
               "This node knows no primary that can serve. Start the other nodes",
               # A node closes its client port before its bus port.
               "This node is sick: too few nodes of its shard reach its client port")
MEMBER_SHUTDOWN = (*MEMBER_DOWN, *SHUTDOWN, "Unable to find a replica to perform the auto failover")

SLOTS_MOVE = (FEED_DELAYED + "(TRYAGAIN|no node serves the slot|.* replied: -?(MOVED|ASK) )",)
# A node that joins or leaves knows only some of the slots.
UNCOVERED = ("Cluster state changed: fail", "Cluster is currently down: At least one hash slot")
REMOVED = (*UNCOVERED, "Clusterbus handshake timeout", "Refusing the removed node",
           "No answer to CLUSTER MEET", "Refusing a node at .*cannot prove the password",
           SYNC_FAILED + "the primary replied to .* The primary does not know this node")
CLUSTER_FAILOVER = (*ROLE_CHANGE, *SLOTS_MOVE, "Manual failover timed out", "Failover auth denied")
CLUSTER_NODE_DOWN = (*CLUSTER_FAILOVER, *NODE_DOWN, *UNCOVERED,
                     "Disconnecting all clients: this node was demoted with unconfirmed writes")
CLUSTER_RESTART = (*CLUSTER_NODE_DOWN, *SHUTDOWN,
                   "Cluster is currently down: I am part of a minority partition",
                   "Not serving slots: a replica that may have more data has not answered",
                   r"Connection with replica \S+ lost: the offsets of the replicas are not known")
LOST_WRITES = ("The change feed .* has a gap: the node of its stream has lost entries",)


def unexpected(lines: list[str], patterns: tuple[str, ...], is_redis: bool = False) -> list[str]:
    """Of the warnings of Redis, only those count that reject what another node has sent."""
    def is_unexpected(line: str) -> bool:
        if any(text in line for text in (PROTOCOL_ERROR, "== CRITICAL ==", "panicked")):
            return True
        warning = not is_redis and WARNING.match(line)
        return bool(warning) and not any(re.match(it, warning[1]) for it in (*ALWAYS, *patterns))

    return list(filter(is_unexpected, lines))
