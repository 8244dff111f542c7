// Checks histories with Porcupine, and saves those that fail.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const checkTimeout = 30 * time.Second

var errViolation = errors.New("consistency violation")

var model = porcupine.Model{
	Init: func() any { return state{} },
	Step: func(before, input, _ any) (bool, any) {
		s, op := before.(state), input.(operation)
		expected := op.apply(&s)
		return op.outcome != acknowledged || op.reply == expected, s
	},
	DescribeOperation: func(input, _ any) string {
		op := input.(operation)
		return fmt.Sprintf("%v: %s", op.commands, op.reply)
	},
}

// check checks the history of each object of a workload that has stopped.
func (w *workload) check() {
	c := w.cluster
	histories := map[object][]operation{}
	for _, op := range w.history {
		histories[op.object] = append(histories[op.object], op)
	}
	for index, o := range w.objects {
		verdict, info := checkHistory(histories[o])
		if verdict == porcupine.Ok {
			continue
		}
		name := fmt.Sprintf("round-%d-%s-%d", w.round, o.kind, index)
		c.save(name+".txt", formatHistory(histories[o]))
		if verdict == porcupine.Unknown {
			c.fail(fmt.Errorf("the check of %s timed out; see %s.txt", o.key, name))
			return
		}
		if err := porcupine.VisualizePath(model, info, filepath.Join(c.dir, name+".html")); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
		c.violation(fmt.Sprintf("%s is not linearizable; see %s.txt", o.key, name))
	}
}

func (c *cluster) violation(description string) {
	err := fmt.Errorf("%w: %s", errViolation, description)
	c.logf("%v", err)
	c.firstViolation = cmp.Or(c.firstViolation, err)
	if !c.keepGoing {
		c.fail(err)
	}
}

func checkHistory(history []operation) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	// Differences between times use the monotonic clock.
	origin := time.Now()
	var operations []porcupine.Operation
	rows, rowCount := map[*client]int{}, 0
	for _, op := range history {
		if op.outcome == refused || op.outcome == unsent ||
			op.outcome != acknowledged && op.effect == reads {
			continue
		}
		if _, ok := rows[op.client]; !ok {
			rows[op.client] = rowCount
			rowCount++
		}
		converted := porcupine.Operation{ClientId: rows[op.client], Input: op,
			Call: int64(op.called.Sub(origin)), Return: int64(op.ended.Sub(origin))}
		if op.outcome != acknowledged {
			// The write may take effect at any later time. Taking effect after all other operations
			// is equivalent to having no effect.
			converted.Return = int64(time.Second)
			delete(rows, op.client)
		}
		operations = append(operations, converted)
	}
	return porcupine.CheckOperationsVerbose(model, operations, checkTimeout)
}

func formatHistory(history []operation) string {
	const clock = "15:04:05.000000"
	byCall := func(a, b operation) int { return a.called.Compare(b.called) }
	var text strings.Builder
	for _, op := range slices.SortedFunc(slices.Values(history), byCall) {
		fmt.Fprintf(&text, "%s %s %-11s %-13s %v: %s\n", op.called.Format(clock),
			op.ended.Format(clock), op.client.name, op.outcome, op.commands, op.reply)
	}
	return text.String()
}
