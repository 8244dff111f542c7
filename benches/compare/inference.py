"""Decides whether two series of paired samples differ. Knows nothing of servers or metrics.

The test is the paired t-test on logarithms. The samples of one round are a pair, so a slow change
of the machine's speed cancels out.

A cell is tested after each number of rounds in `LOOKS`, and may stop there. Each look is another
chance for a false result. By the Bonferroni inequality, their sum is at most `ERROR_RATE`. A cell
that runs out of time is tested once more, which takes the place of the look that it did not reach.
"""

import functools
import math
from dataclasses import dataclass
from enum import Enum
from statistics import fmean, stdev

LOOKS = (12, 24, 48, 96)
CONFIDENCE = 0.99
ERROR_RATE = len(LOOKS) * (1 - CONFIDENCE)
# A smaller difference is a tie, however certain it is.
EFFECT_MIN = 0.03


class Verdict(Enum):
    WIN = "ahead"
    TIE = "tie"
    LOSS = "behind"


@dataclass(frozen=True)
class Estimate:
    """A ratio and its confidence interval. The interval of a single round is unbounded."""

    ratio: float
    low: float
    high: float

    @property
    def verdict(self) -> Verdict:
        if self.low > 1 and self.ratio >= 1 + EFFECT_MIN:
            return Verdict.WIN
        if self.high < 1 and self.ratio <= 1 / (1 + EFFECT_MIN):
            return Verdict.LOSS
        return Verdict.TIE

    @property
    def is_decided(self) -> bool:
        """Returns whether there is a difference, or the interval rules one out."""
        is_negligible = 1 / (1 + EFFECT_MIN) < self.low and self.high < 1 + EFFECT_MIN
        return self.verdict is not Verdict.TIE or is_negligible


def estimate_ratio(numerators: list[float], denominators: list[float]) -> Estimate:
    differences = [a - b for a, b in zip(logs(numerators), logs(denominators), strict=True)]
    count, center = len(differences), fmean(differences)
    if count == 1:
        return Estimate(math.exp(center), 0, math.inf)
    margin = t_critical(count - 1) * stdev(differences) / math.sqrt(count)
    # The limit prevents an overflow if a sample is zero.
    return Estimate(*(math.exp(min(center + offset, 700)) for offset in (0, -margin, margin)))


def average(samples: list[float]) -> float:
    """Returns the geometric mean. The ratio of two such means equals the estimated ratio."""
    return math.exp(fmean(logs(samples)))


def spread(samples: list[float]) -> float:
    """Returns the standard deviation of the logarithms, which approximates the relative one."""
    return stdev(logs(samples))


def logs(samples: list[float]) -> list[float]:
    # The growth of memory and the disk traffic of a very short run can be zero or negative.
    return [math.log(max(sample, 1e-9)) for sample in samples]


@functools.cache
def t_critical(degrees: int) -> float:
    """Returns the two-sided critical value of Student's t distribution for `CONFIDENCE`."""
    low, high = 0, math.pi / 2
    for _ in range(50):
        angle = (low + high) / 2
        low, high = (angle, high) if t_coverage(angle, degrees) < CONFIDENCE else (low, angle)
    return math.sqrt(degrees) * math.tan(low)


def t_coverage(angle: float, degrees: int) -> float:
    """Returns P(|t| < sqrt(degrees) * tan(angle)). See Abramowitz and Stegun, 26.7.3 and 26.7.4."""
    is_odd, cosine = degrees % 2, math.cos(angle)
    total, term = 0, cosine if is_odd else 1
    for power in range(is_odd, degrees - 1, 2):
        total += term
        term *= cosine**2 * (power + 1) / (power + 2)
    total *= math.sin(angle)
    return (angle + total) * 2 / math.pi if is_odd else total
