// Tests asynq with a newsletter's tasks, standalone and in a cluster: weighted queues, retries,
// schedules, unique tasks and groups.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

// say prints one step of the transcript.
func say(step string, reply any) {
	if err, isError := reply.(error); isError {
		reply = "error: " + err.Error()
	}
	line, err := json.Marshal(map[string]any{"step": step, "reply": reply})
	if err != nil {
		panic(err)
	}
	fmt.Println(string(line))
}

// work records the completed tasks by the first word of their payload.
type work struct {
	sync.Mutex
	done []string
}

func (w *work) ProcessTask(ctx context.Context, task *asynq.Task) error {
	attempt, _ := asynq.GetRetryCount(ctx)
	payload := string(task.Payload())
	if strings.HasPrefix(payload, "shaky") && attempt == 0 {
		return errors.New("no answer")
	}
	if strings.HasPrefix(payload, "broken") {
		return fmt.Errorf("no such address: %w", asynq.SkipRetry)
	}
	if result := task.ResultWriter(); result != nil {
		fmt.Fprintf(result, "sent %s", payload)
	}
	w.Lock()
	defer w.Unlock()
	w.done = append(w.done, task.Type()+" "+payload)
	return nil
}

// until waits for a condition and reports a timeout.
func until(what string, holds func() bool) {
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if holds() {
			return
		}
	}
	say("never came", what)
}

func counts(inspector *asynq.Inspector, queue string) any {
	info, err := inspector.GetQueueInfo(queue)
	if err != nil {
		return err
	}
	return map[string]int{
		"pending": info.Pending, "active": info.Active, "scheduled": info.Scheduled, "retry": info.Retry,
		"archived": info.Archived, "completed": info.Completed, "aggregating": info.Aggregating,
		"processed": info.ProcessedTotal, "failed": info.FailedTotal, "groups": info.Groups,
	}
}

func main() {
	mode, address := os.Args[1], os.Args[2]+":"+os.Args[3]
	var connection asynq.RedisConnOpt = asynq.RedisClientOpt{Addr: address}
	if mode == "cluster" {
		connection = asynq.RedisClusterClientOpt{Addrs: []string{address}}
	}
	client, inspector := asynq.NewClient(connection), asynq.NewInspector(connection)
	enqueue := func(step, queue, payload string, options ...asynq.Option) {
		options = append(options, asynq.Queue(queue), asynq.Retention(time.Hour))
		info, err := client.Enqueue(asynq.NewTask("mail", []byte(payload)), options...)
		if err != nil {
			say(step, err)
			return
		}
		say(step, []any{info.Queue, info.State.String(), info.MaxRetry})
	}

	enqueue("enqueue", "default", "hello", asynq.TaskID("first"))
	enqueue("the same id", "default", "hello", asynq.TaskID("first"))
	enqueue("unique", "default", "only", asynq.Unique(time.Minute))
	enqueue("unique again", "default", "only", asynq.Unique(time.Minute))
	enqueue("urgent", "urgent", "now")
	enqueue("scheduled", "default", "soon", asynq.ProcessIn(time.Second))
	enqueue("far away", "default", "tomorrow", asynq.ProcessIn(24*time.Hour), asynq.TaskID("far"))
	enqueue("will be retried", "default", "shaky", asynq.MaxRetry(3))
	enqueue("will be archived", "default", "broken", asynq.TaskID("broken"))
	for number := range 3 {
		enqueue(fmt.Sprint("grouped ", number), "default", fmt.Sprint("part", number), asynq.Group("digest"))
	}
	say("before", counts(inspector, "default"))

	tasks := &work{}
	server := asynq.NewServer(connection, asynq.Config{
		Concurrency: 4, Queues: map[string]int{"urgent": 3, "default": 1}, LogLevel: asynq.FatalLevel, Logger: quiet{},
		DelayedTaskCheckInterval: 100 * time.Millisecond, TaskCheckInterval: 50 * time.Millisecond,
		RetryDelayFunc:   func(int, error, *asynq.Task) time.Duration { return 0 },
		GroupGracePeriod: time.Second, GroupMaxSize: 3,
		GroupAggregator: asynq.GroupAggregatorFunc(func(group string, tasks []*asynq.Task) *asynq.Task {
			var parts []string
			for _, task := range tasks {
				parts = append(parts, string(task.Payload()))
			}
			sort.Strings(parts)
			return asynq.NewTask(group, []byte(strings.Join(parts, "+")))
		}),
	})
	if err := server.Start(tasks); err != nil {
		say("start", err)
		os.Exit(1)
	}
	until("six tasks", func() bool {
		tasks.Lock()
		defer tasks.Unlock()
		return len(tasks.done) >= 6
	})
	until("an archived task", func() bool {
		info, err := inspector.GetQueueInfo("default")
		return err == nil && info.Archived == 1 && info.Active == 0
	})
	tasks.Lock()
	sort.Strings(tasks.done)
	say("done", tasks.done)
	tasks.Unlock()
	servers, err := inspector.Servers()
	say("servers", []any{len(servers), err})
	server.Shutdown()
	say("after", counts(inspector, "default"))

	first, err := inspector.GetTaskInfo("default", "first")
	if err != nil {
		say("a result", err)
	} else {
		say("a result", []string{first.State.String(), string(first.Result)})
	}
	say("run what is archived", inspector.RunTask("default", "broken"))
	say("delete what is scheduled", inspector.DeleteTask("default", "far"))
	say("delete it again", inspector.DeleteTask("default", "far"))
	say("pause", inspector.PauseQueue("default"))
	say("pause again", inspector.PauseQueue("default"))
	say("delete a queue in use", inspector.DeleteQueue("default", false))
	say("delete it by force", inspector.DeleteQueue("default", true))
	queues, err := inspector.Queues()
	say("queues", []any{queues, err})
	fmt.Println(`{"step":"done"}`)
}

// quiet discards the library's log, which is not part of the transcript.
type quiet struct{}

func (quiet) Debug(...any) {}
func (quiet) Info(...any)  {}
func (quiet) Warn(...any)  {}
func (quiet) Error(...any) {}
func (quiet) Fatal(...any) {}

func init() { log.SetOutput(io.Discard) }
