//! Replicas that take over.

use std::cell::RefCell;

use rand::Rng;

use super::{World, with_seeds};
use crate::cluster::message::NodeFlags;
use crate::cluster::state::{AdminError, FailoverOrder, SetSlot};

/// Three primaries, and as many replicas for each, which follow in turn: node 3 follows node 0.
pub(super) fn with_replicas(world: World, each: usize) -> World {
    let mut world = world.formed(3);
    for node in 3..3 + 3 * each {
        world.add(|_| {});
        world.meet(0, node);
    }
    world.run(4000);
    for node in 3..3 + 3 * each {
        world.replicate_from(node, node % 3);
    }
    world.run(4000);
    world.expect_agreement();
    world
}

pub(super) fn leads(world: &World, node: usize) -> bool {
    let sim = &world.nodes[node];
    sim.cluster.myself().is_voting() && sim.follows.is_none()
}

fn all_is_well(world: &World) -> bool {
    world.agreed() && world.living().all(|node| world.nodes[node].cluster.is_ok())
}

#[test]
fn a_replica_replaces_its_primary_soon_after_the_timeout() {
    let times = RefCell::new(Vec::new());
    with_seeds(20, |world| {
        let mut world = with_replicas(world, 1);
        let (slots, killed) = (world.nodes[0].cluster.myself().slots.clone(), world.now);
        world.kill(0);
        world.run_until(5000, |world| leads(world, 3));
        times.borrow_mut().push(world.now - killed);
        assert_eq!(world.nodes[3].cluster.myself().slots, slots);
        world.run_until(3000, all_is_well);
        // The old one comes back and follows.
        world.revive(0);
        world.run_until(10_000, |world| all_is_well(world) && !leads(world, 0));
        assert_eq!(world.nodes[0].follows, Some(7003));
    });
    let mut times = times.into_inner();
    times.sort_unstable();
    // Rarely, one of the others notices a little later.
    let median = times[times.len() / 2];
    assert!(median <= 2500, "{median} ms with a node timeout of 2000");
}

/// Two nodes have two connections, so news can overtake what was said before.
#[test]
fn an_election_is_not_undone_by_what_the_winner_said_before() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        let before = world.heard(1, 3);
        world.kill(0);
        world.run_until(5000, |world| leads(world, 3));
        world.run_until(3000, all_is_well);
        world.hear_again(before);
        assert!(world.flagged(1, 3, NodeFlags::PRIMARY));
        assert!(all_is_well(&world));
    });
}

#[test]
fn a_replica_with_incomplete_data_is_not_elected_even_if_it_is_ahead() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 2);
        world.nodes[3].is_promotable = false;
        world.kill(0);
        world.nodes[3].offset += 1000;
        world.run_until(10_000, |world| leads(world, 3) || leads(world, 6));
        assert!(!leads(&world, 3));
        world.run_until(10_000, all_is_well);
        // It is not elected when it is the last replica either.
        world.kill(6);
        world.run(10_000);
        assert!(!leads(&world, 3));
        world.nodes[3].is_promotable = true;
        world.run_until(10_000, |world| leads(world, 3));
    });
}

#[test]
fn of_several_replicas_the_one_that_is_ahead_wins() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 3);
        // Cut off from its primary, one has less than the others.
        world.nodes[3].follows = None;
        world.nodes[3].offset = 1;
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 6) || leads(world, 9) || leads(world, 3));
        assert!(!leads(&world, 3));
        world.run_until(10_000, all_is_well);
        let leaders = [3, 6, 9].into_iter().filter(|node| leads(&world, *node)).count();
        assert_eq!(leaders, 1);
    });
}

/// It came from another shard, where much more was written. Its offset put it first, and with it all keys of the shard
/// were lost.
#[test]
fn who_never_had_the_data_lets_others_go_first() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 1);
        let new = world.add(|settings| settings.replica_validity_factor = 0);
        world.meet(0, new);
        world.run(4000);
        world.nodes[new].offset = 1_000_000;
        world.replicate_from(new, 0);
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) || leads(world, new));
        assert!(leads(&world, 3));
    });
}

