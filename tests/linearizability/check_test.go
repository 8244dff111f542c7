package main

import (
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

func TestVerdictsOfSequentialHistories(t *testing.T) {
	check := func(name string, want porcupine.CheckResult, history ...operation) {
		origin := time.Now().Add(-time.Hour)
		for index := range history {
			history[index].called = origin.Add(time.Duration(index) * time.Second)
			history[index].ended = history[index].called.Add(time.Millisecond)
		}
		if got, _ := checkHistory(history); got != want {
			t.Errorf("%s: got %v, expected %v", name, got, want)
		}
	}
	acked := func(r request, reply string) operation {
		return operation{request: r, outcome: acknowledged, reply: reply}
	}
	read := func(k kind, reply string) operation { return acked(readRequests(k, "k")[0], reply) }
	timedOut := func(r request) operation { return operation{request: r, outcome: indeterminate} }
	write, present, missing := set("k", "1"), read(register, "1"), read(register, nilReply)
	const ok, illegal = porcupine.Ok, porcupine.Illegal

	check("kept write", ok, acked(write, "OK"), present)
	check("lost write", illegal, acked(write, "OK"), missing)
	check("stale read", illegal, acked(write, "OK"), missing, present)
	check("timeout without effect", ok, timedOut(write), missing)
	check("timeout with a late effect", ok, timedOut(write), missing, present)
	check("uncommitted read", illegal, timedOut(write), present, missing)
	check("refusal with an effect", illegal, operation{request: write, outcome: refused}, present)
	check("two lock holders", illegal, acked(setNX("k", "1"), "1"), acked(setNX("k", "2"), "1"))
	check("repeated increment", illegal, timedOut(incrBy("k", 2)), read(counter, "4"))
	check("lost pop", illegal, acked(rpush("k", "1"), "1"), acked(lpop("k"), "1"), read(list, "[1]"))
	check("whole transaction", ok, timedOut(setBoth("k", "1")), read(pair, "[1 1]"))
	check("partial transaction", illegal, timedOut(setBoth("k", "1")), read(pair, "[1 <nil>]"))
}
