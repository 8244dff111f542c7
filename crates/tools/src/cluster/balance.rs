//! Distributes weighted slots evenly, with few moves and few separate ranges.

use tsubame_base::CompactSort;
use tsubame_cluster::SlotSet;

/// A slot is heavy if its weight is more than this multiple of the average of its share.
const HEAVY_FACTOR: f64 = 8.0;

/// Moves slots between `shares`, and adds all of `homeless` to them, so that their total weights
/// become about equal. `weights` has a positive weight for every slot. A share that is within
/// `tolerance`, a fraction of the average, gives nothing away. No share loses its last slot.
pub(super) fn distribute(
    shares: &mut [SlotSet],
    homeless: &SlotSet,
    weights: &[f64],
    tolerance: f64,
) {
    let weigh = |slots: &SlotSet| slots.iter().map(|slot| weights[usize::from(slot)]).sum::<f64>();
    let loads: Vec<f64> = shares.iter().map(weigh).collect();
    let average = (loads.iter().sum::<f64>() + weigh(homeless)) / shares.len() as f64;
    let tolerated = average * tolerance;
    let is_balanced = loads.iter().all(|load| (load - average).abs() <= tolerated);
    let mut balancer = Balancer { shares, loads, weights, average, tolerated, receiver: 0 };
    for slot in homeless.iter() {
        let receiver = balancer.choose_receiver(slot);
        balancer.give(receiver, slot);
    }
    if homeless.is_empty() && !is_balanced {
        (0..balancer.shares.len()).for_each(|donor| balancer.shed_excess(donor));
        while balancer.narrow_gap() || balancer.exchange() {}
    }
}

struct Balancer<'a> {
    shares: &'a mut [SlotSet],
    loads: Vec<f64>,
    weights: &'a [f64],
    average: f64,
    /// The difference in load that is not worth a move.
    tolerated: f64,
    /// The share that received the last slot.
    receiver: usize,
}