/// The other replica has the data of the shard, though not yet from its new primary.
#[test]
fn a_successor_that_dies_at_once_is_replaced() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 2);
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) || leads(world, 6));
        let (first, second) = if leads(&world, 3) { (3, 6) } else { (6, 3) };
        let port = Some(7000 + first as u16);
        world.run_until(10_000, |world| world.nodes[second].follows == port);
        world.kill(first);
        world.run_until(10_000, |world| leads(world, second));
    });
}

#[test]
fn a_replica_without_data_or_votes_does_not_take_over() {
    with_seeds(5, |world| {
        let mut world = with_replicas(world, 1);
        world.island = [3].into();
        world.run(20_000);
        assert!(!leads(&world, 3), "nobody voted for it");
        // Two of three primaries are gone: no majority is left.
        world.island.clear();
        world.run_until(10_000, all_is_well);
        world.kill(0);
        world.kill(1);
        world.run(20_000);
        assert!(!leads(&world, 3) && !leads(&world, 4));
    });
}

#[test]
fn an_ordered_failover_loses_nothing_and_ends_when_it_cannot_be() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 1);
        let now = world.now;
        world.nodes[3].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(3);
        world.run_until(2000, |world| leads(world, 3));
        assert!(world.nodes[3].offset >= world.nodes[0].offset, "it has all, and its own writes");
        world.run_until(2000, |world| all_is_well(world) && world.nodes[0].follows == Some(7003));
        assert!(!world.nodes[0].holds_writes);

        // A primary whose replica cannot be elected goes on.
        let now = world.now;
        world.nodes[4].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(4);
        // It is over soon if all goes well.
        for _ in 0..1000 {
            world.run(if world.nodes[1].holds_writes { 0 } else { 1 });
        }
        assert!(world.nodes[1].holds_writes);
        world.island = [4].into();
        world.run_until(12_000, |world| !world.nodes[1].holds_writes);
        assert!(leads(&world, 1));
    });
}

#[test]
fn takeover_needs_no_majority() {
    with_seeds(5, |world| {
        let mut world = with_replicas(world, 1);
        world.kill(0);
        world.kill(1);
        world.run(5000);
        let now = world.now;
        for node in [3, 4] {
            world.nodes[node].cluster.fail_over(now, FailoverOrder::Takeover).expect("a replica");
            world.settle(node);
        }
        world.run_until(10_000, all_is_well);
        assert!(leads(&world, 3) && leads(&world, 4));
    });
}

#[test]
fn a_primary_without_replicas_gets_one_from_the_shard_that_has_most() {
    with_seeds(5, |world| {
        let mut world = with_replicas(world, 2);
        world.kill(4);
        world.kill(7);
        world.run_until(30_000, |world| {
            world.living().any(|node| world.nodes[node].follows == Some(7001))
        });
        world.run(10_000);
        let followers = world.living().filter(|node| world.nodes[*node].follows == Some(7001));
        assert_eq!(followers.count(), 1);
    });
}

/// Slots of node 1 that node 0 has just taken over.
const TAKEN: std::ops::Range<u16> = 6000..6010;

#[test]
fn slots_that_a_primary_took_with_its_last_breath_are_its_replicas() {
    with_seeds(4, |world| {
        let mut world = with_replicas(world, 1);
        let source = world.nodes[1].cluster.myself().id;
        // Its log has come to the replica, and its heartbeats to nobody.
        world.nodes[0].cluster.take_over(TAKEN);
        let offset = world.nodes[0].offset + 1;
        world.nodes[3].cluster.primary_took(&source, TAKEN, offset);
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) && all_is_well(world));
        assert!(TAKEN.into_iter().all(|slot| world.nodes[3].cluster.myself().slots.contains(slot)));
        assert_eq!(world.nodes[1].lost.len(), 1, "what node 1 still has of them is to go");
    });
}

