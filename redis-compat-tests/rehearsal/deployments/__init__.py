"""The deployments, and the operator's tasks for each."""

from .cluster import Cluster
from .group import Group
from .standalone import Standalone

BY_NAME = {"standalone": Standalone, "group": Group, "cluster": Cluster}
