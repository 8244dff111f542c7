// Command linearizability injects faults into a cluster or a replication group of real server
// processes, and checks the histories of its clients with Porcupine. See docs/internals/testing.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9/logging"
)

func main() {
	opts, err := parseOptions()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	dir, err := os.MkdirTemp(opts.dir, "tsubame-linearizability-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	// The program mostly waits. With one thread, it leaves more CPU time for the servers.
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(400)
	logging.Disable()
	fmt.Println(opts)

	err = run(opts, dir)
	if opts.expectViolation && errors.Is(err, errViolation) {
		fmt.Println("as expected:", err)
		err = nil
	} else if opts.expectViolation && err == nil {
		err = errors.New("expected a violation, but every history is linearizable")
	}
	if err = errors.Join(err, checkLogs(dir)); err != nil {
		fmt.Printf("FAILED: %v\noptions: %v\nlogs and histories: %s\n", err, opts, dir)
		os.Exit(1)
	}
	if opts.keep {
		fmt.Println("logs:", dir)
	} else {
		os.RemoveAll(dir)
	}
	fmt.Println("passed")
}

func run(opts *options, dir string) error {
	ctx, stop := signal.NotifyContext(context.Background(),
		syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	c, err := newCluster(ctx, opts, dir)
	if err != nil {
		return err
	}
	defer c.close()
	c.form()

	report, archive, schedule := newReport(), &archive{}, newSchedule(opts)
	defer report.print()
	for number := 1; c.ok() && time.Since(report.started) < opts.timeLimit; number++ {
		runRound(c, number, schedule.next(), archive, report)
		if opts.failovers > 0 && report.failovers >= opts.failovers {
			break
		}
	}
	archive.verifyAll(c)
	switch {
	case !c.ok():
		return context.Cause(c.ctx)
	case c.firstViolation != nil:
		return c.firstViolation
	case report.failovers < opts.failovers:
		return fmt.Errorf("only %d of %d failovers within the time limit",
			report.failovers, opts.failovers)
	}
	return nil
}