/// He takes other slots at the same moment, or is elected, and claims all that he has with a newer epoch than the new
/// owner knows of.
#[test]
fn a_slot_stays_where_it_went_though_its_former_owner_gets_a_newer_epoch() {
    with_seeds(20, |world| {
        let mut world = with_replicas(world, 1);
        world.nodes[0].cluster.bump_epoch_by_order();
        world.settle(0);
        world.run(4000);
        let source = world.nodes[1].cluster.myself().id;
        let order = SetSlot::Importing(source.as_str().as_bytes());
        world.nodes[0].cluster.set_slot(6500, order, 0).expect("node 1 has it");
        let by_order = world.rng.random();
        world.nodes[1].cluster.bump_epoch_by_order();
        let taken: Vec<u16> = if by_order {
            let me = world.nodes[0].cluster.myself().id;
            let order = SetSlot::Node(me.as_str().as_bytes());
            world.nodes[0].cluster.set_slot(6500, order, 1).expect("it has come");
            vec![6500]
        } else {
            world.nodes[0].cluster.take_over(TAKEN);
            TAKEN.collect()
        };
        for node in if world.rng.random() { [0, 1] } else { [1, 0] } {
            world.settle(node);
        }
        world.run_until(5000, |world| {
            all_is_well(world)
                && taken.iter().all(|slot| world.nodes[0].cluster.myself().slots.contains(*slot))
        });
        assert!(world.nodes[0].lost.is_empty(), "its keys would be gone");
        // It may go back at once.
        let slot = taken[0];
        world.nodes[0].cluster.let_go([slot]);
        assert!(!world.nodes[0].cluster.have_gone([slot].into_iter()));
        world.nodes[1].cluster.take_over([slot]);
        world.settle(1);
        world.run_until(5000, |world| {
            all_is_well(world) && world.nodes[1].cluster.myself().slots.contains(slot)
        });
        assert!(world.nodes[0].cluster.have_gone([slot].into_iter()));
    });
}

/// It had none left, and so became a replica of who has them.
#[test]
fn who_gave_slots_away_may_take_over_from_who_has_them() {
    with_seeds(3, |world| {
        let mut world = world.formed(3);
        let slots: Vec<u16> = world.nodes[1].cluster.myself().slots.iter().collect();
        world.nodes[0].cluster.take_over(slots);
        world.settle(0);
        let follows = |world: &World, node: usize| world.nodes[node].cluster.myself().is_replica();
        world.run_until(2000, |world| follows(world, 1));
        world.run(1000);
        let now = world.now;
        world.nodes[1].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(1);
        world.run_until(2000, |world| leads(world, 1) && follows(world, 0));
    });
}

/// Its link was broken for a while: what its log tells has been overtaken by what all say on the bus.
#[test]
fn a_replica_that_hears_late_of_a_slot_does_not_take_it() {
    with_seeds(8, |world| {
        let mut world = with_replicas(world, 1);
        let ids = [0, 1].map(|node| world.nodes[node].cluster.myself().id);
        let (comes, goes) =
            (SetSlot::Node(ids[0].as_str().as_bytes()), SetSlot::Node(ids[1].as_str().as_bytes()));
        let by_order = world.rng.random();
        let offset = world.nodes[0].offset + 1;
        world.nodes[0].cluster.take_over(TAKEN);
        world.settle(0);
        world.run_until(5000, World::agreed);
        world.nodes[0].cluster.let_go(TAKEN);
        world.nodes[1].cluster.take_over(TAKEN);
        world.settle(1);
        world.run_until(5000, World::agreed);
        let later = world.rng.random_range(0..2000);
        world.run(later);
        let replica = &mut world.nodes[3].cluster;
        if by_order {
            for slot in TAKEN {
                replica.heed_set_slot(slot, comes, offset);
                // Though nothing may have been said lately.
                replica.heed_set_slot(slot, comes, u64::MAX);
                replica.heed_set_slot(slot, goes, u64::MAX);
            }
        } else {
            replica.primary_took(&ids[1], TAKEN, offset);
        }
        world.run(2000);
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) && all_is_well(world));
        assert!(TAKEN.into_iter().all(|slot| world.nodes[1].cluster.myself().slots.contains(slot)));
    });
}

