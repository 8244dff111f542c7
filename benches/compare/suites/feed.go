// Load generator of the suite `feed`. Unlike redis-benchmark, it can send transactions, and measure
// the time from a write to a consumer. It prints its results as JSON.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"os"
	"runtime"
	"sort"
	"strconv"
	"strings"
	"syscall"
	"time"
)

var (
	address = flag.String("address", "", "host and port of the server")
	clients = flag.Int("clients", 1, "number of writing connections")
	threads = flag.Int("threads", 1, "number of threads in a closed loop")
	depth   = flag.Int("depth", 1, "writes per pipeline in a closed loop")
	writes  = flag.Int("writes", 1, "number of writes; a closed loop needs whole pipelines")
	keys    = flag.Int("keys", 1, "number of keys")
	write   = flag.String("write", "", "commands of a write, separated by semicolons")
	rate    = flag.Float64("rate", 0, "writes per second; 0 selects a closed loop")
	read    = flag.String("read", "", "blocking command of the consumer, with -rate")
)

// Each write replaces these words in its commands with numbers of the same width.
const (
	keyNumber    = "__rand_int__"
	serialNumber = "__serial____"
	unixMs       = "__unix_ms____"
)

// The consumer finds the serial number of a write after this prefix of its value.
const valuePrefix = "serial="

func main() {
	flag.Parse()
	run := runClosedLoop
	if *rate > 0 {
		run = runOpenLoop
	}
	check(json.NewEncoder(os.Stdout).Encode(run()))
}

func runClosedLoop() map[string]float64 {
	runtime.GOMAXPROCS(*threads)
	start, done, share := time.Now(), make(chan bool), *writes / *clients
	for i := 0; i < *clients; i++ {
		go func(client *client, first int) {
			for serial := first; serial < first+share; serial += *depth {
				client.send(serial, *depth)
				client.receive(nil)
			}
			done <- true
		}(connect(*write), i*share)
	}
	for i := 0; i < *clients; i++ {
		<-done
	}
	return map[string]float64{"seconds": time.Since(start).Seconds()}
}

// Measures from the scheduled time of each write, which avoids coordinated omission.
func runOpenLoop() map[string]float64 {
	// A thread in a blocking call must not keep the other one from running.
	runtime.GOMAXPROCS(4)
	schedule, at, random := make([]time.Duration, *writes), 0.01, rand.New(rand.NewSource(1))
	for serial := range schedule {
		at += random.ExpFloat64() / *rate
		schedule[serial] = time.Duration(at * float64(time.Second))
	}
	writers, consumer := make([]*client, *clients), connect(*read)
	for i := range writers {
		writers[i] = connect(*write)
	}
	start, delays := time.Now(), make([]time.Duration, *writes)
	consumed := make(chan []time.Duration)
	go func() { consumed <- consume(consumer, schedule, start) }()
	// time.Sleep can round up to a millisecond, and the default timer slack is 50 µs.
	runtime.LockOSThread()
	syscall.Syscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, 1, 0)
	for serial, due := range schedule {
		writer := writers[serial%len(writers)]
		writer.receive(nil)
		for wait := due - time.Since(start); wait > 0; wait = due - time.Since(start) {
			duration := syscall.NsecToTimespec(int64(wait))
			syscall.Nanosleep(&duration, nil)
		}
		delays[serial] = time.Since(start) - due
		writer.send(serial, 1)
	}
	for _, writer := range writers {
		writer.receive(nil)
	}
	return map[string]float64{"p99_ms": p99(<-consumed), "send_delay_ms": p99(delays)}
}

// Returns the latency of each write. Every write must arrive exactly once.
func consume(consumer *client, schedule []time.Duration, start time.Time) []time.Duration {
	latencies := make([]time.Duration, len(schedule))
	for missing := len(schedule); missing > 0; {
		consumer.send(0, 1)
		consumer.receive(func(text []byte) {
			if bytes.HasPrefix(text, []byte(valuePrefix)) {
				serial, err := strconv.Atoi(string(text[len(valuePrefix):][:len(serialNumber)]))
				check(err)
				if latencies[serial] != 0 {
					log.Fatalf("write %d arrived twice", serial)
				}
				latencies[serial] = time.Since(start) - schedule[serial]
				missing--
			}
		})
	}
	return latencies
}

func p99(samples []time.Duration) float64 {
	sort.Slice(samples, func(i, j int) bool { return samples[i] < samples[j] })
	return samples[len(samples)*99/100].Seconds() * 1000
}

// A client repeats one request, which can have several commands.
type client struct {
	input                *bufio.Reader
	output               *bufio.Writer
	request              []byte
	commands, replies    int
	keys, serials, times [][]byte // The parts of the request that change.
}

func connect(request string) *client {
	connection, err := net.Dial("tcp", *address)
	check(err)
	var socket io.ReadWriter = connection
	if *rate > 0 {
		// While the writer sleeps in system calls, Go polls its own sockets only every 10 ms.
		file, err := connection.(*net.TCPConn).File()
		check(err)
		check(syscall.SetNonblock(int(file.Fd()), false))
		socket = file
	}
	c := &client{input: bufio.NewReaderSize(socket, 1<<16)}
	c.output = bufio.NewWriterSize(socket, 1<<16)
	for _, command := range strings.Split(request, ";") {
		words := strings.Fields(command)
		c.request = append(c.request, fmt.Sprintf("*%d\r\n", len(words))...)
		for _, word := range words {
			c.request = append(c.request, bulk(word)...)
		}
		c.commands++
	}
	c.keys, c.serials, c.times = c.find(keyNumber), c.find(serialNumber), c.find(unixMs)
	return c
}

func (c *client) find(word string) (parts [][]byte) {
	for rest := c.request; bytes.Contains(rest, []byte(word)); rest = rest[len(word):] {
		rest = rest[bytes.Index(rest, []byte(word)):]
		parts = append(parts, rest[:len(word)])
	}
	return parts
}

func (c *client) send(first, count int) {
	fill(c.times, int(time.Now().UnixMilli()))
	for serial := first; serial < first+count; serial++ {
		fill(c.keys, rand.Intn(*keys))
		fill(c.serials, serial)
		c.output.Write(c.request)
	}
	check(c.output.Flush())
	c.replies += count * c.commands
}

// Reads all outstanding replies, and passes their bulk strings to visit unless that is nil.
func (c *client) receive(visit func([]byte)) {
	for ; c.replies > 0; c.replies-- {
		line, err := c.input.ReadSlice('\n')
		check(err)
		if line[0] == '+' || line[0] == ':' {
			continue
		}
		length, err := strconv.Atoi(string(line[1 : len(line)-2]))
		if err != nil || length < 0 {
			log.Fatalf("error or timeout: %.200q", line)
		} else if line[0] == '*' {
			c.replies += length
			continue
		}
		text, err := c.input.Peek(length + 2)
		check(err)
		if visit != nil {
			visit(text[:length])
		}
		c.input.Discard(length + 2)
	}
}

func fill(parts [][]byte, number int) {
	for _, part := range parts {
		for i, rest := len(part)-1, number; i >= 0; i, rest = i-1, rest/10 {
			part[i] = byte('0' + rest%10)
		}
	}
}
