// Chooses the fault of each round.

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// A schedule draws faults without replacement, so each fault occurs within a bounded time.
type schedule struct {
	random *rand.Rand
	faults []fault // Each fault is repeated according to its weight.
	order  []int
}

func newSchedule(opts *options) *schedule {
	s := &schedule{random: rand.New(rand.NewPCG(opts.seed, 0))}
	for _, f := range opts.faults {
		s.faults = append(s.faults, slices.Repeat([]fault{f}, f.weight)...)
	}
	return s
}

func (s *schedule) next() fault {
	if len(s.order) == 0 {
		s.order = s.random.Perm(len(s.faults))
	}
	f := s.faults[s.order[0]]
	s.order = s.order[1:]
	return f
}

func selectFaults(names string, o *options) (selected []fault, err error) {
	usable := slices.DeleteFunc(slices.Clone(allFaults), func(f fault) bool {
		return f.needsFsync && o.persistence != "always" || f.needsAOF && o.persistence == "none" ||
			f.exitsAlways && o.persistence == "always" || f.isSickness && !o.usesConsensus()
	})
	if names == "" {
		return usable, nil
	}
	for name := range strings.SplitSeq(names, ",") {
		index := slices.IndexFunc(usable, func(f fault) bool { return f.name == name })
		if index < 0 {
			return nil, fmt.Errorf("the fault %q is unknown or needs another -persistence", name)
		}
		selected = append(selected, usable[index])
	}
	return selected, nil
}

func faultNames() string {
	var names []string
	for _, f := range allFaults {
		names = append(names, f.name)
	}
	return strings.Join(names, ",")
}