#[test]
fn a_slot_that_came_and_went_is_not_taken_by_a_replica() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        let source = world.nodes[1].cluster.myself().id;
        world.nodes[0].cluster.take_over(TAKEN);
        world.settle(0);
        let offset = world.nodes[0].offset + 1;
        world.nodes[3].cluster.primary_took(&source, TAKEN, offset);
        world.run_until(5000, World::agreed);
        world.nodes[1].cluster.take_over(TAKEN);
        world.settle(1);
        world.run_until(5000, World::agreed);
        assert!(!world.nodes[3].lost.is_empty(), "it has to drop them if it ever leads");
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) && all_is_well(world));
        assert!(TAKEN.into_iter().all(|slot| world.nodes[1].cluster.myself().slots.contains(slot)));
    });
}

/// With a newer epoch, which the new slot would bring, it would take back what its replica serves.
#[test]
fn a_primary_that_starts_again_takes_no_slot_before_it_knows_whether_it_was_replaced() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) && all_is_well(world));
        world.revive(0);
        let source = world.nodes[1].cluster.myself().id;
        let order = SetSlot::Importing(source.as_str().as_bytes());
        let refused = world.nodes[0].cluster.set_slot(6000, order, 0);
        assert_eq!(refused, Err(AdminError::MayBeReplaced));
        assert!(!world.nodes[0].cluster.is_in_touch(world.now));
        world.run_until(10_000, |world| all_is_well(world) && !leads(world, 0));
        assert!(leads(&world, 3));
    });
}

#[test]
fn an_ordered_failover_bears_that_the_first_word_is_lost() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        world.cut = [(0, 3)].into();
        let now = world.now;
        world.nodes[3].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(3);
        world.run(100);
        world.cut.clear();
        world.run_until(4000, |world| leads(world, 3));
        world.run_until(5000, all_is_well);
    });
}

/// The primaries hold writes back meanwhile.
#[test]
fn failovers_that_are_ordered_together_are_done_soon() {
    with_seeds(20, |world| {
        let mut world = with_replicas(world, 1);
        for replica in 3..6 {
            let now = world.now;
            let ordered = world.nodes[replica].cluster.fail_over(now, FailoverOrder::Agreed);
            ordered.expect("it is a replica");
            world.settle(replica);
        }
        // Once in 300 times each has a vote of the same epoch, and they have to ask again.
        world.run_until(2500, |world| (3..6).all(|node| leads(world, node)));
        world.run_until(5000, all_is_well);
    });
}

/// Two replicas that ask for votes at the same time may both get too few, and try again seconds later.
#[test]
fn primaries_that_fail_together_are_replaced_one_after_the_other() {
    with_seeds(30, |world| {
        let mut world = world.formed(5);
        for primary in 0..2 {
            world.add(|_| {});
            world.meet(0, 5 + primary);
        }
        world.run(4000);
        (0..2).for_each(|primary| world.replicate_from(5 + primary, primary));
        world.run(4000);
        (0..2).for_each(|primary| world.kill(primary));
        world.run_until(5000, |world| leads(world, 5) && leads(world, 6));
    });
}

/// What a primary said before it had a slot may arrive late, on its other link.
#[test]
fn a_replica_that_hears_old_news_takes_all_slots_of_its_primary() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        world.nodes[0].cluster.take_over([6000]);
        world.settle(0);
        world.run_until(5000, World::agreed);
        world.run(2000);
        let before = world.heard(3, 0);
        // With the same epoch.
        world.nodes[0].cluster.take_over([6001]);
        world.settle(0);
        world.run_until(5000, World::agreed);
        world.hear_again(before);
        world.run(3000);
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) && all_is_well(world));
        let slots = &world.nodes[3].cluster.myself().slots;
        assert!(slots.contains(6000) && slots.contains(6001));
    });
}

#[test]
fn a_move_key_by_key_goes_on_with_the_replica() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        let (source, target) =
            (world.nodes[1].cluster.myself().id, world.nodes[0].cluster.myself().id);
        let importing = SetSlot::Importing(source.as_str().as_bytes());
        world.nodes[0].cluster.set_slot(6000, importing, 0).expect("node 1 has it");
        world.nodes[3].cluster.heed_set_slot(6000, importing, u64::MAX);
        let migrating = SetSlot::Migrating(target.as_str().as_bytes());
        world.nodes[1].cluster.set_slot(6000, migrating, 1).expect("it has it");
        world.kill(0);
        world.run_until(10_000, |world| leads(world, 3) && all_is_well(world));
        let replica = &world.nodes[3].cluster;
        assert!(replica.importing().contains_key(&6000));
        let source = &world.nodes[1].cluster;
        let to = source.migrating().get(&6000).expect("it goes on");
        assert_eq!(source.node(*to).id, replica.myself().id);
    });
}

