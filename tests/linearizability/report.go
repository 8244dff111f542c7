// Statistics of the completed rounds.

package main

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

const progressRounds = 25

type report struct {
	started                   time.Time
	rounds, failovers, writes int
	migrations, slotMoves     int
	outcomes                  map[outcome]int
	faults                    map[string]faultReport
}

type faultReport struct {
	rounds, failovers int
	outages           []time.Duration
	longestGap        time.Duration
}

func newReport() *report {
	return &report{started: time.Now(), outcomes: map[outcome]int{}, faults: map[string]faultReport{}}
}

func (p *report) add(r *round) {
	f := p.faults[r.fault.name]
	p.rounds++
	f.rounds++
	f.longestGap = max(f.longestGap, r.gap)
	// This is a lower bound: it counts at most one failover for each shard, and no re-election.
	for shard, primary := range r.before.primaries {
		if primary != r.after.primaries[shard] || primary == r.primary && r.successor != nil {
			p.failovers++
			f.failovers++
		}
	}
	if r.successor != nil {
		f.outages = append(f.outages, r.outage)
	}
	p.faults[r.fault.name] = f
	if r.migrates {
		p.migrations++
	}
	if slot := r.tags.moving.slot; r.before.owner(slot).shard != r.after.owner(slot).shard {
		p.slotMoves++
	}
	for _, op := range r.workload.history {
		p.outcomes[op.outcome]++
		if op.isAcknowledgedWrite() {
			p.writes++
		}
	}
	if p.rounds%progressRounds == 0 {
		p.printProgress()
	}
}

func (p *report) print() {
	if p.rounds == 0 {
		return
	}
	fmt.Printf("%-18s %6s %9s %11s  writes resumed after (median, p95, maximum)\n",
		"fault", "rounds", "failovers", "longest gap")
	for _, name := range slices.Sorted(maps.Keys(p.faults)) {
		f := p.faults[name]
		fmt.Printf("%-18s %6d %9d %8d ms", name, f.rounds, f.failovers, f.longestGap.Milliseconds())
		if count := len(f.outages); count > 0 {
			slices.Sort(f.outages)
			for _, index := range []int{count / 2, count * 95 / 100, count - 1} {
				fmt.Printf(" %5d ms", f.outages[index].Milliseconds())
			}
		}
		fmt.Println()
	}
	fmt.Printf("requests: %d acknowledged (at least %d writes), %d refused, %d indeterminate\n",
		p.outcomes[acknowledged], p.writes, p.outcomes[refused], p.outcomes[indeterminate])
	p.printProgress()
}

func (p *report) printProgress() {
	fmt.Printf("%v: %d rounds, %d failovers, %d of %d migrations completed\n",
		time.Since(p.started).Round(time.Second), p.rounds, p.failovers, p.slotMoves, p.migrations)
}
