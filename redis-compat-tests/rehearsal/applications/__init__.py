"""The applications. Each uses a published library, and checks its own results."""

from .base import Endpoint, Fleet
from .jobs import Jobs
from .messaging import Chat, Orders
from .search import Search
from .web import Catalog, Limits, Locks, Pages, Sessions

# Redis runs these too. It has no search module, so `Search` runs only between the migrations.
PORTABLE = [Catalog, Pages, Sessions, Locks, Limits, Chat, Orders, Jobs]

__all__ = ["PORTABLE", "Catalog", "Endpoint", "Fleet", "Jobs", "Search"]