#[test]
fn a_stale_claim_of_the_source_loses_after_a_long_partition() {
    with_seeds(3, |world| {
        let mut world = world.formed(3);
        let ids = [0, 1].map(|node| world.nodes[node].cluster.myself().id);
        let [target, source] = [&ids[0], &ids[1]].map(|id| id.as_str().as_bytes());
        world.island = [1].into();
        for order in [SetSlot::Importing(source), SetSlot::Node(target)] {
            world.nodes[0].cluster.set_slot(6000, order, 0).expect("the order is valid");
        }
        world.settle(0);
        // The source gets a higher epoch for an unrelated reason.
        world.nodes[1].cluster.current_epoch += 5;
        assert!(world.nodes[1].cluster.bump_epoch());
        world.run(12_000);
        world.island.clear();
        world.run(5000);
        world.run_until(5000, World::agreed);
        assert!(world.nodes[0].cluster.myself().slots.contains(6000));
    });
}

/// Its source stops to claim the slot before the new owner is heard.
#[test]
fn a_move_that_was_given_up_takes_no_slot_that_went_elsewhere() {
    with_seeds(3, |world| {
        let mut world = world.formed(3);
        let ids = [0, 1, 2].map(|node| world.nodes[node].cluster.myself().id);
        let [_, source, target] = [&ids[0], &ids[1], &ids[2]].map(|id| id.as_str().as_bytes());
        for node in [0, 2] {
            let order = SetSlot::Importing(source);
            world.nodes[node].cluster.set_slot(6000, order, 0).expect("node 1 has it");
        }
        // The new owner is heard later than the old one.
        world.cut = [(0, 2)].into();
        for node in [2, 1] {
            let order = SetSlot::Node(target);
            world.nodes[node].cluster.set_slot(6000, order, 0).expect("it has come");
            world.settle(node);
        }
        world.run(300);
        world.cut.clear();
        world.run_until(5000, World::agreed);
        world.run(5000);
        for node in &world.nodes {
            let owner = node.cluster.owner(6000).expect("somebody has it");
            assert_eq!(node.cluster.node(owner).id, ids[2]);
        }
    });
}

/// Its log is behind the bus, which has told of the end of all this before.
#[test]
fn a_replica_that_hears_late_of_open_slots_has_none_left_open() {
    with_seeds(1, |world| {
        let mut world = with_replicas(world, 1);
        let ids = [0, 1].map(|node| world.nodes[node].cluster.myself().id);
        let [here, there] = [&ids[0], &ids[1]].map(|id| id.as_str().as_bytes());
        let orders = [
            (6000, SetSlot::Importing(there), SetSlot::Node(here)),
            (5, SetSlot::Migrating(there), SetSlot::Node(there)),
        ];
        let offset = world.nodes[0].offset + 1;
        for (slot, opens, closes) in orders {
            world.nodes[0].cluster.set_slot(slot, opens, 0).expect("it may move");
            world.nodes[0].cluster.set_slot(slot, closes, 0).expect("it has moved");
        }
        world.nodes[1].cluster.take_over([5]);
        (0..2).for_each(|node| world.settle(node));
        world.run_until(5000, World::agreed);
        let replica = &mut world.nodes[3].cluster;
        for (slot, opens, closes) in orders {
            replica.heed_set_slot(slot, opens, offset);
            replica.heed_set_slot(slot, closes, offset);
        }
        assert!(replica.importing().is_empty() && replica.migrating().is_empty());
    });
}

