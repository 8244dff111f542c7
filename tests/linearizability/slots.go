// The slots that hold the keys, and their migration.

package main

import (
	"fmt"
	"slices"
	"strconv"
	"time"
)

// A tag is the place of some keys: a hash tag with its slot, or a database of a group.
type tag struct {
	name           string
	slot, database int
}

// tags has the hash tags of all keys. Each shard keeps one slot, so that the availability of the
// shard can be measured during a migration.
type tags struct {
	fixed  []tag // By shard.
	moving tag
}

func (c *cluster) chooseTags() (result tags) {
	for number := 0; c.ok() && len(result.fixed) < c.shards; number++ {
		t := tag{name: fmt.Sprintf("{t%d}", number)}
		t.slot, _ = strconv.Atoi(c.nodes[0].retry("CLUSTER", "KEYSLOT", t.name))
		shard := len(result.fixed)
		inShard := c.firstSlot(shard) <= t.slot && t.slot < c.firstSlot(shard+1)
		if number == 0 {
			result.moving = t
		} else if inShard && t.slot != result.moving.slot {
			result.fixed = append(result.fixed, t)
		}
	}
	return result
}

// startMigration moves a slot to or from the victim's shard in the background, and returns when
// the fault is due. The fault may make the migration fail.
func (r *round) startMigration() {
	slot := r.tags.moving.slot
	source, target := r.before.owner(slot), r.primary
	other := r.before.primaries[(target.shard+1+r.random.IntN(r.shards-1))%r.shards]
	if source == target {
		target = other
	}
	// A migration of few keys takes milliseconds, so short head starts are the most frequent.
	delay, headStart := time.Duration(0), r.upTo(4*time.Millisecond<<r.random.IntN(7))
	if r.random.IntN(4) == 0 {
		delay = r.upTo(r.nodeTimeout)
	}
	id := target.id
	r.workload.spawn(func() {
		r.sleep(delay)
		_, err := source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", id)
		r.logf("requested the migration of slot %d from %v to %v: error %v", slot, source, target, err)
	})
	r.sleep(headStart)
}

func checkMigrationsEnded(t topology) error {
	for _, n := range t.primaries {
		migrations, err := n.admin.Do(n.cluster.ctx, "CLUSTER", "GETSLOTMIGRATIONS").Slice()
		if err != nil {
			return fmt.Errorf("%v: %w", n, err)
		}
		for _, migration := range migrations {
			fields, _ := migration.(map[any]any)
			if !slices.Contains([]any{"success", "failed", "cancelled"}, fields["state"]) {
				return fmt.Errorf("%v has an unfinished migration: %v", n, migration)
			}
		}
	}
	return nil
}
