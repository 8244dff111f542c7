// The requests of the workload, each with its sequential specification.

package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
)

type kind string

const (
	register kind = "register"
	counter  kind = "counter"
	list     kind = "list"
	pair     kind = "pair" // Two registers that MSET, transactions and scripts change together.
)

var kinds = []kind{register, counter, list, pair}

// A state has the values of an object's keys. A missing key is the empty string. The elements of a
// list are separated by spaces.
type state struct{ first, second string }

const nilReply = "<nil>"

type command []any

type request struct {
	// Several commands are sent as a transaction. Their replies are separated by spaces.
	commands []command
	effect   effect
	// apply changes the state, and returns the expected reply.
	apply func(*state) string
}

type effect int

const (
	reads effect = iota
	mayWrite
	writes
)

const shiftScript = "local old = redis.call('SET', KEYS[1], ARGV[1], 'GET') " +
	"if old then redis.call('SET', KEYS[2], old) end return old"
const readScript = "return redis.call('MGET', KEYS[1], KEYS[2])"

func newRequest(effect effect, apply func(*state) string, commands ...command) request {
	return request{commands, effect, apply}
}

func secondKey(key string) string { return key + ":second" }

// readRequests returns requests that read a whole object.
func readRequests(kind kind, key string) []request {
	switch kind {
	case list:
		elements := func(s *state) string { return "[" + s.first + "]" }
		return []request{newRequest(reads, elements, command{"LRANGE", key, 0, -1})}
	case pair:
		both := func(s *state) string { return orNil(s.first) + " " + orNil(s.second) }
		array := func(s *state) string { return "[" + both(s) + "]" }
		return []request{
			newRequest(reads, array, command{"MGET", key, secondKey(key)}),
			newRequest(reads, array, command{"EVAL", readScript, 2, key, secondKey(key)}),
			newRequest(reads, both, command{"GET", key}, command{"GET", secondKey(key)}),
		}
	default:
		value := func(s *state) string { return orNil(s.first) }
		return []request{newRequest(reads, value, command{"GET", key})}
	}
}

// writeRequests returns requests that change an object. Each call must have a new, positive ID.
func writeRequests(kind kind, key string, id int) []request {
	value := strconv.Itoa(id)
	switch kind {
	case register:
		return []request{set(key, value), set(key, value), setNX(key, value), del(key)}
	case counter:
		return []request{incrBy(key, id)}
	case list:
		return []request{rpush(key, value), rpush(key, value), lpop(key)}
	default:
		return []request{setBoth(key, value), mset(key, value), shift(key, value)}
	}
}

func set(key, value string) request {
	return newRequest(writes, func(s *state) string {
		s.first = value
		return "OK"
	}, command{"SET", key, value})
}

func setNX(key, value string) request {
	return newRequest(mayWrite, func(s *state) string {
		if s.first != "" {
			return "0"
		}
		s.first = value
		return "1"
	}, command{"SETNX", key, value})
}

func del(key string) request {
	return newRequest(mayWrite, func(s *state) string {
		if s.first == "" {
			return "0"
		}
		s.first = ""
		return "1"
	}, command{"DEL", key})
}

func incrBy(key string, amount int) request {
	return newRequest(writes, func(s *state) string {
		old, _ := strconv.Atoi(s.first) // A missing key counts as zero.
		s.first = strconv.Itoa(old + amount)
		return s.first
	}, command{"INCRBY", key, amount})
}

func rpush(key, value string) request {
	return newRequest(writes, func(s *state) string {
		s.first = strings.TrimSpace(s.first + " " + value)
		return fmt.Sprint(strings.Count(s.first, " ") + 1)
	}, command{"RPUSH", key, value})
}

func lpop(key string) request {
	return newRequest(mayWrite, func(s *state) (head string) {
		head, s.first, _ = strings.Cut(s.first, " ")
		return orNil(head)
	}, command{"LPOP", key})
}

func setBoth(key, value string) request {
	return newRequest(writes, func(s *state) string {
		old := *s
		*s = state{value, value}
		return orNil(old.first) + " " + orNil(old.second)
	}, command{"SET", key, value, "GET"}, command{"SET", secondKey(key), value, "GET"})
}

func mset(key, value string) request {
	return newRequest(writes, func(s *state) string {
		*s = state{value, value}
		return "OK"
	}, command{"MSET", key, value, secondKey(key), value})
}

func shift(key, value string) request {
	return newRequest(writes, func(s *state) string {
		old := s.first
		*s = state{value, cmp.Or(old, s.second)}
		return orNil(old)
	}, command{"EVAL", shiftScript, 2, key, secondKey(key), value})
}

func orNil(value string) string { return cmp.Or(value, nilReply) }

func choose[T any](random *rand.Rand, items []T) T { return items[random.IntN(len(items))] }