#[test]
fn what_a_primary_gave_away_its_replica_does_not_claim_again() {
    with_seeds(5, |world| {
        let mut world = with_replicas(world, 1);
        let (source, target) =
            (world.nodes[1].cluster.myself().id, world.nodes[0].cluster.myself().id);
        let importing = SetSlot::Importing(source.as_str().as_bytes());
        let given = SetSlot::Node(target.as_str().as_bytes());
        world.nodes[0].cluster.set_slot(6000, importing, 0).expect("node 1 has it");
        world.nodes[0].cluster.set_slot(6000, given, 0).expect("it has come");
        world.nodes[4].cluster.heed_set_slot(6000, given, u64::MAX);
        // Before anybody has heard so from the new owner.
        world.island = [0, 3].into();
        world.nodes[1].cluster.set_slot(6000, given, 0).expect("it has gone");
        let now = world.now;
        world.nodes[4].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(4);
        world.run_until(2000, |world| leads(world, 4));
        world.island.clear();
        world.run_until(20_000, all_is_well);
        let new_owners = [0, 3].map(|node| world.nodes[node].cluster.myself().id);
        for node in world.living() {
            let cluster = &world.nodes[node].cluster;
            let owner = cluster.owner(6000).expect("all slots are served");
            assert!(new_owners.contains(&cluster.node(owner).id), "node {node}");
        }
    });
}

#[test]
fn what_was_taken_from_a_primary_that_then_failed_its_replica_does_not_claim_again() {
    with_seeds(6, |world| {
        let mut world = world.formed(5);
        world.add(|_| {});
        world.meet(0, 5);
        world.run(4000);
        world.replicate_from(5, 1);
        world.run(4000);
        assert!(world.nodes[1].cluster.myself().slots.contains(6000));
        // Only the former owner hears of it, and has a moment to tell its replica.
        world.cut = [(0, 2), (0, 3), (0, 4), (0, 5)].into();
        if world.rng.random() {
            let ids = [0, 1].map(|node| world.nodes[node].cluster.myself().id);
            let order = SetSlot::Importing(ids[1].as_str().as_bytes());
            world.nodes[0].cluster.set_slot(6000, order, 0).expect("node 1 has it");
            let order = SetSlot::Node(ids[0].as_str().as_bytes());
            world.nodes[0].cluster.set_slot(6000, order, 0).expect("it has come");
            world.nodes[1].cluster.set_slot(6000, order, 0).expect("it has gone");
            world.settle(1);
        } else {
            world.nodes[0].cluster.take_over([6000]);
        }
        world.settle(0);
        world.run_until(1000, |world| !world.nodes[1].cluster.myself().slots.contains(6000));
        world.run(20);
        world.kill(1);
        world.run_until(10_000, |world| leads(world, 5));
        world.cut.clear();
        world.run_until(20_000, all_is_well);
        assert!(world.nodes[0].cluster.myself().slots.contains(6000));
    });
}

/// Two links lead from a node to another, so that words may overtake each other.
#[test]
fn what_a_primary_said_before_it_lost_slots_does_not_bring_them_back() {
    with_seeds(3, |world| {
        let mut world = world.formed(5);
        world.add(|_| {});
        world.meet(0, 5);
        world.run(4000);
        world.replicate_from(5, 1);
        world.run(4000);
        // The taker gets a new epoch for it.
        let epoch = |node: usize| world.nodes[node].cluster.myself().config_epoch;
        let taker = if epoch(0) < epoch(2) { 0 } else { 2 };
        let others = [0, 2, 3, 4, 5].into_iter().filter(|node| *node != taker);
        world.cut = others.map(|node| (taker.min(node), taker.max(node))).collect();
        let before = world.heard(5, 1);
        world.nodes[taker].cluster.take_over([6000]);
        world.settle(taker);
        world.run_until(1000, |world| !world.nodes[1].cluster.myself().slots.contains(6000));
        world.run(100);
        world.hear_again(before);
        world.kill(1);
        world.run_until(10_000, |world| leads(world, 5));
        assert!(!world.nodes[5].cluster.myself().slots.contains(6000));
    });
}