impl Balancer<'_> {
    fn weight(&self, slot: u16) -> f64 {
        self.weights[usize::from(slot)]
    }

    fn by_load(&self) -> impl Fn(&usize, &usize) -> std::cmp::Ordering {
        |a, b| self.loads[*a].total_cmp(&self.loads[*b])
    }

    fn lightest(&self) -> usize {
        (0..self.loads.len()).min_by(self.by_load()).expect("there is a share")
    }

    fn heaviest(&self) -> usize {
        (0..self.loads.len()).max_by(self.by_load()).expect("there is a share")
    }

    /// Fills one share at a time, so that it receives consecutive slots.
    fn choose_receiver(&mut self, slot: u16) -> usize {
        if self.loads[self.receiver] + self.weight(slot) > self.average {
            self.receiver = self.lightest();
        }
        self.receiver
    }

    fn give(&mut self, receiver: usize, slot: u16) {
        self.shares[receiver].insert(slot);
        self.loads[receiver] += self.weight(slot);
    }

    fn transfer(&mut self, slot: u16, donor: usize, receiver: usize) {
        self.shares[donor].remove(slot);
        self.loads[donor] -= self.weight(slot);
        self.give(receiver, slot);
    }

    /// Moves a slot if that brings the two shares closer together. The margin keeps rounding errors
    /// from moving a slot back and forth.
    fn try_move(&mut self, slot: u16, donor: usize, receiver: usize) -> bool {
        let is_closer = self.weight(slot) * 1.001 < self.loads[donor] - self.loads[receiver];
        if is_closer {
            self.transfer(slot, donor, receiver);
        }
        is_closer
    }

    /// Returns the slots that a share may give away. Heavy slots come first, because few of them
    /// need to move. The others follow from the highest down, unless their total weight is too
    /// small to matter.
    fn candidates(&self, share: usize) -> Vec<u16> {
        let slots = &self.shares[share];
        let limit = HEAVY_FACTOR * self.loads[share] / f64::from(slots.len());
        let (mut heavy, light): (Vec<u16>, Vec<u16>) =
            slots.iter().partition(|slot| self.weight(*slot) > limit);
        heavy.compact_sort_by(|a, b| self.weight(*b).total_cmp(&self.weight(*a)));
        if light.iter().map(|slot| self.weight(*slot)).sum::<f64>() > self.tolerated {
            heavy.extend(light.iter().rev());
        }
        heavy
    }

    fn shed_excess(&mut self, donor: usize) {
        for slot in self.candidates(donor) {
            if self.loads[donor] - self.weight(slot) >= self.average {
                let receiver = self.choose_receiver(slot);
                self.try_move(slot, donor, receiver);
            }
        }
    }

    /// Moves slots from the heaviest share to the lightest. Returns `false` if none can move.
    fn narrow_gap(&mut self) -> bool {
        let (donor, receiver, mut has_moved) = (self.heaviest(), self.lightest(), false);
        for slot in self.candidates(donor) {
            if self.loads[donor] - self.loads[receiver] > self.tolerated {
                has_moved |= self.try_move(slot, donor, receiver);
            }
        }
        has_moved
    }

    /// Exchanges a slot of the heaviest share that is too heavy to move alone for lighter slots of
    /// another share. Returns `false` if no exchange is worthwhile.
    fn exchange(&mut self) -> bool {
        let donor = self.heaviest();
        let by_weight = |a: &u16, b: &u16| self.weight(*a).total_cmp(&self.weight(*b));
        let Some(slot) = self.candidates(donor).into_iter().min_by(by_weight) else { return false };
        if self.loads[donor] - self.average.max(self.weight(slot)) <= self.tolerated {
            return false;
        }
        for receiver in 0..self.shares.len() {
            let gap = self.loads[donor] - self.loads[receiver];
            let (mut net, mut returned) = (self.weight(slot), self.candidates(receiver));
            returned.retain(|other| {
                let rest = net - self.weight(*other);
                let is_closer = (rest - gap / 2.0).abs() < net - gap / 2.0 && rest > 0.0;
                net = if is_closer { rest } else { net };
                is_closer
            });
            // This is the amount by which the heavier of the two shares becomes lighter.
            if net.min(gap - net) > (self.tolerated / 2.0).max(self.weight(slot) * 0.001) {
                self.transfer(slot, donor, receiver);
                returned.into_iter().for_each(|other| self.transfer(other, receiver, donor));
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use tsubame_cluster::SLOTS;

    use super::*;

    const EQUAL: &[f64] = &[1.0; SLOTS as usize];

    fn even(count: usize) -> Vec<SlotSet> {
        let mut shares = vec![SlotSet::new(); count];
        distribute(&mut shares, &(0..SLOTS).collect(), EQUAL, 0.0);
        shares
    }

    #[test]
    fn new_share_gets_its_part_and_a_second_run_moves_nothing() {
        for count in [1, 2, 3, 6, 20] {
            let mut shares = [even(count), vec![SlotSet::new()]].concat();
            let before = shares.clone();
            distribute(&mut shares, &SlotSet::new(), EQUAL, 0.0);
            let lens: Vec<u16> = shares.iter().map(SlotSet::len).collect();
            let fair = SLOTS / (count as u16 + 1);
            assert!(lens.iter().all(|len| (fair..=fair + 1).contains(len)), "{lens:?}");
            let gained = |(new, old): (&SlotSet, &SlotSet)| new.difference(old).len();
            let moved: u16 = shares.iter().zip(&before).map(gained).sum();
            assert!(moved <= fair + count as u16, "{moved} slots moved for share {count}");
            let balanced = shares.clone();
            distribute(&mut shares, &SlotSet::new(), EQUAL, 0.0);
            assert_eq!(shares, balanced);
        }
    }

    #[test]
    fn heavy_slots_are_separated() {
        let mut weights = EQUAL.to_vec();
        weights[..3].fill(1e6);
        let mut shares = even(3);
        distribute(&mut shares, &SlotSet::new(), &weights, 0.05);
        assert!(shares.iter().all(|share| share.iter().filter(|slot| *slot < 3).count() == 1));
        assert_eq!(even(3)[0].difference(&shares[0]).len(), 2);
    }

    #[test]
    fn heavy_slot_is_exchanged_for_light_ones() {
        let (mut weights, mut shares) = (EQUAL.to_vec(), even(3));
        shares[0].iter().for_each(|slot| weights[usize::from(slot)] = 0.01);
        weights[..2].fill(4500.0);
        distribute(&mut shares, &SlotSet::new(), &weights, 0.05);
        let average = weights.iter().sum::<f64>() / 3.0;
        for share in &shares {
            let load: f64 = share.iter().map(|slot| weights[usize::from(slot)]).sum();
            assert!((load / average - 1.0).abs() <= 0.05, "{load} instead of {average}");
        }
    }

    #[test]
    fn differences_within_the_tolerance_move_nothing() {
        let mut weights = EQUAL.to_vec();
        weights[0] = 200.0;
        let mut shares = even(3);
        distribute(&mut shares, &SlotSet::new(), &weights, 0.05);
        assert_eq!(shares, even(3));
    }
}