#[test]
fn a_primary_that_starts_again_without_its_data_is_replaced_by_who_has_most() {
    with_seeds(4, |world| {
        let mut world = with_replicas(world, 2);
        world.nodes[3].follows = None;
        world.nodes[3].offset = 5;
        world.nodes[3].heard = Some(world.now);
        let before = world.nodes[6].offset;
        world.kill(0);
        world.run(100);
        world.nodes[0].offset = 0;
        world.revive(0);
        world.run_until(3000, |world| leads(world, 6));
        assert!(world.nodes[6].offset >= before);
        world.run_until(10_000, |world| all_is_well(world) && world.nodes[0].follows == Some(7006));
    });
}

/// Its file may hold what no replica has.
#[test]
fn a_primary_that_starts_again_is_not_replaced_while_it_loads_its_data() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 1);
        world.kill(0);
        world.run(100);
        world.nodes[0].loads_until = world.now + 1500;
        world.revive(0);
        world.run(4000);
        assert!(leads(&world, 0) && all_is_well(&world));
    });
}

/// The replica went past the offset that it was told first, and waited for it until the time was up.
#[test]
fn an_ordered_failover_goes_on_when_the_log_grows_while_writes_are_held() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 1);
        let now = world.now;
        world.nodes[0].offset += 100;
        world.nodes[3].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(3);
        for _ in 0..1000 {
            world.run(if world.nodes[0].holds_writes { 0 } else { 1 });
        }
        world.nodes[0].offset += 37;
        world.run_until(2000, |world| leads(world, 3));
    });
}

/// Before the former primary is linked to its successor, nobody else has the data.
#[test]
fn a_new_primary_that_starts_again_without_its_data_is_replaced_by_the_former_one() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 1);
        let now = world.now;
        world.nodes[3].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(3);
        let has_given_way = |world: &World| world.nodes[0].cluster.myself().is_replica();
        world.run_until(2000, |world| leads(world, 3) && has_given_way(world));
        let before = world.nodes[0].offset;
        world.kill(3);
        world.run(100);
        world.nodes[3].offset = 0;
        world.revive(3);
        world.run(20);
        // Meanwhile no slot leaves it without its keys.
        let other = world.nodes[1].cluster.myself().id;
        let order = SetSlot::Node(other.as_str().as_bytes());
        let refused = world.nodes[3].cluster.set_slot(5, order, 0);
        assert_eq!(refused, Err(AdminError::AwaitsSuccessor));
        world.run_until(3000, |world| leads(world, 0));
        assert!(before > 0 && world.nodes[0].offset >= before);
        world.run_until(10_000, |world| all_is_well(world) && world.nodes[3].follows == Some(7000));
    });
}

/// It hears the order to give way, and that its replica leads, and takes that for an answer to its own.
#[test]
fn a_primary_that_was_not_heard_does_not_replace_who_was_elected_with_less() {
    with_seeds(10, |world| {
        let mut world = with_replicas(world, 1);
        world.mute = [0].into();
        world.run(1000);
        let now = world.now;
        world.nodes[3].cluster.fail_over(now, FailoverOrder::Agreed).expect("it is a replica");
        world.settle(3);
        world.run_until(5000, |world| leads(world, 3) && !leads(world, 0));
        assert!(world.nodes[3].offset < world.nodes[0].offset, "it has less");
        world.mute.clear();
        for _ in 0..80 {
            world.run(100);
            assert!(leads(&world, 3));
        }
        assert!(all_is_well(&world) && world.nodes[0].follows == Some(7003));
    });
}

/// It has no data because there never were any.
#[test]
fn a_new_primary_gives_slots_away_before_it_serves() {
    with_seeds(3, |mut world| {
        for _ in 0..3 {
            world.add(|_| {});
        }
        (1..3).for_each(|node| world.meet(0, node));
        world.run_until(1500, |world| world.knows(0, 1) && world.knows(0, 2) && world.knows(2, 0));
        world.take_slots(0, 0, 16383);
        world.replicate_from(2, 0);
        let has_replica = |world: &World| !world.nodes[0].cluster.myself().replicas.is_empty();
        world.run_until(400, has_replica);
        assert!(!world.nodes[0].cluster.is_ok() && world.nodes[0].offset == 0);
        let other = world.nodes[1].cluster.myself().id;
        let order = SetSlot::Migrating(other.as_str().as_bytes());
        assert_eq!(world.nodes[0].cluster.set_slot(5, order, 0), Ok(()));
    });
}
